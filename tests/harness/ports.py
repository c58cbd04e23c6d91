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

from quorate import local_cluster
from quorate.platforms.processes import raise_open_files_limit
from quorate.platforms.sockets import outgoing_ports

BLOCK: Final = 300
OPEN_FILES: Final = 1_024
"""As on Linux. With the 256 of macOS, nodes in the test's process would reject connections."""


@cache
def own_ports() -> Iterator[int]:
    """Return an endless cycle of the ports of this process."""
    outgoing = outgoing_ports()
    above = range(outgoing.stop, local_cluster.LAST_PORT_OF_ALL - BLOCK, BLOCK)
    # macOS takes all ports up to the last one. There, `quorate dev` rarely chooses one of these.
    for first in above or range(outgoing.start - BLOCK, local_cluster.LAST_PORT, -BLOCK):
        try:
            claim = socket.create_server(("127.0.0.1", first))
        except OSError:
            continue
        atexit.register(claim.close)
        return itertools.cycle(range(first + 1, first + BLOCK))
    pytest.fail("all blocks of ports are taken: too many test processes run on this machine")


def pytest_configure() -> None:
    raise_open_files_limit(OPEN_FILES)
    local_cluster._candidates = own_ports
