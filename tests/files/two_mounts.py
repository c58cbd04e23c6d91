"""Two mounts of one directory, as on two machines, by a user with rights on this one only."""

from __future__ import annotations

import errno
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.files.mount_process import Mount
from tests.system import ordinary_user
from tests.teams.teams import ROOT, Team

import quorate
from quorate.local_cluster import LocalCluster

TOP = "red"
LOGIN = ("--user", f"{TOP}:{TOP}", "--timeout", "60")


class Machines(NamedTuple):
    """One directory: on two mounts, and by its path for a client with all rights."""

    here: Path
    there: Path
    path: str
    client: quorate.Client
    url: str

    def inner(self) -> Machines:
        """Return a new directory in this one."""
        name = Path(tempfile.mkdtemp(dir=self.here)).name
        return self._replace(
            here=self.here / name, there=self.there / name, path=f"{self.path}/{name}"
        )

    def mount(self, directory: Path, delay: float = 0) -> Mount:
        """Mount it once more. Without a delay, only calls publish."""
        return Mount(self.url, directory, self.path, *LOGIN, "--publish-delay", str(delay))


@contextmanager
def two_mounts(places: Path) -> Iterator[Machines]:
    """Start a node, and mount its top directory twice."""
    with ExitStack() as stack:
        directory = stack.enter_context(ordinary_user.directory())
        cluster = ordinary_user.drop_root(LocalCluster(directory, 1, 0))
        cluster.start()
        stack.callback(cluster.stop)
        root = stack.enter_context(quorate.Client(cluster.url, credentials=ROOT, timeout=60))
        root.accounts.add_user("root", ROOT.password)
        root.accounts.grant_role("root", "root")
        root.accounts.enable()
        root.files.make_directory(TOP)
        Team(TOP, cluster, root).client.close()
        machines = Machines(places / "here", places / "there", TOP, root, cluster.url)
        for place in (machines.here, machines.there):
            place.mkdir()
            stack.callback(machines.mount(place).end)
        yield machines


def error_of(function: Callable[..., object], *arguments: object) -> str:
    """Return the name of the error that a call raises."""
    with pytest.raises(OSError, match="Errno") as caught:
        function(*arguments)
    return errno.errorcode[caught.value.errno or 0]
