"""Estimates how many keys a command or a log entry deletes, before it runs.

An estimate only decides whether the work is done in steps, and never what its result is.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from quorate.kv.commands import Envelope, ExpireLeases, RevokeLease, decode_commands
from quorate.kv.state import State
from quorate.store.types import Commit, DeleteRange

_RANGE, _REVOKE, _EXPIRE = (
    msgspec.msgpack.encode(each)[:2]
    for each in (DeleteRange(b"", b""), RevokeLease(0), ExpireLeases(()))
)
"""How these commands begin."""


def may_delete_many(data: bytes) -> bool:
    """Return False for most bytes without such a command, so that they are not decoded twice."""
    return _RANGE in data or _REVOKE in data or _EXPIRE in data


def deleted_by(commands: Iterable[object], state: State) -> int:
    """Return how many keys the ranges and leases of some commands have, in all branches."""
    count, pending = 0, list(commands)
    while pending:
        command = pending.pop()
        if isinstance(command, DeleteRange):
            count += state.history.count(command.start, command.end)
        elif isinstance(command, RevokeLease):
            count += len(state.leases.attached(command.id))
        elif isinstance(command, ExpireLeases):
            count += sum(len(state.leases.attached(lease)) for lease, _ in command.leases)
        elif isinstance(command, Commit):
            pending += (*command.then, *command.otherwise)
    return count


def deleted_by_entry(envelopes: Iterable[Envelope], state: State) -> int:
    """Return what `deleted_by` does for the commands of an entry."""
    count = 0
    for envelope in envelopes:
        if may_delete_many(envelope.body):
            try:
                count += deleted_by(decode_commands(envelope.body), state)
            except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
                continue  # the machine refuses it
    return count
