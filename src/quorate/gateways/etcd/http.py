"""etcd's HTTP API: all calls as JSON, health checks and metrics.

A client posts a request as JSON to the call's path. For streaming calls, the body may hold several
requests, and the responses are sent as lines of JSON while the client stays connected. Sources: the
responses of etcd 3.5, and its `server/etcdserver/api/etcdhttp`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from aiohttp import web

from quorate.codecs.etcd.error_codes import Failure
from quorate.codecs.etcd.json_codec import (
    each_from_json,
    error_json,
    from_json,
    http_status,
    stream_error_json,
    stream_json,
    to_json,
)
from quorate.codecs.etcd.services import RPCS, Rpc
from quorate.errors import InvalidRequest
from quorate.gateways.etcd.maintenance import ETCD_VERSION, NAMES
from quorate.gateways.etcd.metrics import CallCounts, metrics_of
from quorate.gateways.etcd.node_state import MemberState, OwnMember, alarms_of
from quorate.gateways.grpc.methods import (
    Code,
    LongMessage,
    Peer,
    RpcError,
    StreamMethod,
    UnaryMethod,
)
from quorate.kv.commands import AlarmKind

Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]
JSON: Final = "application/json"
PROMETHEUS: Final = "text/plain; version=0.0.4"
CLUSTER_VERSION: Final = "3.5.0"
BODY_BYTES_MAX: Final = 3 * 1024 * 1024
"""The largest value is a third longer in JSON (base64)."""
TOO_LARGE: Final = Failure(
    Code.RESOURCE_EXHAUSTED, f"the request body is larger than the limit of {BODY_BYTES_MAX} bytes"
)
OLDER_PREFIXES: Final = ("/v3beta/", "/v3alpha/")
ORIGINS: Final = {
    "Access-Control-Allow-Headers": "accept, content-type, authorization",
    "Access-Control-Allow-Methods": "POST, GET, OPTIONS, PUT, DELETE",
    "Access-Control-Allow-Origin": "*",
}
"""Like etcd, it answers the pages of all sites."""
LIVE_CHECKS: Final = ("serializable_read",)
READY_CHECKS: Final = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")


def application_of(
    methods: Mapping[str, UnaryMethod | StreamMethod],
    node: OwnMember,
    counts: CallCounts | None = None,
) -> web.Application:
    """Return the application for requests that are no gRPC, on etcd's port."""
    application = web.Application(client_max_size=BODY_BYTES_MAX, middlewares=[_for_browsers])
    application.on_response_prepare.append(_allow_all_origins)
    pages = Pages(node, counts)
    application.router.add_get("/health", pages.health)
    for path, checks in (("/livez", LIVE_CHECKS), ("/readyz", READY_CHECKS)):
        application.router.add_get(path, pages.checked(checks))
        application.router.add_get(f"{path}/{{check}}", pages.checked(checks))
    application.router.add_get("/version", pages.version)
    application.router.add_get("/metrics", pages.metrics)
    for rpc in RPCS.values():
        method = methods.get(rpc.path)
        if method is None:
            continue
        handler = _unary(rpc, method) if isinstance(method, UnaryMethod) else _stream(rpc, method)
        for path in rpc.http_paths:
            for prefix in ("/v3/", *OLDER_PREFIXES):
                application.router.add_post(path.replace("/v3/", prefix, 1), handler)
    return application


@web.middleware
async def _for_browsers(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer the question that a browser asks before it posts JSON from another site's page."""
    return web.Response() if request.method == "OPTIONS" else await handler(request)


async def _allow_all_origins(_: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(ORIGINS)


class _JsonCall:
    """A call whose requests come from the body of a POST."""

    def __init__(
        self, request: web.Request, requests: Iterator[Any], response: web.StreamResponse
    ) -> None:
        self._request = request
        self._requests = requests
        self._response = response

    @property
    def metadata(self) -> Mapping[str, str]:
        """The headers, with names in lower case."""
        return {name.lower(): value for name, value in self._request.headers.items()}

    @property
    def peer(self) -> Peer:
        """The client."""
        return Peer(self._request.remote or "", "")

    @property
    def deadline(self) -> float | None:
        """None: HTTP requests have no time limit."""
        return None

    async def receive(self) -> Any | None:
        """Return the next request in the body."""
        try:
            return next(self._requests, None)
        except InvalidRequest as error:
            raise RpcError(Code.INVALID_ARGUMENT, str(error)) from None

    def offer(self, encoded: bytes) -> bool:  # noqa: ARG002  only gRPC calls can send it
        """Return False: messages that are encoded for gRPC can't be sent as JSON."""
        return False

    async def send(self, message: Any) -> None:
        """Send a response as a line of JSON."""
        if not self._response.prepared:
            await self._response.prepare(self._request)
        await self._response.write(stream_json(message))


def _unary(rpc: Rpc, method: UnaryMethod) -> Callable[[web.Request], Awaitable[web.Response]]:
    async def handler(request: web.Request) -> web.Response:
        try:
            message = from_json(rpc.request, await request.read())
        except InvalidRequest as error:
            return _refused(Failure(Code.INVALID_ARGUMENT, str(error)))
        except web.HTTPRequestEntityTooLarge:
            return _refused(TOO_LARGE)
        call = _JsonCall(request, iter(()), web.StreamResponse())
        try:
            answer = await method.handler(message, call)
        except RpcError as error:
            return _refused(Failure(error.code, error.message))
        if isinstance(answer, LongMessage):
            answer.done()
            answer = rpc.response.FromString(b"".join(answer.parts))
        return web.Response(body=to_json(answer), content_type=JSON)

    return handler


def _stream(
    rpc: Rpc, method: StreamMethod
) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
    async def handler(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": JSON})
        try:
            requests = each_from_json(rpc.request, await request.read())
        except web.HTTPRequestEntityTooLarge:
            return _refused(TOO_LARGE)
        call = _JsonCall(request, requests, response)
        try:
            await method.handler(call)
        except RpcError as error:
            failure = Failure(error.code, error.message)
            if not response.prepared:
                return _refused(failure)
            await response.write(stream_error_json(failure) + b"\n")
        if not response.prepared:
            await response.prepare(request)
        await response.write_eof()
        return response

    return handler


def _refused(failure: Failure) -> web.Response:
    return web.Response(
        body=error_json(failure), status=http_status(failure.code), content_type=JSON
    )


def _errors_of(state: MemberState) -> dict[str, str]:
    """Return the error of each check; empty if it succeeds."""
    return {
        "serializable_read": "" if state.status.healthy else "the disk has failed, or is full",
        "linearizable_read": "" if state.status.leader else "there is no leader",
        "non_learner": "the member is a learner" if state.is_learner else "",
        "data_corruption": "alarm activated: CORRUPT"
        if AlarmKind.CORRUPT in alarms_of(state)
        else "",
    }


class Pages:
    """The pages for monitoring: health, readiness, version and metrics."""

    def __init__(self, node: OwnMember, counts: CallCounts | None) -> None:
        self._node = node
        self._counts = counts

    async def health(self, request: web.Request) -> web.Response:
        """Return whether the cluster works for this node, or only the node (`serializable`)."""
        state = await self._node.state()
        alarms = [NAMES[alarm] for alarm in alarms_of(state)]
        raised = [name for name in alarms if name not in request.query.getall("exclude", ())]
        reason = ""
        if raised:
            reason = f"ALARM {raised[0]}"
        elif not state.status.leader and request.query.get("serializable") != "true":
            reason = "RAFT NO LEADER"
        elif not state.status.healthy:
            reason = "UNHEALTHY"
        # Scripts look for this text, so it has no blanks.
        health = "false" if reason else "true"
        return web.Response(
            text=f'{{"health":"{health}","reason":"{reason}"}}', status=503 if reason else 200
        )

    def checked(self, names: Sequence[str]) -> Handler:
        """Return the handler of a page that says "ok" if these checks, or one of them, succeed."""

        async def handler(request: web.Request) -> web.Response:
            only = request.match_info.get("check")
            if only is not None and only not in names:
                raise web.HTTPNotFound
            # A live page needs no state: a restart helps only if nothing answers at all.
            errors = _errors_of(await self._node.state()) if names is READY_CHECKS else {}
            excluded = request.query.getall("exclude", ())
            chosen = [name for name in names if name not in excluded and only in (None, name)]
            failed = any(errors.get(name) for name in chosen)
            lines = [
                f"[-]{name} failed: {errors[name]}\n" if errors.get(name) else f"[+]{name} ok\n"
                for name in chosen
            ]
            told = "".join(lines) if failed or "verbose" in request.query else ""
            end = "\n" if failed else "ok\n"
            return web.Response(text=told + end, status=503 if failed else 200)

        return handler

    async def version(self, _: web.Request) -> web.Response:
        """Return the version of etcd whose API this is."""
        return web.json_response({"etcdserver": ETCD_VERSION, "etcdcluster": CLUSTER_VERSION})

    async def metrics(self, _: web.Request) -> web.Response:
        """Return the metrics that etcd's dashboards and alerts use, as far as they apply."""
        text = metrics_of(await self._node.state(), self._counts)
        return web.Response(body=text.encode(), headers={"Content-Type": PROMETHEUS})
