"""The audit log: who logged in, who was refused, and who changed accounts, members or containers.

Each event is one JSON object on one line, in the logger `quorate.audit`. Invariants: callers pass
names, never values or secrets. All text is escaped to ASCII and cut short, so it can't forge a
line. The rate is bounded for each source and for each kind of event, so that a flood of one kind,
or of one user, does not hide the others.
"""

from __future__ import annotations

import json
import logging
import time
from datetime import UTC, datetime
from typing import Final, Literal, TypeAlias

Event: TypeAlias = Literal[
    "login", "login failed", "login ended", "handshake failed", "denied", "change"
]

TEXT_MAX: Final = 300
SOURCES_MAX: Final = 4096
SOURCE_LINES_PER_SECOND: Final = 10
"""A source is a kind of event, a user and a host."""
KIND_LINES_PER_SECOND: Final = 100
BURST_SECONDS: Final = 30
"""A quiet source may write the lines of so many seconds at once."""

logger = logging.getLogger("quorate.audit")


class _Allowance:
    """A token bucket, which counts the lines that it refuses."""

    __slots__ = ("_at", "_lines", "_rate", "dropped")

    def __init__(self, rate: int, now: float) -> None:
        self._rate = rate
        self._lines = float(rate * BURST_SECONDS)
        self._at = now
        self.dropped = 0

    def take(self, now: float) -> bool:
        earned = (now - self._at) * self._rate
        self._lines, self._at = min(self._lines + earned, self._rate * BURST_SECONDS), now
        if self._lines < 1:
            self.dropped += 1
            return False
        self._lines -= 1
        return True


# They belong to the process, as its log does.
_kinds: Final[dict[str, _Allowance]] = {}
_sources: Final[dict[tuple[str, str, str], _Allowance]] = {}


def record(event: Event, *, port: str, address: str, user: str = "", **details: str) -> None:
    """Write an event. `port` is the name of the setting, such as "listen" or "kafka".

    A line has `dropped` if so many like it were left out before it.
    """
    if not logger.isEnabledFor(logging.INFO):
        return
    now, source = time.monotonic(), (event, user[:TEXT_MAX], address.rpartition(":")[0])
    own = _sources[source] = _sources.pop(source, None) or _Allowance(SOURCE_LINES_PER_SECOND, now)
    if len(_sources) > SOURCES_MAX:
        del _sources[next(iter(_sources))]
    kind = _kinds.setdefault(event, _Allowance(KIND_LINES_PER_SECOND, now))
    if not (own.take(now) and kind.take(now)):
        return
    fields = {"user": user, "address": address, "port": port, **details}
    line: dict[str, str | int] = {
        "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
        "event": event,
        **{name: text[:TEXT_MAX] for name, text in fields.items() if text},
    }
    if dropped := own.dropped + kind.dropped:
        line["dropped"], own.dropped, kind.dropped = dropped, 0, 0
    logger.info("%s", json.dumps(line))


def reset() -> None:
    """Forget all rates, as in a new process."""
    _kinds.clear()
    _sources.clear()
