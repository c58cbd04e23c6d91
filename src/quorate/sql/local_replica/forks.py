"""Keeps a forked child from waiting for a mutex of SQLite that another thread held at the fork.

A fork waits until no other thread works on a replica. If one still does, the child has no replicas.
"""

from __future__ import annotations

import time
from threading import get_ident
from typing import Final

from quorate.errors import StorageFailed
from quorate.platforms.forks import CHECK_SECONDS, STALLED_SECONDS
from quorate.platforms.processes import after_fork, before_fork

IN_SQLITE: Final[set[int]] = set()
"""The threads that may be inside SQLite for a replica."""
INHERITED: Final[list[object]] = []
"""The connections of the parent. Closing them would enter SQLite."""
_stranded: Final[set[int]] = set()


def check_sqlite() -> None:
    """Raise StorageFailed if this process must not use SQLite."""
    if _stranded:
        raise StorageFailed("this process was forked while another thread was using a replica")


def _wait_for_others() -> None:
    deadline = time.monotonic() + STALLED_SECONDS
    while IN_SQLITE - {get_ident()} and time.monotonic() < deadline:
        time.sleep(CHECK_SECONDS)


def _note_stranded() -> None:
    _stranded.update(IN_SQLITE - {get_ident()})
    IN_SQLITE.intersection_update({get_ident()})


before_fork(_wait_for_others)
after_fork(_note_stranded)
