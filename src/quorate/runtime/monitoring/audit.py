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
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Final, Literal, TypeAlias

from quorate.runtime.transport.address import join_address

Event: TypeAlias = Literal[
    "login", "login failed", "login ended", "handshake failed", "denied", "change", "forwarded"
]

TEXT_MAX: Final = 300
SOURCES_MAX: Final = 4096
SOURCE_LINES_PER_SECOND: Final = 10
"""A source is a kind of event, a user and a host."""
KIND_LINES_PER_SECOND: Final = 100
CHANGES_FACTOR: Final = 100
"""Changes may have so many times more. Each needs a permission, and a script may make thousands."""
BURST_SECONDS: Final = 30
"""A quiet source may write the lines of so many seconds at once."""
VISIT_SECONDS: Final = 300

logger = logging.getLogger("quorate.audit")


class _Allowance:
    """A token bucket, which counts the lines that it refuses."""

    __slots__ = ("_at", "_lines", "_rate", "dropped")

    def __init__(self, rate: int, now: float) -> None:
        self._rate = rate
        self._lines = float(rate * BURST_SECONDS)
        self._at = now
        self.dropped = 0

    @property
    def is_used_up(self) -> bool:
        return self._lines < 1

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
_visits: Final[dict[tuple[str, ...], float]] = {}


def record(event: Event, *, port: str, address: str, user: str = "", **details: str) -> None:
    """Write an event. `port` is the name of the setting, such as "listen" or "kafka".

    A line has `dropped` if so many like it were left out before it, and `throttled` if the next
    ones may be.
    """
    if not logger.isEnabledFor(logging.INFO):
        return
    now, source = time.monotonic(), (event, user[:TEXT_MAX], _host_in(address))
    factor = CHANGES_FACTOR if event == "change" else 1
    own = _sources[source] = _sources.pop(source, _Allowance(SOURCE_LINES_PER_SECOND * factor, now))
    if len(_sources) > SOURCES_MAX:
        del _sources[next(iter(_sources))]
    kind = _kinds.setdefault(event, _Allowance(KIND_LINES_PER_SECOND * factor, now))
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
    if own.is_used_up or kind.is_used_up:
        line["throttled"] = True
    logger.info("%s", json.dumps(line), extra={"fields": line})


class Origin:
    """Where requests come from. `user` is empty until a login has succeeded.

    A quiet one is a gateway, which writes the logins and denials of its clients by itself.
    """

    __slots__ = ("address", "claim", "is_quiet", "port", "user")

    def __init__(self, port: str, address: str, user: str = "", *, is_quiet: bool = False) -> None:
        self.port = port
        self.address = address
        self.user = user
        self.is_quiet = is_quiet
        self.claim: dict[str, str] = {}
        """Who the client says it is, while its login is being checked."""

    def record(self, event: Event, **details: str) -> None:
        """Write an event of this client."""
        if event == "change" or not self.is_quiet:
            user = details.pop("user", self.user)
            record(event, port=self.port, address=self.address, user=user, **details)

    def record_failure(self, error: Exception, user: str = "") -> None:
        """Write a failed login of the user that the client has named, or that the error names."""
        self.record("login failed", user=getattr(error, "user", user), reason=str(error))

    def record_visit(self, user: str, **details: str) -> None:
        """Write the login of a client that logs in with each request, once in a while."""
        self.user, now = user, time.monotonic()
        visit = self.port, _host_in(self.address), user, details.get("access_key", "")
        if now >= _visits.get(visit, now):
            _visits.pop(visit, None)
            _visits[visit] = now + VISIT_SECONDS
            if len(_visits) > SOURCES_MAX:
                del _visits[next(iter(_visits))]
            self.record("login", **details)


_current: Final = ContextVar[Origin]("origin")


def enter(port: str, peer: object) -> Origin:
    """Say for which client the running task works. `peer` is its socket's address."""
    address = join_address(peer[0], peer[1]) if isinstance(peer, tuple) else ""
    _current.set(origin := Origin(port, address))
    return origin


def current() -> Origin:
    """Return the client for which the running task works, or that of the task that started it."""
    return _current.get(None) or Origin("", "", is_quiet=True)


def _host_in(address: str) -> str:
    return address.rpartition(":")[0] or address


def reset() -> None:
    """Forget all rates, as in a new process."""
    _visits.clear()
    _kinds.clear()
    _sources.clear()
