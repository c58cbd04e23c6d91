"""Checks what a user may do with a topic."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from quorate.kv.accounts import Rights
from quorate.kv.refusals import permission_denied
from quorate.streams.commands import Load, Trim
from quorate.streams.requests import (
    NO_TIME,
    AlterTopic,
    CreateTopic,
    DeleteTopic,
    Fetch,
    Inspect,
    StreamRequest,
    Write,
)

TOPICS: Final = b"topics/"
"""Permissions on the keys `topics/NAME/` of the store are permissions on the topic NAME."""


def check_request(request: StreamRequest, rights: Rights) -> None:
    """Raise `CommandRefusedError` if the user may not send this request.

    Sending needs only the right to write. What deletes messages needs both rights.
    """
    if isinstance(request, Write):
        for command in request.commands:
            reads = isinstance(command, Trim | Load)
            _check(command.partition.topic, rights, reads=reads, writes=True)
    elif isinstance(request, Fetch):
        for read in request.reads:
            _check(read.partition.topic, rights, reads=True)
    elif isinstance(request, Inspect):
        for partition, time in request.partitions:
            reads = time != NO_TIME or not may_use(partition.topic, rights)
            _check(partition.topic, rights, reads=reads)
    elif isinstance(request, CreateTopic | AlterTopic | DeleteTopic):
        _check(request.name, rights, reads=not isinstance(request, CreateTopic), writes=True)


def check_recovery(topics: Iterable[str], rights: Rights) -> None:
    """Raise `CommandRefusedError` unless the user may delete messages of all topics of a shard."""
    for keys in map(_keys_of, topics):
        if not (rights.readable.covers(*keys) and rights.writable.covers(*keys)):
            raise permission_denied(
                "recovery requires read and write permission on all topics of the shard: use the "
                "root role"
            )


def may_use(name: str, rights: Rights | None) -> bool:
    """Return whether a user may read or write a topic. None stands for all rights."""
    if rights is None or rights.root:
        return True
    return rights.readable.covers(*_keys_of(name)) or rights.writable.covers(*_keys_of(name))


def _check(name: str, rights: Rights, *, reads: bool, writes: bool = False) -> None:
    keys = _keys_of(name)
    lacks_write = writes and not rights.writable.covers(*keys)
    if lacks_write or (reads and not rights.readable.covers(*keys)):
        raise permission_denied(
            f"this user has no permission to {'write to' if lacks_write else 'read'} the topic "
            f"{name!r}: grant the keys under {keys[0].decode()!r}"
        )


def _keys_of(name: str) -> tuple[bytes, bytes]:
    start = TOPICS + name.encode()
    return start + b"/", start + b"0"
