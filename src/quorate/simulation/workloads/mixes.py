"""The workloads that `quorate simulate` offers, each with its checkers."""

from __future__ import annotations

from typing import Final

from quorate.simulation.workloads import (
    STORE,
    Mix,
    bulk,
    databases,
    files,
    register,
    streams,
    znodes,
)

DATABASES: Final = Mix(
    (*[databases.banker] * 4, databases.auditor, register, *[databases.gambler] * 2),
    databases.check,
)
"""Clients of a SQL database."""
FILES: Final = Mix((*[files.writer] * 3, files.keeper, register), files.check)
"""Clients of files."""
STREAMS: Final = Mix(
    (
        *(streams.sender, streams.sender, streams.updater, streams.transactor),
        *(streams.member, streams.member, streams.counter, streams.counter, streams.auditor),
    ),
    streams.check,
)
"""Producers, and groups of consumers."""
ZNODES: Final = Mix(
    (znodes.writer, znodes.writer, znodes.watcher, znodes.locker, znodes.locker, znodes.locker),
    znodes.check,
    gateway=znodes.serve,
)
"""Sessions of ZooKeeper's clients."""
BULK: Final = Mix(
    (bulk.table_filler, bulk.producer, bulk.putter, bulk.bystander), adapt=bulk.with_thin_links
)
"""Large writes over thin links."""
OFFERED: Final = {
    "store": STORE,
    "databases": DATABASES,
    "files": FILES,
    "streams": STREAMS,
    "znodes": ZNODES,
    "bulk": BULK,
}
