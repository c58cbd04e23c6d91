"""Answers the requests of S3's clients: checks the signature, calls the function, sends errors."""

from __future__ import annotations

import asyncio
import logging
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from http import HTTPStatus
from random import Random
from typing import Final
from urllib.parse import unquote_plus

from aiohttp import web
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.errors import QuorateError, Unauthenticated
from quorate.gateways.s3 import cors
from quorate.gateways.s3.access import Authorizer, Caller, Callers
from quorate.gateways.s3.body import Body
from quorate.gateways.s3.calls import Call, empty
from quorate.gateways.s3.documents import write_document
from quorate.gateways.s3.errors import S3Error, error_of
from quorate.gateways.s3.forms import read_form
from quorate.gateways.s3.hosts import Hosts, readings_of
from quorate.gateways.s3.lifecycle import Calendar
from quorate.gateways.s3.operations import (
    FORM,
    Operation,
    actions_of,
    check_headers,
    find_operation,
    is_header,
)
from quorate.gateways.s3.signature_v2 import find_old_signature
from quorate.gateways.s3.signatures import EMPTY, TRACING, UNSIGNED, Head, find_signature
from quorate.runtime.monitoring import audit

__all__ = ["Application", "Caller", "Callers"]

logger: Final = logging.getLogger("quorate.gateway")

REQUEST_ID: Final = "x-amz-request-id"
LOGIN_RETRY_SECONDS: Final = (0.0, 0.02, 0.05, 0.1, 0.3, 0.5, 1.0)
"""The pauses before a read is tried again while accounts are being switched on or off."""
_ALLOWED: Final = "Access-Control-Allow-Origin"


class Application:
    """Answers requests for `callers`."""

    def __init__(self, callers: Callers, hosts: Hosts, calendar: Calendar) -> None:
        self.callers = callers
        self.hosts = hosts
        self.calendar = calendar
        self._chance = Random()  # noqa: S311  request ids are no secrets, and need no system call

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer a request, also if it fails."""
        common = {REQUEST_ID: f"{self._chance.getrandbits(64):016X}"}
        origin = audit.enter(
            "s3", request.transport and request.transport.get_extra_info("peername")
        )
        try:
            response = await self._retrying(request, common)
        except QuorateError as raised:
            error = error_of(raised)
            if error.status == HTTPStatus.FORBIDDEN:
                # Without the query, which may have a signature.
                asked = f"{request.method} {request.raw_path.partition('?')[0]}"
                event: audit.Event = "login failed" if origin.claim else "denied"
                origin.record(event, **origin.claim, request=asked, reason=error.code)
        except ConnectionError, web.RequestPayloadError:
            error = S3Error("IncompleteBody", "the connection was closed in the middle of the body")
        except UnicodeError:
            error = S3Error("InvalidRequest", "the request has text that is not UTF-8")
        except Exception:
            logger.exception(
                "the S3 request %s %r failed", request.method, request.raw_path.partition("?")[0]
            )
            error = S3Error("InternalError", "the gateway failed: see the log of the node")
        else:
            if not response.prepared:
                response.headers.update(common)
            return response
        response = _response_of(error, request, common)
        if not request.content.is_eof():
            # What is left of the body must not be taken for the next request.
            response.force_close()
        return response

    async def _retrying(
        self, request: web.BaseRequest, common: dict[str, str]
    ) -> web.StreamResponse:
        """Answer a request. A read begins again if the accounts change while it runs."""
        for pause in LOGIN_RETRY_SECONDS if request.method in ("GET", "HEAD", "OPTIONS") else ():
            try:
                return await self._once(request, common)
            except Unauthenticated:
                await asyncio.sleep(pause)
        return await self._once(request, common)

    async def _once(self, request: web.BaseRequest, common: dict[str, str]) -> web.StreamResponse:
        async with AsyncExitStack() as stack:
            return await _Exchange(self, request, stack, common).answer()


class _Exchange:
    """One request. `common` gets the headers that its response has, also if that is an error."""

    def __init__(
        self,
        application: Application,
        request: web.BaseRequest,
        stack: AsyncExitStack,
        common: dict[str, str],
    ) -> None:
        self._application = application
        self._request = request
        self._stack = stack
        self._common = common
        self._is_from_other_page = False
        """Whether a web page has sent it that no rule of CORS allows."""
        path, _, query = request.raw_path.partition("?")
        if not path.startswith("/"):
            raise S3Error("InvalidRequest", "the request path must begin with a slash")
        self._in_host = application.hosts.bucket_in(request.headers.get("Host", ""))
        before = f"/{self._in_host}" if self._in_host else ""
        whole = _decoded(before + path)
        self._bucket, _, self._key = whole[1:].partition("/")
        in_path = "" if self._in_host else f"/{self._bucket}"
        self._url = f"{request.scheme}://{request.host}{in_path}"
        parameters = _parameters_in(query)
        self._head = Head(request.method, path, parameters, request.headers, before)

    async def answer(self) -> web.StreamResponse:
        """Return the response. Raises S3Error, and the errors of the cluster."""
        request = self._request
        if "Origin" in request.headers:
            await self._allow_origin()
        if request.method == "OPTIONS":
            return self._preflight()
        query, headers = dict(self._head.query), _all_headers(self._head)
        operation = find_operation(request.method, self._bucket, self._key, query, headers)
        call = await (self._form_call(headers) if operation is FORM else self._call(headers))
        is_write = request.method not in ("GET", "HEAD")
        is_open = call.gate.caller.secret is None and call.gate.caller.accounts is None
        if is_write and is_open and self._is_from_other_page:
            # Any web page could otherwise send requests to a gateway that its reader runs.
            message = "while accounts are off, web pages can write only where CORS allows it"
            raise S3Error("AccessDenied", message)
        if self._in_host is None:
            await self._need_path_style(call.gate)
        response = await _run(operation, call)
        if request.method in ("PUT", "DELETE") and not self._key:
            action = operation.action or "CreateBucket"
            audit.current().record("change", action=action, name=self._bucket)
        return response

    async def _gate(self, access_key: str) -> Authorizer:
        visit = self._application.callers.visit(access_key)
        origin = audit.current()
        origin.claim = {"access_key": access_key} if access_key else {}
        caller = await self._stack.enter_async_context(visit)
        origin.claim |= {"user": caller.user} if access_key else {}
        return Authorizer(caller, self._stack)

    async def _call(self, headers: CIMultiDictProxy[str]) -> Call:
        head, seal = self._head, None
        signature = find_old_signature(head) or find_signature(head)
        gate = await self._gate(signature.access_key if signature else "")
        secret = gate.caller.secret
        if signature is not None and (signature.is_url or secret is not None):
            signature.check_time(datetime.now(UTC))
        if secret is not None:
            if signature is None:
                raise S3Error("AccessDenied", "the request is not signed")
            seal = signature.check(head, secret)
        _record_login(gate.caller)
        payload = head.headers.get("x-amz-content-sha256", UNSIGNED)
        if signature is not None:
            payload = signature.payload or EMPTY
        body = Body(self._request, headers, payload, seal)
        about = self._bucket, self._key, dict(head.query), headers, body
        return Call(
            self._request, gate, *about, self._application.calendar, self._common, self._url
        )

    async def _form_call(self, headers: CIMultiDictProxy[str]) -> Call:
        for name in ("Authorization", *headers):
            if name in headers and name.lower().startswith(("authorization", "x-amz-")):
                raise S3Error("InvalidRequest", f"a form has fields in place of the header {name}")
        form = await read_form(self._request)
        gate = await self._gate(form.access_key)
        form.check(self._bucket, gate.caller.secret, datetime.now(UTC))
        _record_login(gate.caller)
        headers = form.headers
        check_headers(FORM, headers)
        body = Body(self._request, headers, UNSIGNED, None, form.file)
        about = self._bucket, form.fields["key"], form.answering, headers, body
        return Call(
            self._request, gate, *about, self._application.calendar, self._common, self._url
        )

    async def _allow_origin(self) -> None:
        """Note the headers of CORS. That is before the signature: a page may read errors, too."""
        request = self._request
        bucket, _ = await (await self._gate("")).bucket(self._bucket)
        notes, headers = bucket.attributes if bucket else {}, request.headers
        method = headers.get(cors.ASKED_METHOD, request.method)
        self._common |= cors.allowance(notes, method, headers) | cors.VARY
        self._is_from_other_page = not cors.allowance(notes, request.method, headers)

    def _preflight(self) -> web.StreamResponse:
        if not all(name in self._request.headers for name in ("Origin", cors.ASKED_METHOD)):
            raise S3Error("BadRequest", f"OPTIONS needs the headers Origin and {cors.ASKED_METHOD}")
        if _ALLOWED not in self._common:
            raise S3Error("AccessForbidden", "no CORS rule of the bucket allows this request")
        return empty()

    async def _need_path_style(self, gate: Authorizer) -> None:
        """Raise S3Error if an unknown host name begins with the name of a bucket."""
        readings = readings_of(self._request.headers["Host"])
        found = await asyncio.gather(*(gate.bucket(bucket) for bucket, _ in readings))
        for (bucket, domain), (entry, _) in zip(readings, found, strict=True):
            if entry is not None:
                raise S3Error(
                    "InvalidRequest",
                    f"{bucket!r} in the host name may be the bucket: if so, start the nodes with "
                    f"--s3-domain {domain}, and if not, with --s3-domain {bucket}.{domain}",
                )


def _record_login(caller: Caller) -> None:
    origin = audit.current()
    claim, origin.claim = origin.claim, {}
    if caller.secret is not None:
        origin.record_visit(caller.user, by="access key", access_key=claim["access_key"])


async def _run(operation: Operation, call: Call) -> web.StreamResponse:
    if operation.action:
        call = await call.admitted(*actions_of(operation, call.headers))
    return await operation.answer(call)


def _parameters_in(query: str) -> list[tuple[str, str]]:
    """Return what `parse_qsl` does. Most names and values need no decoding, which is slow."""
    pairs = (each.partition("=") for each in query.split("&") if each)
    return [(_decoded(name), _decoded(value)) for name, _, value in pairs]


def _decoded(text: str) -> str:
    plain = text.replace("%2F", "/")  # each signed URL has these
    return unquote_plus(text, errors="surrogateescape") if "%" in plain or "+" in plain else plain


def _all_headers(head: Head) -> CIMultiDictProxy[str]:
    """Return the headers, with those that are parameters of the URL."""
    headers = CIMultiDict(head.headers)
    # Version 4 signs all of the query, but not all headers. Version 2 prefers the headers.
    query_wins = "X-Amz-Algorithm" in dict(head.query) and find_old_signature(head) is None
    for name, value in head.query:
        if is_header(name) and (query_wins or name not in headers):
            headers[name.lower()] = value
    for name in [each for each in headers if each.lower().startswith(TRACING)]:
        headers.popall(name, None)
    return CIMultiDictProxy(headers)


def _response_of(error: S3Error, request: web.BaseRequest, common: dict[str, str]) -> web.Response:
    """Return the response for an error."""
    content = {
        "Code": error.code,
        "Message": error.message,
        "Resource": request.raw_path.partition("?")[0],
        "RequestId": common[REQUEST_ID],
    }
    headers = {"Content-Type": "application/xml", **common, **error.headers}
    body = b"" if request.method == "HEAD" else write_document("Error", content, namespace="")
    return web.Response(status=error.status, body=body, headers=headers)
