"""One attempt of a call: the requests that it sends, and the participants that it runs.

A step may send several requests, and a request may run several participants. Each needs a key of
its own, which the next attempt must give to it again. So they are numbered in each attempt: by
method and path, so that requests to different routes may come in any order.
"""

from __future__ import annotations

import hashlib
import secrets
import threading
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from quorate.transactions.call import IDEMPOTENCY_KEY, REQUEST, SENT, Call, Operation

DIGEST_BYTES: Final = 10

_current: ContextVar[Attempt | None] = ContextVar("quorate.transactions.call", default=None)


class Attempt:
    """What has happened since a function began, or since a service got a request."""

    def __init__(self, call: Call, request: str = "") -> None:
        self.call = call
        self.request = request
        """Which request of the call a service has got. Empty in a step, or if it was not
        notified."""
        self.refusal = ""
        """Why a participant has refused the call, if one has."""
        self.sent = 0
        """When a service's request was sent, or 0 if it does not say."""
        self.is_repeated = False
        """Whether its sender knows that an equal request has succeeded."""
        self.succeeded: set[Hashable] = set()
        """The requests and the participants' calls that were answered with success."""
        self.admitted: set[str] = set()
        """The slots of the participants' calls that were found not to be late copies."""
        self._lock = threading.Lock()
        self._bodies: dict[str, dict[str, int]] = {}
        self._runs: dict[str, dict[Hashable, int]] = {}

    @property
    def operation(self) -> Operation:
        """What the call asks for. A message confirms its transaction, but is new to a service."""
        return Operation.ACT if getattr(self.call, "is_message", False) else self.call.operation

    def repeats(self, request: Hashable) -> bool:
        """Return whether an action asks for what has succeeded. Undos and confirms may do that."""
        return self.operation is Operation.ACT and request in self.succeeded

    def headers(self, route: str, content: bytes | None) -> dict[str, str]:
        """Return the headers of a request that is sent now. An equal request is a retry of it.

        `content` is None for a stream, which can't be sent twice.
        """
        body = digest(secrets.token_bytes() if content is None else content)
        with self._lock:
            bodies = self._bodies.setdefault(route, {})
            number = bodies.setdefault(body, len(bodies))
        slot = f"{digest(f'{slot_of(self.request)} {route}'.encode())}-{number}"
        own = {REQUEST: f"{slot}.{body}", IDEMPOTENCY_KEY: f"{self.call.key}/{slot}"}
        return {**self.call.headers, **own, **sent_header()}

    def number_of(self, function: str, arguments: Hashable) -> int:
        """Return which of a participant's calls this is. One with equal arguments is a retry."""
        with self._lock:
            earlier = self._runs.setdefault(function, {})
            return earlier.setdefault(arguments, len(earlier))


def sent_header() -> dict[str, str]:
    """Return the header that says when a try is sent."""
    return {SENT: str(time.time_ns() // 1000)}


def slot_of(request: str) -> str:
    """Return a request's route and number, without the digest of its content."""
    return request.partition(".")[0]


def find_attempt() -> Attempt | None:
    """Return the attempt that runs now, or None outside of a call."""
    return _current.get()


@contextmanager
def attempting(
    call: Call, request: str = "", sent: int = 0, *, is_repeated: bool = False
) -> Iterator[None]:
    """Let the body be an attempt of a call."""
    attempt = Attempt(call, request)
    attempt.sent, attempt.is_repeated = sent, is_repeated
    token = _current.set(attempt)
    try:
        yield
    finally:
        _current.reset(token)


def digest(data: bytes) -> str:
    """Return a short text that stands for data."""
    return hashlib.blake2b(data, digest_size=DIGEST_BYTES).hexdigest()
