"""Sends fencing tokens with HTTP requests, and refuses stale ones in an ASGI middleware.

The token travels in two headers: `Quorate-Fencing-Token` is the token in decimal, and
`Quorate-Fencing-Resource` the name of the lock, in UTF-8 with percent signs. The functions for
clients import no HTTP library: httpx, requests and aiohttp accept plain functions.

The middleware answers a stale token with 412 Precondition Failed and a missing one with 428
Precondition Required, because the token is a condition that the client adds to its request. 409
Conflict would ask the client to resolve the conflict and repeat the request, which it must not do
without the lock. The body is a problem document (RFC 9457).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any, Final, Protocol, TypeAlias
from urllib.parse import quote, unquote

import msgspec

from quorate.errors import InvalidRequest, OutcomeUnknown, StaleToken, Unavailable
from quorate.fencing.fence import Fence, Held, check_names
from quorate.runtime.interpreter.callbacks import finished, refuse_generator

Message: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Scope: TypeAlias = MutableMapping[str, Any]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
Application: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]
ResourceOf: TypeAlias = Callable[[Scope], str | Awaitable[str | None] | None]

TOKEN_HEADER: Final = "Quorate-Fencing-Token"  # noqa: S105  a header's name
RESOURCE_HEADER: Final = "Quorate-Fencing-Resource"
GONE: Final = "http.disconnect"
POLICY_VIOLATION: Final = 1008
TOKEN_DIGITS_MAX: Final = 19


class Headers(Protocol):
    """The headers of a request before it is sent."""

    def update(self, headers: dict[str, str], /) -> Any:
        """Set these headers."""


class Request(Protocol):
    """A request of any HTTP library."""

    @property
    def headers(self) -> Headers:
        """The request's headers."""


def fencing_headers(held: Held) -> dict[str, str]:
    """Return the headers with the fencing token, which a protected service checks.

    Raises LockLost if the lock may be lost.
    """
    held.check()
    return {TOKEN_HEADER: str(held.token), RESOURCE_HEADER: quote(held.name)}


def fencing_auth[AnyRequest: Request](held: Held) -> Callable[[AnyRequest], AnyRequest]:
    """Return an `auth` for requests and httpx (both clients) that adds the headers to each request.

    If the lock may be lost, the request raises LockLost and is not sent.
    """

    def sign(request: AnyRequest) -> AnyRequest:
        request.headers.update(fencing_headers(held))
        return request

    return sign


def fencing_client_middleware[AnyRequest: Request, Response](
    held: Held,
) -> Callable[[AnyRequest, Callable[[AnyRequest], Awaitable[Response]]], Awaitable[Response]]:
    """Return a middleware for aiohttp's ClientSession that adds the headers.

    If the lock may be lost, the request raises LockLost and is not sent.
    """

    async def sign_and_send(
        request: AnyRequest, send: Callable[[AnyRequest], Awaitable[Response]]
    ) -> Response:
        request.headers.update(fencing_headers(held))
        return await send(request)

    return sign_and_send


class Problem(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason of a refusal, as a problem document (RFC 9457)."""

    type: str
    title: str
    status: int
    detail: str
    resource: str = ""
    token: int = 0
    highest: int = 0


class FencingMiddleware:
    """Passes a request to `app` only if `fence` accepts its token.

    `resource` is the name of the protected resource, or a function that returns it for the
    request's scope, or None if the request needs no token. Without `resource`, the request's header
    names it, as `fencing_headers` does. Use one object for all requests of a process: it makes
    requests with a newer token wait until older ones have ended. The token of a websocket is
    checked only at its handshake.
    """

    def __init__(
        self, app: Application, fence: Fence, resource: str | ResourceOf | None = None
    ) -> None:
        refuse_generator(resource, "FencingMiddleware(): resource")
        self._app = app
        self._fence = fence
        self._resource = resource
        self._requests = ServedRequests(fence)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one connection (ASGI)."""
        if scope["type"] not in {"http", "websocket"}:
            await self._app(scope, receive, send)
            return
        resource = self._resource
        if callable(resource):
            resource = await finished(resource(scope), "FencingMiddleware(): resource")
        if resource is None and callable(self._resource):
            await self._app(scope, receive, send)
            return
        token_info = _read_token(scope, resource)
        if isinstance(token_info, Problem):
            await _refuse(token_info, scope, receive, send)
        elif scope["type"] == "http":
            await self._serve(token_info, scope, receive, send)
        else:
            await self._serve_websocket(token_info, scope, receive, send)

    async def _serve(
        self, token_info: tuple[str, int], scope: Scope, receive: Receive, send: Send
    ) -> None:
        resource, token = token_info
        try:
            served = await self._requests.enter(resource, token, receive)
        except (StaleToken, InvalidRequest, Unavailable, OutcomeUnknown) as error:
            await _refuse(_problem(error), scope, receive, send)
            return
        answered = False

        async def send_on(message: Message) -> None:
            nonlocal answered
            answered = True
            await send(message)

        try:
            await self._app(scope, served.receive, send_on)
        except Exception:
            # Frameworks raise their own errors when a client disconnects.
            if not served.cut_short or answered:
                raise
        finally:
            self._requests.leave(served)
        if served.cut_short and not answered:
            # The client is still connected, so tell it the reason.
            overtaken = StaleToken(resource, token, served.overtaken_by)
            await _refuse(_problem(overtaken), scope, receive, send)

    async def _serve_websocket(
        self, token_info: tuple[str, int], scope: Scope, receive: Receive, send: Send
    ) -> None:
        resource, token = token_info
        try:
            await self._fence.admit(resource, token)
        except (StaleToken, InvalidRequest, Unavailable, OutcomeUnknown) as error:
            await _refuse(_problem(error), scope, receive, send)
            return
        await self._app(scope, receive, send)


def _read_token(scope: Scope, resource: str | None) -> tuple[str, int] | Problem:
    """Return the resource and the token of a request, or what is wrong with them."""
    tokens = _values(scope, TOKEN_HEADER)
    names = [resource] if resource is not None else _values(scope, RESOURCE_HEADER)
    for header, values in ((TOKEN_HEADER, tokens), (RESOURCE_HEADER, names)):
        if not values:
            return _missing(header)
        if len(values) > 1:
            return _malformed(f"{header} was sent {len(values)} times: send it once")
    token = tokens[0]
    if not (token.isascii() and token.isdigit() and len(token) <= TOKEN_DIGITS_MAX):
        return _malformed(f"{TOKEN_HEADER} is {token[:40]!r}: send held.token in decimal")
    try:
        name = resource if resource is not None else unquote(names[0], errors="strict")
        check_names(name, int(token))
    except (InvalidRequest, UnicodeDecodeError) as error:
        return _malformed(str(error))
    return name, int(token)


def _values(scope: Scope, header: str) -> list[str]:
    wanted = header.lower().encode()
    return [value.decode("latin-1").strip() for name, value in scope["headers"] if name == wanted]


def _missing(header: str) -> Problem:
    return Problem(
        "urn:quorate:fencing:missing",
        "A fencing token is required",
        428,
        f"the request has no {header}: take the lock, and send what fencing_headers(held) returns",
    )


def _malformed(detail: str) -> Problem:
    return Problem("urn:quorate:fencing:malformed", "The fencing token is invalid", 400, detail)


def _problem(error: StaleToken | InvalidRequest | Unavailable | OutcomeUnknown) -> Problem:
    if isinstance(error, StaleToken):
        return Problem(
            "urn:quorate:fencing:stale",
            "The fencing token is stale",
            412,
            str(error),
            error.resource,
            error.token,
            error.highest,
        )
    if isinstance(error, InvalidRequest):
        return _malformed(str(error))
    return Problem(
        "urn:quorate:fencing:unavailable",
        "The fence is not available",
        503,
        f"{error}; the request was not processed: retry it while the lock is held",
    )


async def _refuse(problem: Problem, scope: Scope, receive: Receive, send: Send) -> None:
    kind = "http.response"
    if scope["type"] == "websocket":
        await receive()
        kind = "websocket.http.response"
        if kind not in (scope.get("extensions") or {}):
            await send(
                {"type": "websocket.close", "code": POLICY_VIOLATION, "reason": problem.title}
            )
            return
    body = msgspec.json.encode(problem)
    headers = [
        (b"content-type", b"application/problem+json"),
        (b"content-length", b"%d" % len(body)),
    ]
    await send({"type": f"{kind}.start", "status": problem.status, "headers": headers})
    await send({"type": f"{kind}.body", "body": body})


class ServedRequest:
    """One accepted request that is being served."""

    def __init__(self, resource: str, token: int, receive: Receive) -> None:
        self.resource = resource
        self.token = token
        self.left: asyncio.Event = asyncio.Event()
        self.overtaken_by: int = 0
        """The newer token that was accepted meanwhile, or 0."""
        self.cut_short: bool = False
        """Whether the application was notified that the client disconnected, because of a newer
        token."""
        self._receive = receive
        self._listening: set[asyncio.Timeout] = set()

    async def receive(self) -> Message:
        """Return the client's next message, or a disconnect if a newer token was accepted."""
        if self.overtaken_by:
            return self._cut()
        try:
            async with asyncio.timeout(None) as patience:
                self._listening.add(patience)
                try:
                    return await self._receive()
                finally:
                    self._listening.discard(patience)
        except TimeoutError:
            if not patience.expired():
                raise
            return self._cut()

    def _cut(self) -> Message:
        self.cut_short = True
        return {"type": GONE}

    def overtake(self, token: int) -> None:
        """Note that a newer token was accepted."""
        self.overtaken_by = token
        now = asyncio.get_running_loop().time()
        for patience in self._listening:
            patience.reschedule(now)


class ServedRequests:
    """All accepted requests of one process.

    Accepting a token and using it are two steps: a slow request could write after a newer one has
    written. So a request waits until all requests with lower tokens have ended. It does not wait
    for requests with the same token, which come from the same holder.

    An older request that still waits for its body need not finish, since its client may have
    stopped. Its application is notified that the client disconnected.
    """

    def __init__(self, fence: Fence) -> None:
        self._fence = fence
        self._inside: dict[str, list[ServedRequest]] = {}

    async def enter(self, resource: str, token: int, receive: Receive) -> ServedRequest:
        """Accept a request if the fence does, and wait until those with lower tokens have ended.

        Raises the fence's errors. The caller must pass the result to `leave`.
        """
        served = ServedRequest(resource, token, receive)
        inside = self._inside.setdefault(resource, [])
        # Before the fence is token_info, since it may answer a newer token before an older one.
        inside.append(served)
        try:
            await self._fence.admit(resource, token)
            older = [each for each in inside if each.token < token]
            for each in older:
                each.overtake(token)
            for each in older:
                await each.left.wait()
        except BaseException:
            self.leave(served)
            raise
        return served

    def leave(self, served: ServedRequest) -> None:
        """Note that a request has ended, so that waiting ones can continue."""
        served.left.set()
        inside = self._inside[served.resource]
        inside.remove(served)
        if not inside:
            del self._inside[served.resource]
