"""Sends calls to the servers of an etcd cluster, and fails over to the next one on errors.

All servers give linearizable answers, so any will do. A call that may be repeated goes to the next
server until its deadline. Other calls are sent again only if they surely reached no server.

On a thin link, a large value blocks its connection for seconds, and gRPC does not tell that it is
arriving. So each server has a second connection for small calls: for those on which leases depend,
and to ask whether a server that has not answered yet still works.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import grpc
from grpc.aio import AioRpcError, Channel, StreamStreamCall, insecure_channel, secure_channel

from quorate.codecs.etcd.error_codes import ACCOUNT_FAILURES
from quorate.codecs.etcd.messages import MESSAGES, AuthenticateRequest
from quorate.codecs.etcd.services import RPCS, Rpc
from quorate.errors import (
    AccountRefused,
    Alarmed,
    ConfigurationError,
    FutureRevision,
    InvalidRequest,
    LeaseExists,
    LeaseNotFound,
    LimitExceeded,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    Unauthenticated,
    Unavailable,
)
from quorate.runtime.concurrency.tasks import ignore_error, wait_for_one
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.connection import ServerConnection
from quorate.store.ownership import OWNERSHIP

# etcd's errors (its `api/v3rpc/rpctypes/error.go`), and ours.

PERMISSION_DENIED: Final = "permission denied"
COMPACTED: Final = "required revision has been compacted"
_NO_ACCOUNTS: Final = "authentication is not enabled"
_BY_TEXT: Final[tuple[tuple[str, type[QuorateError]], ...]] = (
    ("requested lease not found", LeaseNotFound),
    ("lease already exists", LeaseExists),
    ("required revision is a future revision", FutureRevision),
    ("database space exceeded", QuotaExceeded),
    ("request is too large", LimitExceeded),
    ("too many operations in txn", LimitExceeded),
    ("larger than max", LimitExceeded),
    ("too large lease TTL", InvalidRequest),
    ("corrupt cluster", Alarmed),
    (PERMISSION_DENIED, PermissionDenied),
    ("authentication failed", Unauthenticated),
    ("user name is empty", Unauthenticated),
)
_BY_CODE: Final[dict[grpc.StatusCode, type[QuorateError]]] = {
    grpc.StatusCode.INVALID_ARGUMENT: InvalidRequest,
    grpc.StatusCode.UNAUTHENTICATED: Unauthenticated,
    grpc.StatusCode.PERMISSION_DENIED: PermissionDenied,
    grpc.StatusCode.UNIMPLEMENTED: ConfigurationError,
}
_USERS_CHANGED: Final = "revision of auth store is old"
_LOGIN_ENDED: Final = ("invalid auth token", "user name is empty", _USERS_CHANGED)
"""A token expired, or users were changed since, or accounts were enabled after the last call."""
_UNSEEN: Final = (
    "failed to connect",
    "Connection refused",
    "DNS resolution failed",
    "no leader",
    "rpc not supported for learner",
    "too many requests",
    "not capable",
)
"""Errors before a server has proposed the request to the others, so that nothing has changed."""


def is_compacted(error: AioRpcError) -> bool:
    """Return True if the requested revision was compacted."""
    return COMPACTED in (error.details() or "")


def has_login_ended(text: str) -> bool:
    """Return True if a call with this error may succeed after a new login."""
    return any(reason in text for reason in _LOGIN_ENDED)


def never_sent(error: AioRpcError) -> bool:
    """Return True if the request surely changed nothing: no server accepted it."""
    details = error.details() or ""
    return has_login_ended(details) or any(text in details for text in _UNSEEN)


def refusal_of(error: AioRpcError) -> QuorateError | None:
    """Return our error for a refusal of etcd; None if another try may succeed."""
    details = error.details() or ""
    if any(text in details for text in _UNSEEN):
        return None
    for fault, failure in ACCOUNT_FAILURES.items():
        if failure.text in details:
            return AccountRefused(f"etcd: {details}", fault)
    for text, kind in _BY_TEXT:
        if text in details:
            return kind(f"etcd: {details}")
    kind_of_code = _BY_CODE.get(error.code())
    return kind_of_code(f"etcd: {details}") if kind_of_code is not None else None


ATTEMPT_SECONDS: Final = 2.0
"""How long one server may take before the next one is asked; doubled after each late answer."""
RETRY_SECONDS: Final = 0.05
SHORTER_PAGES: Final = 32
"""etcd does not limit the bytes of a page. One that comes too late is asked for in such parts."""
_OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 3_000),
)
_SECOND_CONNECTION: Final = ("quorate.connection", 2)
"""gRPC shares a connection among the channels that have the same options."""
_LOG_IN: Final = "Auth/Authenticate"
_RANGE: Final = "KV/Range"
_STATUS: Final = "Maintenance/Status"
_Metadata = tuple[tuple[str, str], ...]


class Endpoints:
    """The servers of a cluster, and the one in use. Calls are named "Service/Method"."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        tls: TlsConfig | None,
        user: tuple[str, str] | None,
        timeout: float,
    ) -> None:
        self._addresses = list(addresses)
        self._tls = tls
        self._tls_states = tls.states() if tls is not None else ()
        self._credentials = _credentials(tls) if tls is not None else None
        self._user = user
        self._token: str | None = None
        """None: log in before the next call. Empty: the servers require no login."""
        self._logging_in = asyncio.Lock()
        self._timeout = timeout
        self._channels: dict[tuple[str, bool], Channel] = {}
        """By the address, and whether it is for small calls."""
        self._old_channels: list[Channel] = []
        """Connections with TLS files that have changed since. Their calls may go on."""
        self.turn = 0
        """How often the client has moved on, which also tells the server in use."""
        self.connection: ServerConnection = ServerConnection(", ".join(addresses))
        """Whether a server answers."""
        self.revision = 0
        """The highest one in any answer."""

    @property
    def has_identity(self) -> bool:
        """Whether the servers can know who asks: by a user, or by a certificate."""
        return self._user is not None or (self._tls is not None and bool(self._tls.certificate))

    async def ask(self, method: str, request: Any) -> Any:
        """Make a call that may be repeated. Raises the server's refusal, and Unavailable."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        patience = ATTEMPT_SECONDS
        while True:
            left = max(deadline - loop.time(), 0.001)
            try:
                if method != _RANGE or _is_small(method, request):
                    return await self._call(method, request, min(patience, left))
                # A page leaves time to ask for a shorter one.
                is_page = request.limit > 1 and not request.sort_order
                seconds = min(max(patience, left / 2), left) if is_page else left
                return await self._call(method, request, seconds, patience)
            except AioRpcError as error:
                if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                    # It may be a large answer, and not a server that hangs.
                    patience *= 2
                    if method == _RANGE and not request.sort_order:
                        request.limit = -(-request.limit // SHORTER_PAGES)
                self._raise_refusal(error)
                if loop.time() + RETRY_SECONDS >= deadline:
                    raise Unavailable(self._explain(method, error)) from error
            await asyncio.sleep(RETRY_SECONDS)

    async def ask_once(self, method: str, request: Any) -> Any:
        """Make a call that must happen at most once. Raises OutcomeUnknown if it may have."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        while True:
            try:
                return await self._call(method, request, max(deadline - loop.time(), 0.001))
            except AioRpcError as error:
                self._raise_refusal(error)
                if not never_sent(error):
                    raise OutcomeUnknown(
                        "the write timed out after it was sent, and may or may not have been "
                        f"applied: read the keys to find out ({self._explain(method, error)})"
                    ) from error
                if loop.time() + RETRY_SECONDS >= deadline:
                    raise Unavailable(
                        f"nothing was written: {self._explain(method, error)}"
                    ) from error
            await asyncio.sleep(RETRY_SECONDS)

    def stream(
        self, method: str, requests: AsyncIterator[Any], metadata: _Metadata
    ) -> StreamStreamCall[Any, Any]:
        """Open a bidirectional stream to the server in use."""
        rpc = _rpc(method)
        call = self._channel(self.turn).stream_stream(
            rpc.path,
            request_serializer=_serialize,
            response_deserializer=rpc.response.FromString,
        )
        return call(requests, metadata=metadata)

    def log_out(self) -> bool:
        """Log in again before the next call. Returns False if there is no user to log in."""
        self._token = None
        return self._user is not None

    def leave(self, turn: int) -> None:
        """Switch from the server of a turn to the next one, with the current TLS files."""
        if turn != self.turn:
            # Calls fail together. With a step for each, they could come back to the same server.
            return
        self.turn += 1
        if self._tls is not None and self._tls.states() != self._tls_states:
            self._tls_states = self._tls.states()
            self._old_channels += self._channels.values()
            self._channels = {}
            with suppress(ConfigurationError):
                # Files that are being replaced right now don't match yet: the old ones stay.
                self._credentials = _credentials(self._tls)

    async def close(self) -> None:
        """Close all connections."""
        channels, self._channels = [*self._channels.values(), *self._old_channels], {}
        for channel in channels:
            await channel.close()

    async def reports_progress_in_order(self) -> bool:
        """Return whether the server in use says "all is sent" only after it has sent all.

        etcd before 3.4.25 and 3.5.8 says it too early (its issue 15220).
        """
        try:
            status = await self._call(_STATUS, MESSAGES["StatusRequest"](), ATTEMPT_SECONDS)
        except AioRpcError as error:
            # Since 3.5.28, only root may ask.
            return PERMISSION_DENIED in (error.details() or "")
        release = tuple(int(part) for part in re.findall(r"\d+", status.version)[:3])
        return release >= (3, 5, 8) or (3, 4, 25) <= release < (3, 5)

    async def while_working(
        self, answer: asyncio.Future[Any], turn: int, metadata: _Metadata, patience: float
    ) -> None:
        """Wait for an answer. Raises AioRpcError if the server shows no life for `patience`."""
        await wait_for_one(patience / 2, answer)
        while not answer.done():
            request = MESSAGES["RangeRequest"](key=OWNERSHIP, count_only=True)
            with _running(self._send(_RANGE, request, patience / 2, turn, metadata)) as sign:
                await wait_for_one(None, answer, sign)
            try:
                if not answer.done():
                    sign.result()
            except AioRpcError as error:
                if not _is_answer(error):
                    raise
            if not answer.done():
                await wait_for_one(patience / 2, answer)

    async def _send(
        self, method: str, request: Any, seconds: float, turn: int, metadata: _Metadata
    ) -> Any:
        rpc = _rpc(method)
        # On the wire, a stream with one request and one answer equals a plain call.
        call = self._channel(turn, is_small=_is_small(method, request)).unary_unary(
            rpc.path,
            request_serializer=_serialize,
            response_deserializer=rpc.response.FromString,
        )
        return await call(request, timeout=seconds, metadata=metadata)

    async def _call(self, method: str, request: Any, seconds: float, patience: float = 0) -> Any:
        """Make one attempt. With `patience`, it ends early if the server does not work."""
        metadata = () if method == _LOG_IN else await self.metadata()
        turn = self.turn
        sending = self._send(method, request, seconds, turn, metadata)
        try:
            if patience:
                with _running(sending) as reading:
                    await self.while_working(reading, turn, metadata, patience)
                answer = reading.result()
            else:
                answer = await sending
        except AioRpcError as error:
            self.note_failure(error, turn)
            raise
        self.connection.made(self._address(turn))
        self.revision = max(self.revision, answer.header.revision)
        return answer

    def note_failure(self, error: AioRpcError, turn: int) -> None:
        """Prepare another try after an error in a turn: a new token, or the next server."""
        if self._needs_login(error):
            self.log_out()
        elif turn == self.turn and not _is_answer(error):
            self.connection.lost(f"{self._address(turn)} did not answer: {error.details() or ''}")
            self.leave(turn)

    def refusal(self, error: AioRpcError) -> QuorateError | None:
        """Return our error for a refusal; None if another try may succeed."""
        return None if self._needs_login(error) else refusal_of(error)

    def _needs_login(self, error: AioRpcError) -> bool:
        details = error.details() or ""
        return _USERS_CHANGED in details or (self._user is not None and has_login_ended(details))

    def _raise_refusal(self, error: AioRpcError) -> None:
        """Raise the server's refusal; the AioRpcError itself if the revision was compacted."""
        if is_compacted(error):
            raise error
        refusal = self.refusal(error)
        if refusal is not None:
            raise refusal from error

    async def metadata(self) -> _Metadata:
        """Return the headers for a call, after a login if one is due. Raises AioRpcError."""
        # With this, a server without a leader returns an error at once instead of waiting.
        plain: _Metadata = (("hasleader", "true"),)
        if self._user is None:
            return plain
        async with self._logging_in:
            if self._token is None:
                self._token = await self._log_in(*self._user)
        return (*plain, ("token", self._token)) if self._token else plain

    async def _log_in(self, name: str, password: str) -> str:
        request = AuthenticateRequest(name=name, password=password)
        try:
            token: str = (await self._call(_LOG_IN, request, ATTEMPT_SECONDS)).token
        except AioRpcError as error:
            if _NO_ACCOUNTS in (error.details() or ""):
                return ""
            raise
        return token

    def _address(self, turn: int) -> str:
        return self._addresses[turn % len(self._addresses)]

    def _channel(self, turn: int, *, is_small: bool = False) -> Channel:
        address = self._address(turn)
        channel = self._channels.get((address, is_small))
        if channel is None:
            options = (*_OPTIONS, _SECOND_CONNECTION) if is_small else _OPTIONS
            if self._credentials is None:
                channel = insecure_channel(address, options=options)
            else:
                channel = secure_channel(address, self._credentials, options=options)
            self._channels[address, is_small] = channel
        return channel

    def _explain(self, method: str, error: AioRpcError) -> str:
        servers = ", ".join(self._addresses)
        return f"etcd {method} got no answer from {servers}: {error.details() or error.code().name}"


@contextmanager
def _running(call: Awaitable[Any]) -> Iterator[asyncio.Future[Any]]:
    """Run a call beside a block, and cancel it at the end."""
    task = asyncio.ensure_future(call)
    task.add_done_callback(ignore_error)
    try:
        yield task
    finally:
        task.cancel()


def _is_small(method: str, request: Any) -> bool:
    """Return True for calls that must not wait behind a large value. Renewals need the seal."""
    if method == _RANGE:
        return bool(request.key == OWNERSHIP and not request.range_end)
    return method in ("Lease/LeaseKeepAlive", _STATUS)


def _is_answer(error: AioRpcError) -> bool:
    """Return True if an error comes from a server that works."""
    is_login = any(text in (error.details() or "") for text in (_NO_ACCOUNTS, *_LOGIN_ENDED))
    return is_login or is_compacted(error) or refusal_of(error) is not None


def _rpc(method: str) -> Rpc:
    return RPCS[f"/etcdserverpb.{method}"]


def _serialize(message: Any) -> bytes:
    data: bytes = message.SerializeToString()
    return data


def _credentials(tls: TlsConfig) -> grpc.ChannelCredentials:
    """Read the TLS files that have a path: most servers ask for no certificate."""
    if tls.revocations or tls.node_mark:
        raise ConfigurationError("the etcd engine can't check TLS revocations or a node_mark")
    paths = (tls.authority, tls.key, tls.certificate)
    try:
        return grpc.ssl_channel_credentials(
            *(Path(path).read_bytes() if path else None for path in paths)
        )
    except OSError as error:
        raise ConfigurationError(f"the TLS files cannot be read: {error}") from error
