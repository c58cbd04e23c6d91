"""The driver's client for a URL, with our deadlines and our errors.

The driver repeats a write whose answer is lost, and the server makes it once (retryable writes).
So a write is never repeated here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qsl

import pymongo
from bson.errors import BSONError
from pymongo import AsyncMongoClient, errors
from pymongo.uri_parser import split_options

from quorate.engines.maps.address import MapsAddress
from quorate.engines.maps.calls import Call, Turns, one_line
from quorate.errors import (
    CLIENT_CLOSED,
    ConfigurationError,
    DiskFull,
    InvalidRequest,
    PermissionDenied,
    QuorateError,
    Refused,
    Unauthenticated,
)
from quorate.runtime.concurrency.lasting_threads import in_thread

POOL_SIZE: Final = 100
FIXED_OPTIONS: Final = {
    "w": "majority",
    "journal": "true",
    "readpreference": "primary",
    "readconcernlevel": None,
    "timeoutms": None,
    "wtimeoutms": None,
}
"""Options that each call sets for itself. A URL may have them only with these values."""
HEARTBEAT_MS: Final = 1_000
SILENCE_SECONDS: Final = (2.0, 10.0)
"""The least and the most time after a heartbeat for which a server may be silent."""
UNAUTHORIZED: Final = 13
AUTHENTICATION_FAILED: Final = 18
DUPLICATE_KEY: Final = 11000
REFUSALS: Final[dict[int | None, tuple[type[QuorateError], str]]] = {
    UNAUTHORIZED: (PermissionDenied, "refused the user"),
    121: (Refused, "has a validator that refused the entry"),
    371: (PermissionDenied, "blocks writes"),
    8000: (Refused, "refused the request"),  # Atlas, for its quotas and its roles
    14031: (DiskFull, "has no space"),
}


class Connection:
    """The connections to one MongoDB. Raises InvalidRequest for a wrong option in the URL."""

    def __init__(self, address: MapsAddress, timeout: float) -> None:
        self.url = address.url
        self._address = address
        self._timeout = timeout
        query = address.query.replace(";", "&")  # the driver takes both
        options = self._options = {name.lower(): value for name, value in parse_qsl(query)}
        _check_options(query, options)
        # Calls wait here and not in the driver's pool, where waiting would use up their time.
        self._turns = Turns(int(options.get("maxpoolsize", POOL_SIZE)) or POOL_SIZE)
        self._client: AsyncMongoClient[Any] | None = None
        self._for_changes: AsyncMongoClient[Any] | None = None
        self._running: dict[asyncio.Timeout, None] = {}
        self.is_closed = False

    def call(self) -> Call:
        """Begin a call."""
        return Call(self.url, self._timeout)

    async def open(self) -> AsyncMongoClient[Any]:
        """Return the driver's client, which connects when needed. Raises ConfigurationError."""
        if self._client is None:
            # It reads the files for TLS.
            self._for_changes = await in_thread(partial(self._new_client, maxPoolSize=None))
            self._client = await in_thread(self._new_client)
        return self._client

    @property
    def for_changes(self) -> AsyncMongoClient[Any]:
        """A client with a pool of its own, since each change stream keeps a connection busy."""
        assert self._for_changes is not None, "`open` comes first"
        return self._for_changes

    def _new_client(self, **options: Any) -> AsyncMongoClient[Any]:
        address = self._address
        # The driver ends and repeats the requests to a server whose heartbeat is overdue by the
        # timeout for connections. With its defaults, that takes 30 seconds.
        least, most = SILENCE_SECONDS
        silence_ms = 1_000 * min(max(self._timeout / 5, least), most)
        defaults: dict[str, Any] = {
            "heartbeatFrequencyMS": HEARTBEAT_MS,
            "connectTimeoutMS": silence_ms,
        }
        if "tlscertificatekeyfile" in self._options:
            # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
            defaults["tlsCertificateKeyFilePassword"] = "none"
        options |= {name: to for name, to in defaults.items() if name.lower() not in self._options}
        # The driver would read a plus as a space, and refuse a colon in the password.
        user, colon, password = address.login.replace("+", "%2B").partition(":")
        login = f"{user}{colon}{password.replace(':', '%3A')}@" if address.login else ""
        url = f"{address.scheme}://{login}{','.join(address.hosts)}/{address.name}?{address.query}"
        try:
            return AsyncMongoClient(url.removesuffix("?"), connect=False, **options)
        except (errors.PyMongoError, OSError, ValueError) as error:
            raise ConfigurationError(f"can't use {self.url}: {one_line(error)}") from None

    async def run[Result](
        self, call: Call, request: Callable[[], Awaitable[Result]], *, writes: bool = False
    ) -> Result:
        """Return the result of a request. Raises Unavailable, OutcomeUnknown and refusals."""
        await self._turns.enter(call)
        answered = False
        try:
            while True:
                if self.is_closed:
                    raise call.closed()
                try:
                    result = await self.within(call.left(), request)
                except (errors.PyMongoError, BSONError) as error:
                    self.judge(call, error, writes=writes)
                else:
                    answered = True
                    return result
                await call.pause()
        finally:
            self._turns.leave(answered=answered)

    async def within[Result](
        self, seconds: float, request: Callable[[], Awaitable[Result]]
    ) -> Result:
        """Return the result of one try. Raises the driver's errors, also when `close` ends it."""
        try:
            # The driver's own `close` lets a request wait for a silent server.
            async with asyncio.timeout(None) as running:
                self._running[running] = None
                try:
                    with pymongo.timeout(seconds):
                        return await request()
                finally:
                    self._running.pop(running, None)
        except TimeoutError:
            raise errors.ConnectionFailure(CLIENT_CLOSED) from None

    def judge(self, call: Call, error: Exception, *, writes: bool = False) -> None:
        """Note why a request failed. Raise an error unless it may be tried again."""
        call.reason = _reason_of(error)
        if refusal := self._refusal(error, call.reason):
            raise refusal from None
        # If an earlier try was sent, the driver raises the error of that one instead.
        is_harmless = isinstance(error, errors.ServerSelectionTimeoutError) or (
            isinstance(error, errors.PyMongoError) and error.has_error_label("NoWritesPerformed")
        )
        if writes and not is_harmless:
            call.in_doubt = True
        if self.is_closed:
            raise call.closed() from None
        if call.in_doubt:
            raise call.failure() from None

    def _refusal(self, error: Exception, reason: str) -> QuorateError | None:
        code = _code_of(error)
        # A certificate or a cloud's identity logs in without a name in the URL.
        logs_in = self._address.login or "authmechanism" in self._options
        if code == AUTHENTICATION_FAILED or (code == UNAUTHORIZED and not logs_in):
            return Unauthenticated(f"{self.url} refused the login: {reason}")
        if code in REFUSALS:
            kind, text = REFUSALS[code]
            return kind(f"{self.url} {text}: {reason}")
        if isinstance(error, errors.ConfigurationError):
            return ConfigurationError(f"can't use {self.url}: {reason}")
        return None

    async def close(self) -> None:
        """Close the connections. Calls that still wait get an error."""
        self.is_closed = True
        while self._running:
            self._running.popitem()[0].reschedule(0)
        # A change stream that was ended would else connect again, to close its cursor.
        for client in (self._for_changes, self._client):
            if client is not None:
                # The driver says goodbye to the server, which may be silent.
                with pymongo.timeout(min(self._timeout, 1.0)):
                    await client.close()


def _check_options(query: str, options: dict[str, str]) -> None:
    if options.get("retrywrites", "true") != "true":
        raise InvalidRequest(
            "the maps URL can't turn off the option retrywrites: a lost connection would leave "
            "the outcome of a write unknown"
        )
    for name, allowed in FIXED_OPTIONS.items():
        if options.get(name, allowed) != allowed:
            raise InvalidRequest(
                f"the maps URL can't set the option {name} to this value: use each call's "
                "consistency and the client's timeout instead"
            )
    for option in filter(None, query.split("&")):
        try:
            split_options(option)
        except errors.PyMongoError, OSError, ValueError, TypeError:
            # Without the driver's message, which would show the value.
            raise InvalidRequest(
                f"in the maps URL, the option {option.partition('=')[0]!r} is unknown, has an "
                "invalid value, or names a missing file"
            ) from None


def _code_of(error: Exception) -> int | None:
    """Return the server's code, unless the request has written something in spite of it."""
    if isinstance(error, errors.BulkWriteError):
        details = error.details
        codes = {each["code"] for each in details["writeErrors"]} - {DUPLICATE_KEY}
        has_written = details["nUpserted"] or details["nModified"] or details["writeConcernErrors"]
        return codes.pop() if len(codes) == 1 and not has_written else None
    return None if isinstance(error, errors.WriteConcernError) else getattr(error, "code", None)


def _reason_of(error: Exception) -> str:
    """Return what went wrong, without the command, which has the user's data."""
    if isinstance(error, errors.BulkWriteError):
        details = error.details
        (first, *_) = details.get("writeErrors") or details.get("writeConcernErrors") or [{}]
        return one_line(first.get("errmsg", "a write of the batch failed"))
    if isinstance(error, errors.OperationFailure) and error.details:
        return one_line(error.details.get("errmsg", "")).partition(" to execute command")[0]
    return one_line(str(error).partition(", Timeout: ")[0].partition(" (configured timeouts")[0])
