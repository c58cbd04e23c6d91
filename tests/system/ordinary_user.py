"""Lets the processes that root's tests start run as an ordinary user, as nodes do in production."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final

from quorate.local_cluster import LocalCluster

NAMELESS: Final = 54_321
"""A user and group without an entry in /etc/passwd, like those of many containers."""


def launcher_for(user: int) -> tuple[str, ...]:
    """Return what goes before a command of root, so that it runs as `user`, without privileges."""
    ids = (f"--reuid={user}", f"--regid={user}", "--clear-groups")
    return ("setpriv", *ids, "--bounding-set=-all", "--inh-caps=-all", "--pdeathsig=keep")


@cache
def user_id() -> int:
    """Return the user of root's nodes.

    If only root can reach this Python, such as pyenv's in /root, they keep its id. Without its
    capabilities, the modes of files count all the same.
    """
    command = (*launcher_for(NAMELESS), sys.executable, "-c", "import quorate.errors")
    reached = subprocess.run(command, capture_output=True, check=False).returncode == 0
    return NAMELESS if reached else 0


def launcher() -> tuple[str, ...]:
    """Return what goes before a command, so that it does not run as root."""
    return launcher_for(user_id()) if os.geteuid() == 0 else ()


def give(*paths: Path) -> None:
    """Make the ordinary user the owner."""
    if os.geteuid() == 0:
        for path in paths:
            os.chown(path, user_id(), user_id())


@contextmanager
def directory() -> Iterator[Path]:
    """Make a temporary directory of the ordinary user. Those of pytest are closed to others."""
    path = Path(tempfile.mkdtemp(prefix="quorate-test-"))
    try:
        give(path)
        yield path
    finally:
        shutil.rmtree(path)


def drop_root(cluster: LocalCluster) -> LocalCluster:
    """Let the nodes of a cluster that is not started yet run as the ordinary user."""
    for node in cluster.nodes:
        node.directory.mkdir(mode=0o700, exist_ok=True)
        give(node.directory.parent, node.directory)
        node.launcher = launcher()
    return cluster


@contextmanager
def in_this_process() -> Iterator[None]:
    """Let this process of root be the ordinary user for a while."""
    os.seteuid(user_id())
    try:
        yield
    finally:
        os.seteuid(0)
