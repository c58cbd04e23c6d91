"""`Observer`: looks at all nodes once a second, for all open pages together."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import Any, Final

import msgspec

from quorate.engines.cluster.probe import metrics_at, probe
from quorate.errors import QuorateError
from quorate.gateways.console.rates import Metrics, Rates
from quorate.gateways.origins import reachable
from quorate.kv.requests import GossipMember, Status
from quorate.node.node import Node
from quorate.protocol.raft import Member
from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.monitoring.prometheus import samples_of

SECONDS: Final = 1.0
REVISION_SECONDS: Final = 0.25
"""Pages are told so soon that something was written."""
WRITTEN: Final = '{"push":"written"'
"""How the message begins that says so."""
KEPT: Final = 600
"""How many seconds the charts show."""
PROBE_TIMEOUT_SECONDS: Final = 0.9
"""A node that does not answer within this time is shown as silent."""


class Observer:
    """Knows how the nodes are, while somebody wants to know."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._watchers = 0
        self._looking: list[asyncio.Task[None]] = []
        self._next: asyncio.Future[str] | None = None
        self._consoles: list[str] = []
        self._rates = Rates()
        self.samples: deque[dict[str, Any]] = deque(maxlen=KEPT)
        """The figures of the charts, by node, one for each second."""

    async def find_consoles(self) -> list[str]:
        """Return where other nodes have a console, for when this one is silent."""
        if not self._consoles:
            await self._look()
        return self._consoles

    def begin(self) -> None:
        """Look, until each caller has called `end`."""
        self._watchers += 1
        if not self._looking:
            loops = (self._check_nodes(), self._check_revision())
            self._looking = [asyncio.create_task(each) for each in loops]

    def end(self) -> None:
        """Stop, unless others still want to know."""
        self._watchers -= 1
        if not self._watchers:
            for task in self._looking:
                task.cancel()
            self._looking = []

    async def news(self) -> str:
        """Wait for something new, and return it as a message to the page."""
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
        return await shielded(self._next)

    def _tell(self, message: str) -> None:
        waiting, self._next = self._next, None
        if waiting is not None:
            waiting.set_result(message)

    async def _check_nodes(self) -> None:
        while True:
            begun = time.monotonic()
            overview = await self._look()
            self._tell(f'{{"push":"overview","overview":{overview}}}')
            await asyncio.sleep(max(0.0, SECONDS - (time.monotonic() - begun)))

    async def _check_revision(self) -> None:
        known = self._node.machine.revision
        while True:
            await asyncio.sleep(REVISION_SECONDS)
            if known != (known := self._node.machine.revision):
                self._tell(f'{WRITTEN},"revision":{known}}}')

    async def _look(self) -> str:
        """Return the state of all nodes, as JSON."""
        node = self._node
        configuration = node.configuration
        own = node.status(0)
        members = sorted(configuration.members, key=lambda member: member.name)
        answered = await asyncio.gather(*(self._ask(member, own) for member in members))
        statuses = [status for status, _ in answered]
        metrics = {member.name: found for member, (_, found) in zip(members, answered, strict=True)}
        known = {each.id: each for each in node.gossip.members(0).members}
        elected = node.timeline.last("elected")
        # If this node is cut off, the others may have another leader, and know more.
        answers = [status for status in statuses if status is not None]
        leaders = [status for status in answers if status.role == "leader"]
        leader = max(leaders, key=lambda status: status.term, default=None)
        newest = max(status.commit_index for status in answers)
        rows = [
            {
                **_describe(member, status, known.get(member.id), newest),
                "memory": metrics[member.name].get("process_resident_memory_bytes"),
            }
            for member, status in zip(members, statuses, strict=True)
        ]
        for row in rows:
            if row["id"] in configuration.learners:
                row["role"] = "learner"
            row["leads"] = leader is not None and row["id"] == leader.node_id
            row["id"] = f"{row['id']:x}"
        events = list(node.timeline)
        rates = self._rates.update(
            time.monotonic(), {name: found for name, found in metrics.items() if found}
        )
        self.samples.append({"at": int(time.time() * 1000), **rates})
        overview = {
            "at": int(time.time() * 1000),
            "node": own.name,
            "cluster": f"{own.cluster_id:x}",
            "version": own.version,
            "nodes": rows,
            "elected": elected if elected and leader and elected.term == leader.term else None,
            "happened": events[-1].number if events else 0,
            "sample": self.samples[-1],
        }
        scheme = "http" if self._node.config.http_tls == "off" else "https"
        self._consoles = [
            f"{scheme}://{reachable(status.http, member.address)}"
            for member, status in zip(members, statuses, strict=True)
            if status is not None and status.http and member.id != own.node_id
        ]
        return msgspec.json.encode(overview).decode()

    async def _ask(self, member: Member, own: Status) -> tuple[Status | None, Metrics]:
        if member.id == own.node_id:
            return own, samples_of(self._node.metrics(names=False))
        tls = self._node.config.tls
        try:
            status = await probe(
                member.address, own.cluster_id, tls=tls, patience=PROBE_TIMEOUT_SECONDS
            )
        except QuorateError, OSError:
            return None, {}
        try:
            found = await metrics_at(
                member.address, own.cluster_id, tls=tls, patience=PROBE_TIMEOUT_SECONDS
            )
        except QuorateError, OSError:  # it may be of an older version
            found = {}
        return status, found


def _describe(
    member: Member, status: Status | None, known: GossipMember | None, newest: int
) -> dict[str, Any]:
    row: dict[str, Any] = {
        "id": member.id,
        "name": member.name,
        "address": member.address,
        "role": "",
        "state": known.state if known else "",
        "load": known.load if known else None,
    }
    if status is not None:
        row.update(
            role=status.role,
            term=status.term,
            version=status.version,
            commit=status.commit_index,
            applied=status.applied_index,
            lag=max(newest - status.applied_index, 0),
            store=status.store_bytes,
            quota=status.quota_bytes,
            http=status.http,
        )
    return row
