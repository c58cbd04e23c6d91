"""Reads what a service has answered: exactly, or not at all.

Only a status from 200 to 299 is success. With most from 400 to 499 it refuses; after others it may
have acted.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from datetime import UTC
from decimal import Decimal
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urljoin, urlsplit

from quorate.errors import ServiceFailed, ServiceRefused
from quorate.ledger.redaction import shown_url
from quorate.transactions.call import Operation

if TYPE_CHECKING:  # most transactions call no service
    from aiohttp import ClientResponse

TRY_LATER: Final = frozenset(
    {HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_EARLY, HTTPStatus.TOO_MANY_REQUESTS}
)
BYTES_MAX: Final = 16 * 1024 * 1024
"""Of an unpacked body. One that never ends would take all memory of a worker."""
RETRY_AFTER_MAX_SECONDS: Final = 300.0
SHOWN: Final = 200


def failure(message: str, retry_after: float | None) -> ServiceFailed:
    """Return an error that says when another try may help; None if it would fail the same way."""
    error = ServiceFailed(message)
    error.retry_after = retry_after
    return error


async def result_in(
    response: ClientResponse, url: str, operation: Operation, *, may_overlap: bool
) -> Any:
    """Return an action's result, and None for other calls. Raises ServiceRefused, ServiceFailed.

    If the request `may_overlap` with an earlier try, 409 is no refusal: that is what a service
    answers while it works on a request with the same `Idempotency-Key`.
    """
    shown, status = shown_url(url), response.status
    is_success = HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES
    if is_success and operation is Operation.ACT:
        try:
            return _decoded(await _body(response, BYTES_MAX), response)
        except (ValueError, LookupError, ArithmeticError, RecursionError) as error:
            raise failure(f"{shown} gave no valid answer: {error}", None) from None
    text = (await _body(response, SHOWN))[:SHOWN].decode(errors="replace")
    if is_success:
        return None
    if status < HTTPStatus.BAD_REQUEST:
        moved = shown_url(response.headers.get("Location", ""))
        why = f"{shown} answered {status}, a redirect to {moved!r} that would drop the POST"
        raise ServiceRefused(why) if status == HTTPStatus.MOVED_PERMANENTLY else failure(why, None)
    why = f"{shown} answered {status}: {text}"
    is_busy = status in TRY_LATER or (may_overlap and status == HTTPStatus.CONFLICT)
    if status < HTTPStatus.INTERNAL_SERVER_ERROR and not is_busy:
        raise ServiceRefused(why)
    raise failure(why, asked_pause(response))


def redirected(url: str, location: str) -> str:
    """Return where a POST is sent next. Raises ServiceFailed if it must not go there."""
    target = urljoin(url, location)
    if not location or urlsplit(target).scheme not in {"https", urlsplit(url).scheme}:
        why = f"{shown_url(url)} answered with a redirect to {shown_url(location)!r}"
        raise failure(f"{why}, which is not a service address, or drops TLS", None)
    return target


def asked_pause(response: ClientResponse) -> float:
    """Return the seconds of `Retry-After`, up to a limit. 0 if there is no valid one."""
    asked, seconds = response.headers.get("Retry-After", "").strip(), 0.0
    if asked.isascii() and asked.isdigit():
        seconds = float(asked)
    elif (then := _time(asked)) is not None:
        # By the service's own clock, which may differ from ours.
        seconds = then - (_time(response.headers.get("Date", "")) or time.time())
    return min(max(seconds, 0.0), RETRY_AFTER_MAX_SECONDS)


def _time(text: str) -> float | None:
    with suppress(ValueError, OverflowError):
        found = parsedate_to_datetime(text)
        return found.replace(tzinfo=found.tzinfo or UTC).timestamp()
    return None


async def _body(response: ClientResponse, limit: int) -> bytearray:
    """Return the body, or a beginning of it that has more than `limit` bytes."""
    body = bytearray()
    while len(body) <= limit and (chunk := await response.content.readany()):
        body += chunk
    return body


def _decoded(body: bytearray, response: ClientResponse) -> Any:
    if len(body) > BYTES_MAX:
        raise ValueError(f"it has more than {BYTES_MAX:,} bytes")
    kind = response.content_type if response.headers.get("Content-Type") else "application/json"
    if kind == "text/plain" and response.status != HTTPStatus.NO_CONTENT:
        return body.decode(response.charset or "utf-8")
    if not body:
        return None
    text = body.decode(response.charset or "utf-8").removeprefix("\ufeff")
    # Flask and PHP call all that a program prints HTML. A bare `1.10` could be text there.
    if not kind.endswith(("/json", "+json")) and not text.lstrip().startswith(("{", "[")):
        raise ValueError(f"it is {kind}, and a result is application/json or text/plain")
    return json.loads(text, parse_float=_number, parse_constant=_refuse, object_pairs_hook=_object)


def _number(text: str) -> float | Decimal:
    """Return a float, or a Decimal if the number has more digits than a float can have."""
    near, exact = float(text), Decimal(text)
    return near if exact in {Decimal(repr(near)), Decimal(f"{near:.17g}")} else exact


def _refuse(constant: str) -> None:
    raise ValueError(f"{constant} is not valid JSON")


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("an object has a duplicate key")
    return found
