"""Chooses where a sort runs: on this machine, on a cluster, or on Dask, Ray or Spark."""

from __future__ import annotations

import importlib.util
import re
import socket
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, Protocol

import msgspec

from quorate.errors import ConfigurationError
from quorate.platforms.support import need_unix
from quorate.runtime.transport.tls import TlsConfig
from quorate.sorting.files.workspace import Workspace
from quorate.sorting.plan import Plan
from quorate.sorting.workers.pool import Pool
from quorate.sorting.workers.tasks import Answer, SortRun, Task
from quorate.store.credentials import Credentials, without_password

LOCAL: Final = "local"
CLUSTER: Final = "quorate://"
SYSTEMS: Final = re.compile(r"(dask|ray|spark)(://[^/]+)?")


class Cluster(msgspec.Struct, frozen=True):
    """A Quorate cluster to sort on. `credentials` are the same as for a `Client`."""

    url: str
    tls: TlsConfig | None = None
    credentials: Credentials | None = None

    def __repr__(self) -> str:
        url = without_password(self.url)
        return f"Cluster(url={url!r}, tls={self.tls!r}, credentials={self.credentials!r})"


class Workers(Protocol):
    """Do the tasks of a sort."""

    def run(self, tasks: Iterable[Task], on_answer: Callable[[Task, Answer], None]) -> None:
        """Do all tasks in any order, and call `on_answer` for each."""


class Work(NamedTuple):
    """The sort that workers get tasks of. They end when `stop` is readable.

    `begun` is whether it continues an interrupted sort, and `resume` whether its work is kept if
    it is interrupted.
    """

    plan: Plan
    run_tasks: list[SortRun]
    workspace: Workspace
    stop: socket.socket | None
    begun: bool
    resume: bool
    pool: Pool


Engine = str | Cluster


def parse_engine(engine: Engine) -> Engine:
    """Return the engine that a URL names. Raises ConfigurationError."""
    if isinstance(engine, Cluster) or engine == LOCAL:
        return engine
    if engine.startswith(CLUSTER):
        return Cluster(engine)
    if SYSTEMS.fullmatch(engine):
        return engine
    raise ConfigurationError(
        f"unknown engine {without_password(engine)!r}: use {LOCAL}, {CLUSTER}HOST:PORT, "
        "dask://HOST:PORT, ray or spark"
    )


def require_libraries() -> None:
    """Raise ConfigurationError unless sorting runs here, and its libraries are installed."""
    need_unix("sorting")
    for name in ("numpy", "pyarrow"):
        if importlib.util.find_spec(name) is None:
            raise ConfigurationError(f"sorting needs {name}: pip install numpy pyarrow polars")
