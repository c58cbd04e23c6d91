"""What all parts of a node share, from before its start until after its end."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from quorate.hosting.damage import DamageLog
from quorate.node.clients.request_metrics import RequestMetrics
from quorate.node.config import NodeConfig, Tuning
from quorate.node.monitoring.timeline import Timeline
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.runtime.monitoring.watchdog import Watchdog
from quorate.runtime.ports import Ports

logger = logging.getLogger("quorate.node")


class NodeContext:
    """The settings, threads and records of one node. `fail` stops the node with an error."""

    def __init__(
        self,
        config: NodeConfig,
        tuning: Tuning,
        ports: Ports,
        fail: Callable[[BaseException], None],
    ) -> None:
        self.config = config
        self.tuning = tuning
        self.ports = ports
        self.fail = fail
        self.failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self.log_thread = ports.background("quorate-log")
        self.bulk_thread = ports.background("quorate-snapshot")
        self.scope = TaskScope(lambda _, error: fail(error))
        self.throttled = ThrottledLog(logger)
        self.damage = DamageLog()
        self.watchdog = Watchdog()
        self.timeline = Timeline(ports.clock)
        self.request_metrics = RequestMetrics(ports.clock.monotonic)
        self.etcd = ""
        """The address at which a gateway serves etcd's clients for this node, or empty."""
