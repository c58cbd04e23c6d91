"""Adds the current transaction to your log records."""

from __future__ import annotations

import logging

from quorate.transactions.transaction import current_transaction


class TransactionFilter(logging.Filter):
    """Adds a `transaction` attribute to each log record: the open one's name or id, or "".

    Add it to a handler, and use `%(transaction)s` in the handler's format.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        """Set the attribute, and accept every record."""
        transaction = current_transaction()
        record.transaction = "" if transaction is None else transaction.name or transaction.id
        return True
