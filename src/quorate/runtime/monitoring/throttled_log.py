"""Logs what happens again and again once, and later how often it happened since."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

REPORT_SECONDS: Final = 60.0
TEXTS_MAX: Final = 100
"""How many different texts are counted at a time. Further ones count as one, so that nobody can
fill the log or the memory with ever new reasons."""
OTHERS: Final = "further messages of many kinds were not logged"


class ThrottledLog:
    """A log for what others may cause any number of times. Needs a running event loop."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._again: dict[str, int] = {}
        """How often each text came again since it was last logged."""

    def warning(self, text: str) -> None:
        """Log a warning, unless it was logged in the last minute."""
        self._log(logging.WARNING, text)

    def error(self, text: str) -> None:
        """Log an error, unless it was logged in the last minute."""
        self._log(logging.ERROR, text)

    def _log(self, level: int, text: str) -> None:
        if text not in self._again and len(self._again) >= TEXTS_MAX:
            text = OTHERS
        if text in self._again:
            self._again[text] += 1
            return
        self._logger.log(level, "%s", text)
        self._count(level, text)

    def _count(self, level: int, text: str) -> None:
        self._again[text] = 0
        asyncio.get_running_loop().call_later(REPORT_SECONDS, self._report, level, text)

    def _report(self, level: int, text: str) -> None:
        times = self._again.pop(text)
        if times:
            self._logger.log(level, "%s (repeated %d more times in a minute)", text, times)
            self._count(level, text)
