"""Which transaction's body the code runs in.

Its type is `DistributedTransaction`, which stands on the modules that ask for it here.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from quorate.errors import InvalidRequest

UNDONE_TWICE: Final = (
    "a step with an undo can't write to a database connection or session that its transaction has "
    "enlisted, since both the rollback and the undo would revert that: write in the block itself, "
    "or give the step a session of its own"
)

_step_with_undo: ContextVar[str] = ContextVar("quorate.transactions.step_with_undo", default="")
_current: ContextVar[Any] = ContextVar("quorate.transactions.transaction", default=None)


def enter(transaction: object) -> Any:
    """Make a transaction, or None, the current one from now on. Return the one before."""
    before = _current.get()
    _current.set(transaction)
    return before


def surrounding_transaction() -> Any:
    """Return the current transaction or None. Threads and tasks of a body may outlive it."""
    return _current.get()


def open_transaction() -> Any:
    """Return the current transaction if it is still open, or else None."""
    transaction = _current.get()
    return transaction if transaction is not None and transaction.is_open else None


@contextmanager
def as_step_with_undo(transaction: str) -> Iterator[None]:
    """Let the body count as a step with an undo of the transaction with this id, or of none."""
    token = _step_with_undo.set(transaction)
    try:
        yield
    finally:
        _step_with_undo.reset(token)


def is_step_with_undo(branch: str) -> bool:
    """Return whether the caller is such a step of the transaction that has a branch's name."""
    transaction = _step_with_undo.get()
    return bool(transaction) and transaction in branch


def check_may_write(branch: str) -> None:
    """Raise InvalidRequest if the caller's undo would revert what a branch rolls back itself."""
    if is_step_with_undo(branch):
        raise InvalidRequest(UNDONE_TWICE)
