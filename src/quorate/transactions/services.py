"""Calls services over HTTP. They take part in a transaction in any language.

A service gets a POST with one JSON value, and answers with another one. Headers say for which part
of which transaction it is called, and whether to act, to confirm or to undo. With a status from 400
to 499 it refuses; after others, and without an answer, it may have acted.
"""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from quorate.errors import InvalidRequest, ServiceFailed, ServiceRefused
from quorate.store.credentials import without_password
from quorate.transactions.call import Call
from quorate.transactions.tracing import span, trace_headers

if TYPE_CHECKING:  # most transactions call no service
    import aiohttp

TRY_LATER: Final = frozenset(
    {HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_EARLY, HTTPStatus.TOO_MANY_REQUESTS}
)
SHOWN: Final = 200


class Services:
    """The HTTP connections of one client's transactions."""

    def __init__(self) -> None:
        self._session: aiohttp.ClientSession | None = None

    async def post(self, url: str, arguments: Sequence[object], call: Call) -> Any:
        """Send the argument to a service, and return what it answers.

        Raises ServiceRefused, and ServiceFailed if it may have acted.
        """
        http = import_module("aiohttp")  # most transactions call no service
        shown = without_password(url)
        if len(arguments) > 1:
            raise InvalidRequest(f"{shown} gets one argument as JSON, not {len(arguments)}")
        self._session = self._session or http.ClientSession()
        value = arguments[0] if arguments else None
        with span(call, shown):
            headers = {**call.headers, **trace_headers()}
            try:
                async with self._session.post(url, json=value, headers=headers) as response:
                    return await _result(shown, response)
            except (http.ClientError, ValueError) as error:
                cause = repr(error).replace(url, shown)
                raise ServiceFailed(f"{shown} gave no valid answer: {cause}") from error

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()


async def _result(url: str, response: aiohttp.ClientResponse) -> Any:
    """Return what a service has answered. Raises ServiceRefused and ServiceFailed."""
    body = await response.read()
    if response.ok:
        return await response.json(content_type=None) if body else None
    refused = response.status < 500 and response.status not in TRY_LATER
    error = ServiceRefused if refused else ServiceFailed
    raise error(f"{url} answered {response.status}: {body[:SHOWN].decode(errors='replace')}")


def is_url(target: str) -> bool:
    """Return whether a target is a service, and not the path of a function."""
    return target.startswith(("http://", "https://"))
