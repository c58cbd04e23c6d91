"""Gives each test process ports that nothing else on this machine takes.

A port is chosen before its server binds it, and is free again while the server is killed. So tests
use ports above those of outgoing connections and of `quorate dev --port 0`, in blocks. A process
owns a block for as long as it listens on its first port, which also keeps other runs out.
"""

from __future__ import annotations

import atexit
import itertools
import socket
from collections.abc import Iterator
from functools import cache
from typing import Final

import pytest

from quorate.cli import local_cluster

FIRST: Final = 61_000
"""Linux gives outgoing connections the ports up to 60,999."""
BLOCK: Final = 300


@cache
def own_ports() -> Iterator[int]:
    """Return an endless cycle of the ports of this process."""
    for first in range(FIRST, local_cluster.LAST_PORT_OF_ALL - BLOCK, BLOCK):
        try:
            claim = socket.create_server(("127.0.0.1", first))
        except OSError:
            continue
        atexit.register(claim.close)
        return itertools.cycle(range(first + 1, first + BLOCK))
    pytest.fail("all blocks of ports are taken: too many test processes run on this machine")


def pytest_configure() -> None:
    local_cluster._candidates = own_ports
