"""Tells the errors of a service that is away from those of a step that can't succeed."""

from __future__ import annotations

import socket
from typing import Final

from quorate.errors import ServiceFailed, Unavailable

ERRORS: Final = (ServiceFailed, Unavailable, ConnectionError, TimeoutError, socket.gaierror)
OF_LIBRARIES: Final = frozenset(
    {"OperationalError", "TransportError", "ClientConnectionError", "ConnectionError", "URLError"}
    | {"TimeoutError", "ClientPayloadError", "ChunkedEncodingError", "IncompleteRead"}
)
"""Classes of PEP 249, SQLAlchemy, httpx, aiohttp, requests, redis-py and urllib, by name."""
STATUSES: Final = frozenset({408, 425, 429, *range(500, 600)})
SQLSTATES: Final = ("08", "57P", "53300")
"""How they begin for a lost connection, a server that stops or starts, and too many clients."""
CAUSES_MAX: Final = 10


def is_outage(error: BaseException | None) -> bool:
    """Return whether an error, or one of its causes, is of the network or an overloaded service."""
    for _ in range(CAUSES_MAX):
        if error is None:
            break
        if (status := _status_of(error)) is not None:
            return status in STATUSES
        if str(getattr(error, "sqlstate", "")).startswith(SQLSTATES):
            return True
        names = (each.__name__ for each in type(error).__mro__)
        if isinstance(error, ERRORS) or not OF_LIBRARIES.isdisjoint(names):
            return True
        error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return False


def _status_of(error: BaseException) -> int | None:
    """Return the status of HTTP in an error of httpx, requests, aiohttp or urllib."""
    status = getattr(getattr(error, "response", None), "status_code", None)
    status = getattr(error, "status", None) if status is None else status
    return status if isinstance(status, int) else None
