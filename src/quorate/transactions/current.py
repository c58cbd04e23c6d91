"""Which transaction's body the code runs in.

Its type is `DistributedTransaction`, which stands on the modules that ask for it here.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

_current: ContextVar[Any] = ContextVar("quorate.transactions.transaction", default=None)


def enter(transaction: object) -> Any:
    """Make a transaction, or None, the current one from now on. Return the one before."""
    before = _current.get()
    _current.set(transaction)
    return before


def open_transaction() -> Any:
    """Return the current transaction if it is still open, or else None."""
    transaction = _current.get()
    return transaction if transaction is not None and transaction.is_open else None
