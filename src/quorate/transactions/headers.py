"""Propagates the current transaction call to HTTP services in request headers.

The functions for clients import no HTTP library: httpx, requests and aiohttp accept plain
functions. In a service, `current_call()` returns the call while the request is served.
"""

from __future__ import annotations

import re
import sys
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Generator,
    Iterable,
    Mapping,
    MutableMapping,
)
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Final, Protocol, TypeAlias
from urllib.parse import urlsplit

from quorate.errors import InvalidRequest, ServiceRefused
from quorate.transactions.call import (
    IDEMPOTENCY_KEY,
    MESSAGE,
    OPERATION,
    PART,
    REPEATED,
    REQUEST,
    SENT,
    TRANSACTION,
    Call,
    DetailedCall,
    Operation,
)
from quorate.transactions.steps.attempt import attempting, find_attempt, sent_header

Scope: TypeAlias = MutableMapping[str, Any]
Application: TypeAlias = Callable[[Scope, Any, Any], Awaitable[None]]
Environment: TypeAlias = dict[str, Any]
WsgiApplication: TypeAlias = Callable[[Environment, Any], Iterable[bytes]]
HEADERS: Final = (TRANSACTION, PART, OPERATION)
BYTES_MAX: Final = 255
PART_DIGITS_MAX: Final = 9
SENT_DIGITS_MAX: Final = 18
REPEATABLE: Final = frozenset({"GET", "HEAD", "OPTIONS", "PUT", "DELETE"})
"""The methods that mean the same however often they are sent."""
PLAIN_TEXT: Final = "text/plain; charset=utf-8"


class Headers(Protocol):
    """The headers of a request before it is sent."""

    def update(self, headers: dict[str, str], /) -> Any:
        """Set these headers."""


class Request(Protocol):
    """A request of any HTTP library."""

    @property
    def headers(self) -> Headers:
        """The request's headers."""


def transaction_headers(route: str = "", content: bytes | None = b"") -> dict[str, str]:
    """Return the headers that identify the current call; empty outside of a call.

    If a step sends several requests, pass each one's destination and content, so that each gets its
    own idempotency key. `content` is None for a stream.
    """
    attempt = find_attempt()
    if attempt is None:
        return {}
    return attempt.headers(route, content) if route else attempt.call.headers | sent_header()


class _Auth(staticmethod):  # type: ignore[type-arg]  # it keeps the function's name and signature
    """Wraps `transaction_auth` for httpx, which shows a plain function no responses."""

    @property  # type: ignore[misc]  # it is never set
    def __class__(self) -> Any:
        """Pass for an `Auth` of httpx without importing it."""
        return getattr(sys.modules.get("httpx"), "Auth", _Auth)

    def __reduce_ex__(self, _: object) -> str:
        return "transaction_auth"  # a copy would have that class

    def sync_auth_flow(self, request: Any) -> Generator[Any, Any]:
        on_status = _identify(request)
        on_status((yield request).status_code)

    async def async_auth_flow(self, request: Any) -> AsyncGenerator[Any, Any]:
        on_status = _identify(request)
        on_status((yield request).status_code)


@_Auth
def transaction_auth[AnyRequest: Request](request: AnyRequest) -> AnyRequest:
    """Add the headers to a request: an `auth` for requests and httpx (both clients).

    Raises InvalidRequest for a request that equals one which has succeeded in the same attempt.
    """
    on_status = _identify(request)
    if (register := getattr(request, "register_hook", None)) is not None:  # of requests
        register("response", lambda response, **_: on_status(response.status_code))
    return request


async def transaction_client_middleware[AnyRequest: Request, Response](
    request: AnyRequest, send: Callable[[AnyRequest], Awaitable[Response]]
) -> Response:
    """Add the headers to a request: a middleware for aiohttp's ClientSession."""
    on_status = _identify(request)
    response = await send(request)
    on_status(getattr(response, "status", 0))
    return response


def call_in(headers: Mapping[str, str]) -> Call | None:
    """Return the call that these headers (with lowercase names) identify, or None.

    Raises InvalidRequest if they are incomplete or invalid.
    """
    found = [headers.get(name.lower(), "") for name in HEADERS]
    if not any(found):
        return None
    transaction, part, operation = found
    is_part = part.isdecimal() and len(part) <= PART_DIGITS_MAX
    if not 0 < len(transaction) <= BYTES_MAX or not is_part or operation not in set(Operation):
        raise InvalidRequest(
            f"the headers {', '.join(HEADERS)} don't identify a transaction call: {found}"
        )
    call = Call(transaction, int(part), Operation(operation))
    key = headers.get(IDEMPOTENCY_KEY.lower(), "")
    own_key = key if key.startswith(f"{call.key}/") else ""
    return DetailedCall.of(call, request_key=own_key, is_message=MESSAGE.lower() in headers)


class TransactionMiddleware:
    """Makes `current_call()` available in an ASGI application, such as FastAPI."""

    def __init__(self, app: Application) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Any, send: Any) -> None:
        """Serve one connection (ASGI)."""
        headers = {
            name.decode("latin-1"): value.decode("latin-1")
            for name, value in scope.get("headers", ())
        }
        try:
            served = serving(headers)
        except InvalidRequest as error:
            await _refuse(send, 400, str(error))
            return
        with served:
            await _serve(self._app, scope, receive, send)


class WsgiTransactionMiddleware:
    """Makes `current_call()` available in a WSGI application, such as Flask or Django."""

    def __init__(self, app: WsgiApplication) -> None:
        self._app = app

    def __call__(self, environment: Environment, start_response: Any) -> Iterable[bytes]:
        """Serve one request (WSGI)."""
        headers = {
            name.removeprefix("HTTP_").replace("_", "-").lower(): str(value)
            for name, value in environment.items()
            if name.startswith("HTTP_")
        }
        try:
            served = serving(headers)
        except InvalidRequest as error:
            start_response("400 Bad Request", [("Content-Type", PLAIN_TEXT)])
            return [str(error).encode()]
        with served:
            return _serve_wsgi(self._app, environment, start_response)


def serving(headers: Mapping[str, str]) -> AbstractContextManager[None]:
    """Make `current_call` return the call that the headers identify, inside a `with` block.

    Use it in servers for which there is no middleware here. Raises InvalidRequest for invalid
    headers.
    """
    call = call_in(headers)
    if call is None:
        return nullcontext()
    request, sent = headers.get(REQUEST.lower(), ""), headers.get(SENT.lower(), "0")
    if not sent.isdecimal() or len(sent) > SENT_DIGITS_MAX:
        raise InvalidRequest(f"the header {SENT} must be a time in microseconds, not {sent[:40]!r}")
    return attempting(call, request, int(sent), is_repeated=REPEATED.lower() in headers)


def _identify(request: Any) -> Callable[[int], None]:
    """Add the headers to a request, and return what takes the status of its response.

    Both raise InvalidRequest if an equal request has succeeded, which has the same key.
    """
    attempt, headers = find_attempt(), _headers_for(request)
    request.headers.update(headers)
    if attempt is None or REQUEST not in headers or request.method in REPEATABLE:
        return lambda _: None
    url = urlsplit(str(request.url))
    key = url.hostname, url.port, headers[REQUEST]

    def check() -> None:
        if attempt.repeats(key):
            raise InvalidRequest(
                f"the step has sent two equal requests to {url.path}, which count as one: make "
                "them distinct, for example with a line number"
            )

    def on_status(status: int) -> None:
        if 200 <= status < 300:
            check()  # both may have been in flight at the same time
            attempt.succeeded.add(key)

    check()
    return on_status


def _headers_for(request: Any) -> dict[str, str]:
    """Return the headers for a request of httpx, requests or aiohttp."""
    if find_attempt() is None or not hasattr(request, "url"):
        return transaction_headers()
    url, body = urlsplit(str(request.url)), getattr(request, "body", None)
    if hasattr(request, "read"):  # of httpx
        is_form = request.headers.get("Content-Type", "").startswith("multipart/form-data")
        body = request.stream
        with suppress(RuntimeError):  # a stream
            body = request.read() if is_form else request.content
    body = getattr(body, "_value", body) or b""  # aiohttp's payload
    # Not the host: a retry may go to another replica.
    route = f"{request.method} {url.path}"
    if not isinstance(body, str | bytes):
        return transaction_headers(route, None)
    content = body.encode() if isinstance(body, str) else body
    if boundary := re.search(r"boundary=(\w+)", request.headers.get("Content-Type", "")):
        content = content.replace(boundary[1].encode(), b"")  # it is random
    return transaction_headers(route, url.query.encode() + b"?" + content)


async def _serve(app: Application, scope: Scope, receive: Any, send: Any) -> None:
    """Let a participant's refusal be 409, also if the framework makes 500 of the exception."""
    attempt = find_attempt()
    if attempt is None:
        await app(scope, receive, send)
        return
    is_begun = is_replaced = False

    async def answer(message: MutableMapping[str, Any]) -> None:
        nonlocal is_begun, is_replaced
        if not is_begun and attempt.refusal and message.get("status") == 500:
            is_replaced = True
            await _refuse(send, 409, attempt.refusal)
        is_begun = True
        if not is_replaced:
            await send(message)

    try:
        await app(scope, receive, answer)
    except ServiceRefused:
        if not attempt.refusal:
            raise
        await answer({"status": 500} if not is_begun else {"type": "http.response.body"})


def _serve_wsgi(app: WsgiApplication, environment: Environment, start: Any) -> Iterable[bytes]:
    """Do the same for WSGI."""
    attempt = find_attempt()
    if attempt is None:
        return app(environment, start)

    def answer(status: str, *rest: Any) -> Any:
        return start("409 Conflict" if attempt.refusal and status[:3] == "500" else status, *rest)

    try:
        return app(environment, answer)
    except ServiceRefused:
        if not attempt.refusal:
            raise
        start("409 Conflict", [("Content-Type", PLAIN_TEXT)])
        return [attempt.refusal.encode()]


async def _refuse(send: Any, status: int, reason: str) -> None:
    headers = [(b"content-type", PLAIN_TEXT.encode())]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": reason.encode()})
