"""Calls services over HTTP. They take part in a transaction in any language.

A service gets a POST with one JSON value, and answers with another one. Headers say for which part
of which transaction it is called, and whether to act, to confirm or to undo.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from urllib.parse import unquote, urljoin, urlsplit

from msgspec.structs import replace

from quorate.errors import InvalidRequest, ServiceRefused
from quorate.ledger.action import Action
from quorate.ledger.records import Part
from quorate.ledger.redaction import is_url, shown_url
from quorate.runtime.interpreter.callbacks import finished, refuse_generator
from quorate.transactions.call import ONLY_REQUEST, REQUEST, Call
from quorate.transactions.encoding.json_values import to_json
from quorate.transactions.steps import answers
from quorate.transactions.steps.attempt import sent_header
from quorate.transactions.steps.threads import in_background
from quorate.transactions.steps.tracing import span, trace_headers

if TYPE_CHECKING:  # most transactions call no service
    import aiohttp

Headers: TypeAlias = Mapping[str, str]
SAME_REQUEST: Final = frozenset({HTTPStatus.TEMPORARY_REDIRECT, HTTPStatus.PERMANENT_REDIRECT})
"""The redirects that keep the method and the body. Others turn a POST into a GET."""
OF_PROXIES: Final = frozenset({HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT})
"""A proxy has given up, and the service behind it may still work on the request."""
TIMEOUT_SECONDS: Final = 300.0
REDIRECTS_MAX: Final = 10
DEFAULT_PORTS: Final = {"http": 80, "https": 443}
ENCODED: Final = re.compile(r"(?:[\w.~:/?#\[\]@!$&'()*+,;=-]|%[0-9A-Fa-f]{2})*", re.ASCII)
"""A URL that needs no quoting. It is sent as it is, since it may be signed."""


class Service:
    """The headers, such as a token, for all steps and messages whose URLs are below `url`.

    `headers` may be a function, blocking or async. It is called for each request, so it can renew a
    token. Headers are never stored, so workers must also register the service with
    `client.transactions.add`.
    """

    def __init__(
        self, url: str, *, headers: Headers | Callable[[], Headers | Awaitable[Headers]]
    ) -> None:
        if not is_url(url):
            raise InvalidRequest(f"{shown_url(url)!r} is not the http:// URL of a service")
        refuse_generator(headers, "Service(): headers")
        self.url: str = url.rstrip("/")
        self._headers = headers

    def __repr__(self) -> str:
        return f"Service({shown_url(self.url)!r})"

    def __truediv__(self, path: str) -> str:
        """Return the URL of a path of the service."""
        return f"{self.url}/{path.lstrip('/')}"

    def covers(self, url: str) -> bool:
        """Return whether a URL belongs to this service."""
        path = urlsplit(urljoin(url, unquote(urlsplit(url).path))).path  # without `..`
        below = f"{path}/".startswith(f"{urlsplit(self.url).path}/")
        return below and _origin(url) == _origin(self.url)

    async def headers(self) -> Headers:
        """Return the headers for a request."""
        if not callable(self._headers):
            return self._headers
        is_async = inspect.iscoroutinefunction(self._headers)
        found = (
            self._headers() if is_async else await asyncio.wrap_future(in_background(self._headers))
        )
        return await finished(found, "Service(): headers")


class Services:
    """The HTTP connections of one client's transactions."""

    def __init__(self) -> None:
        self._session: aiohttp.ClientSession | None = None
        self._services: dict[str, Service] = {}

    def add(self, service: Service) -> None:
        """Send a service's headers from now on."""
        self._services[service.url] = service

    def covers(self, url: str) -> bool:
        """Return whether requests to a URL get the headers of a service."""
        return any(each.covers(url) for each in self._services.values())

    def marked(self, part: Part) -> Part:
        """Return a part that says which of its targets get headers, so that workers know it."""
        places = [at for at, each in enumerate(part.targets) if is_url(each) and self.covers(each)]
        return replace(part, with_headers=tuple(places)) if places else part

    async def post(
        self, url: str, arguments: Sequence[object], call: Call, tries: Action, *, has_timeout: bool
    ) -> Any:
        """Send the argument to a service, and return what it answers.

        It waits five minutes at most, unless the caller `has_timeout` of its own. Raises
        InvalidRequest, ServiceRefused, and ServiceFailed if it may have acted.
        """
        import aiohttp  # most transactions call no service
        from yarl import URL

        shown, body = shown_url(url), body_for(url, arguments)
        self._session = self._session or aiohttp.ClientSession(
            # The caller limits the number of requests, and their time: none waits in a queue here.
            connector=aiohttp.TCPConnector(limit=0),
            # The next request may be another customer's, or come from another process.
            cookie_jar=aiohttp.DummyCookieJar(),
        )
        limit = aiohttp.ClientTimeout(total=None if has_timeout else TIMEOUT_SECONDS)
        with span(call, shown):
            for _ in range(REDIRECTS_MAX):
                headers = await self._headers(url, call)
                may_overlap, tries.may_run_elsewhere = tries.may_run_elsewhere, True
                try:
                    address = URL(url, encoded=bool(ENCODED.fullmatch(url)))
                    async with self._session.post(
                        address, data=body, headers=headers, allow_redirects=False, timeout=limit
                    ) as response:
                        tries.may_run_elsewhere = may_overlap or response.status in OF_PROXIES
                        if response.status not in SAME_REQUEST:
                            return await answers.result_in(
                                response, url, call.operation, may_overlap=may_overlap
                            )
                        url = answers.redirected(url, response.headers.get("Location", ""))
                except (aiohttp.ClientError, TimeoutError, ValueError) as error:
                    if isinstance(error, aiohttp.ClientConnectorError):  # nothing was sent
                        tries.may_run_elsewhere = may_overlap
                    # Not the error itself: its representation has the request's headers.
                    cause = f"{type(error).__name__}: {_without_urls(str(error), url)}"
                    is_malformed = isinstance(error, ValueError) and not isinstance(error, OSError)
                    why = f"{shown} gave no valid answer: {cause}"
                    raise answers.failure(why, None if is_malformed else 0.0) from None
                await asyncio.sleep(answers.asked_pause(response))
        raise ServiceRefused(f"{shown} redirects more than {REDIRECTS_MAX} times")

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()

    async def _headers(self, url: str, call: Call) -> dict[str, str]:
        covering = [each for each in self._services.values() if each.covers(url)]
        own = await max(covering, key=lambda each: len(each.url)).headers() if covering else {}
        return {
            "Content-Type": "application/json",
            **own,
            **call.headers,
            REQUEST: ONLY_REQUEST,
            **sent_header(),
            **trace_headers(),
        }


def body_for(url: str, arguments: Sequence[object]) -> bytes:
    """Return the JSON that a service gets. Raises InvalidRequest if there is none."""
    if len(arguments) > 1:
        raise InvalidRequest(
            f"{shown_url(url)} takes one argument, sent as JSON, not {len(arguments)}"
        )
    return to_json(arguments[0] if arguments else None, f"what {shown_url(url)} gets").encode()


def as_sent(targets: Sequence[object], arguments: Sequence[object]) -> Sequence[object]:
    """Return the arguments to store for some targets: plain JSON if all are URLs.

    Raises InvalidRequest if one is a URL, and they can't be sent to it.
    """
    urls = [each for each in targets if isinstance(each, str) and is_url(each)]
    if not urls:
        return arguments
    body = body_for(urls[0], arguments)
    return [json.loads(body)] if arguments and len(urls) == len(targets) else arguments


def _origin(url: str) -> tuple[str, str | None, int | None]:
    parts = urlsplit(url)
    return parts.scheme, parts.hostname, parts.port or DEFAULT_PORTS.get(parts.scheme)


def _without_urls(text: str, url: str) -> str:
    words = text.replace(url, shown_url(url)).split(" ")
    return " ".join(shown_url(word) if "://" in word else word for word in words)
