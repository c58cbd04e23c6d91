"""gRPC interceptors that propagate the current transaction call to servers.

    grpc.intercept_channel(channel, CLIENT)
    grpc.server(threads, interceptors=[ServerInterceptor()])

For `grpc.aio`, a channel gets the interceptors `ASYNC_CLIENT`, and a server an
`AsyncServerInterceptor`. In a server, `current_call()` returns the call while a method runs.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final

import grpc
import grpc.aio

from quorate.transactions.call import REPEATED, REQUEST
from quorate.transactions.headers import serving, transaction_headers
from quorate.transactions.steps.attempt import find_attempt

KINDS: Final = {
    "unary_unary": "UnaryUnary",
    "unary_stream": "UnaryStream",
    "stream_unary": "StreamUnary",
    "stream_stream": "StreamStream",
}
"""The kinds of methods, as gRPC writes them in the names of functions and classes."""


def _send(_: object, continuation: Callable[..., Any], details: Any, request: Any) -> Any:
    own, on_code = _metadata(details, request)
    call = continuation(details._replace(metadata=[*(details.metadata or ()), *own]), request)
    if own:
        call.add_done_callback(lambda done: on_code(done.code()))
    return call


async def _send_async(
    _: object, continuation: Callable[..., Any], details: Any, request: Any
) -> Any:
    own, on_code = _metadata(details, request)
    metadata = grpc.aio.Metadata(*(details.metadata or ()), *own)
    call = await continuation(details._replace(metadata=metadata), request)
    if own and isinstance(call, grpc.aio.UnaryUnaryCall):  # a stream ends only once it is read
        on_code(await call.code())
    return call


CLIENT: Final[Any] = type(
    "ClientInterceptor",
    tuple(getattr(grpc, f"{name}ClientInterceptor") for name in KINDS.values()),
    {f"intercept_{kind}": _send for kind in KINDS},
)()
"""Sends the current call with each request of a channel."""
ASYNC_CLIENT: Final[list[Any]] = [
    type(
        f"Async{name}Interceptor",
        (getattr(grpc.aio, f"{name}ClientInterceptor"),),
        {f"intercept_{kind}": _send_async},
    )()
    for kind, name in KINDS.items()
]
"""The same for `grpc.aio`, which wants another interceptor for each kind of method."""


class ServerInterceptor(grpc.ServerInterceptor):
    """Makes `current_call()` available in the methods of a gRPC server."""

    def intercept_service(self, continuation: Callable[..., Any], details: Any) -> Any:
        """Return the method that answers a request."""
        return _serving(continuation(details), details)


class AsyncServerInterceptor(grpc.aio.ServerInterceptor):
    """Makes `current_call()` available in the methods of a `grpc.aio` server."""

    async def intercept_service(self, continuation: Callable[..., Any], details: Any) -> Any:
        """Return the method that answers a request."""
        return _serving(await continuation(details), details)


def _metadata(details: Any, request: Any) -> tuple[list[tuple[str, str]], Callable[[Any], None]]:
    """Return a request's metadata, and what takes its status code.

    An equal request after a success may be a poll, so only a participant can refuse it.
    """
    content = request if isinstance(request, bytes) else None
    if hasattr(request, "SerializeToString"):
        content = request.SerializeToString(deterministic=True)
    method = details.method.decode() if isinstance(details.method, bytes) else details.method
    attempt, headers = find_attempt(), transaction_headers(method, content)
    if attempt is not None and attempt.repeats(headers[REQUEST]):
        headers[REPEATED] = "1"

    def on_code(code: Any) -> None:
        if attempt is not None and code is grpc.StatusCode.OK:
            attempt.succeeded.add(headers[REQUEST])

    return [(name.lower(), value) for name, value in headers.items()], on_code


def _serving(handler: Any, details: Any) -> Any:
    """Return a method that enters the request's call before it runs."""
    headers = {name: value for name, value in details.invocation_metadata if isinstance(value, str)}
    if handler is None or "quorate-transaction" not in headers:
        return handler
    kind = next(kind for kind in KINDS if getattr(handler, kind) is not None)
    return handler._replace(**{kind: _entered(getattr(handler, kind), headers)})


def _entered(method: Callable[..., Any], headers: dict[str, str]) -> Callable[..., Any]:
    @functools.wraps(method)
    def answer(request: Any, context: Any) -> Any:
        with serving(headers):
            return method(request, context)

    @functools.wraps(method)
    def stream(request: Any, context: Any) -> Any:
        with serving(headers):
            yield from method(request, context)

    @functools.wraps(method)
    async def answer_async(request: Any, context: Any) -> Any:
        with serving(headers):
            return await method(request, context)

    @functools.wraps(method)
    async def stream_async(request: Any, context: Any) -> Any:
        with serving(headers):
            async for part in method(request, context):
                yield part

    if inspect.isasyncgenfunction(method):
        return stream_async
    if inspect.iscoroutinefunction(method):
        return answer_async
    return stream if inspect.isgeneratorfunction(method) else answer
