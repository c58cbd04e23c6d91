"""Checks requests in the client, for engines whose servers don't know a store's rules."""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.engines.resumable_watch import ResumableWatch, Source
from quorate.errors import InvalidRequest
from quorate.kv.commands import Enqueue
from quorate.kv.commits import check_commit, check_key_value, commit_depth
from quorate.kv.refusals import CommandRefusedError, empty_key, error_of
from quorate.store.port import Limits
from quorate.store.types import Commit, Delete, DeleteRange, Get, Put, WatchRequest

ORDER_DIGITS: Final = 16
"""The length of the number at the end of an enqueued key."""


_encode: Final = msgspec.msgpack.Encoder().encode


def retyped[Struct: msgspec.Struct](request: Struct, kind: type[Struct]) -> Struct:
    """Return a request as a node would decode it. Raises InvalidRequest for a wrong type in it."""
    try:
        return msgspec.msgpack.decode(_encode(request), type=kind)
    except (TypeError, OverflowError, ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise InvalidRequest(f"the request can't be encoded: {error}") from error


def check_request[Request: Get | Put | Delete | DeleteRange | Commit | Enqueue](
    request: Request, limits: Limits
) -> Request:
    """Return a request as a node would decode it, if a node would take its shape and its size.

    Raises InvalidRequest or LimitExceeded.
    """
    checked = retyped(request, type(request))
    try:
        if isinstance(checked, Commit):
            if commit_depth(checked) > limits.commit_depth:
                raise InvalidRequest(f"commits can be nested {limits.commit_depth} deep at most")
            check_commit(checked, limits)
        elif isinstance(checked, Put):
            check_key_value(checked.key, checked.value, limits)
        elif isinstance(checked, Enqueue):
            check_key_value(checked.prefix + bytes(ORDER_DIGITS), checked.value, limits)
        elif isinstance(checked, Get | Delete) and not checked.key:
            raise empty_key()
    except CommandRefusedError as refused:
        raise error_of(refused.refusal) from None
    return checked


def open_watch(source: Source, request: WatchRequest) -> ResumableWatch:
    """Open a watch. As in memory, an invalid request makes its iteration raise InvalidRequest."""
    try:
        watch = ResumableWatch(source, retyped(request, WatchRequest))
    except InvalidRequest as error:
        watch = ResumableWatch(source, WatchRequest(b""))
        watch.fail(error)
        return watch
    if not request.key and request.end is None:
        watch.fail(InvalidRequest("the key to watch is empty"))
    else:
        source.open(watch)
    return watch
