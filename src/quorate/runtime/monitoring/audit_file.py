"""Writes the audit log to a file of its own, which logrotate may move away at any time."""

from __future__ import annotations

import logging
import os
from functools import partial
from io import TextIOWrapper
from logging.handlers import WatchedFileHandler

from quorate.errors import ConfigurationError
from quorate.runtime.monitoring import audit


class _AuditFile(WatchedFileHandler):
    """A file that only its owner can read. Lines that it can't take go to the node's log."""

    def _open(self) -> TextIOWrapper:
        private = partial(os.open, mode=0o600)
        return open(self.baseFilename, "a", encoding="ascii", opener=private)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            super().emit(record)
        except OSError:  # it can't be opened again
            self.handleError(record)

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802  the name is logging's
        logging.getLogger().handle(record)


def write_audit_log_to(path: str) -> None:
    """Append this process's audit log to a file, unless the path is empty.

    Raises ConfigurationError.
    """
    if path:
        try:
            audit.logger.addHandler(_AuditFile(path))
        except OSError as error:
            raise ConfigurationError(f"audit_log can't be opened: {error}") from error
        audit.logger.propagate = False
