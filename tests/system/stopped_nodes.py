"""Stops a node's process for a while."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from quorate.local_cluster import LocalNode


@contextmanager
def stopped(node: LocalNode) -> Iterator[None]:
    """Run the body once the node's main process has stopped, and let that go on afterwards."""
    os.kill(node.pid, signal.SIGSTOP)
    try:
        os.waitpid(node.pid, os.WUNTRACED)
        yield
    finally:
        os.kill(node.pid, signal.SIGCONT)
