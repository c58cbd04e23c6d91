"""Gives a program's local replica the entries that it lacks. The node keeps nothing for it.

The program may only have permission to read. So it gets the committed effects on the tables, as
`watch` would show them, but no receipts, and nothing of a transaction that is not committed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from quorate.hosting.proposals import Proposals
from quorate.sql.entry import Check, Chunk, Decided, Digest, Prepared, Spooled
from quorate.sql.requests import EntryEffects, LogPosition, LogTail
from quorate.sql.server.applying.replica import Replica
from quorate.sql.server.statements.allowed_functions import ALLOWED
from quorate.sql.server.writing.log import Log

ANSWER_BYTES: Final = 128 * 1024
"""How much of the log one answer covers, unless its first entry is larger."""
ENTRY_BYTES_MAX: Final = 8 * 1024 * 1024
"""After a larger entry, a replica gets a new copy: that does not hold up the client's requests."""
_HIDDEN: Final = frozenset(
    each.__struct_config__.tag for each in (Prepared, Decided, Chunk, Check, Digest)
)
_SPOOLED: Final = Spooled.__struct_config__.tag


class _Entry(msgspec.Struct, array_like=True, gc=False):
    """The start of an `Entry`, with its parts as they are encoded."""

    format: int
    after: int
    time_ms: int
    parts: list[msgspec.Raw]


class _Part(msgspec.Struct, array_like=True, gc=False):
    tag: int


_decode_entry: Final = msgspec.msgpack.Decoder(_Entry).decode
_decode_part: Final = msgspec.msgpack.Decoder(_Part).decode


def read_tail(
    known: LogPosition,
    done: Callable[[LogTail], None],
    *,
    replica: Replica,
    log: Log,
    group: int,
    applied: int,
) -> None:
    """Pass what follows the position `known` to `done`, at most up to the entry `applied`."""
    state, functions = replica.state, ALLOWED.names
    position = LogPosition(state.cluster, group, applied, 0)

    def answer(entries: list[EntryEffects] | None) -> None:
        reached = entries[-1].index if entries else known.index
        size = replica.disk_bytes - replica.log_bytes if entries is None else 0
        done(LogTail(position, entries, reached == applied, size, functions))

    def load(start: int) -> None:
        end = min(log.head_of(start, ANSWER_BYTES), applied)
        log.load(known.index, end, partial(loaded, end))

    def loaded(end: int, found: Proposals | None) -> None:
        entries = _effects_after(known, found)
        if entries != [] or known.index == applied:
            answer(entries)
        elif end < applied:  # these were Raft's own entries
            load(end + 1)
        else:
            answer(None)

    if (known.cluster, known.group) != (state.cluster, group) or known.index > applied:
        answer(None)
    elif (known.index, known.time_ms) == (applied, state.time_ms) and state.index == applied:
        answer([])
    else:
        load(known.index + 1)


def _effects_after(known: LogPosition, found: Proposals | None) -> list[EntryEffects] | None:
    """Return the entries after the first, or None if a replica at `known` needs a new copy."""
    if not found or found[0][0] != known.index:
        return None
    # A cluster that was wiped and started again has the same numbers, but other times.
    if _decode_entry(found[0][1]).time_ms != known.time_ms:
        return None
    entries, last = [], known.index
    for index, data in found[1:]:
        if len(data) > ENTRY_BYTES_MAX:
            return None
        entry = _decode_entry(data)
        # As in `Replica`, an entry has no effect after another one than it names.
        parts = [(_decode_part(each).tag, each) for each in entry.parts if entry.after == last]
        if entry.after > last or any(tag == _SPOOLED for tag, _ in parts):
            return None
        effects = [bytes(each) for tag, each in parts if tag not in _HIDDEN]
        entries.append(EntryEffects(index, entry.time_ms, effects))
        last = index
    return entries
