"""`read_scope`: a block whose queries may run on local replicas."""

from __future__ import annotations

from collections.abc import Iterator

from quorate.client.blocks import contextmanager
from quorate.sql.local_replica.scopes import CURRENT, Scope


@contextmanager
def read_scope() -> Iterator[None]:
    """Let the queries in a `with` block run on the local replicas of their databases.

    They see every write that was acknowledged before the block began, and every write that this
    process has made or read since. The scope belongs to the current thread or task. It has no
    effect on a database that was opened without `local_replica`.
    """
    outer, scope = CURRENT.get(), Scope()
    try:
        CURRENT.set(scope)
        yield
    finally:
        scope.is_open = False
        if CURRENT.get() is scope:  # after an interruption, this may run in another context
            CURRENT.set(outer)
