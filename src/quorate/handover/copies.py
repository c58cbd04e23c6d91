"""Turns a store into a copy, which has only borrowed what its keys refer to."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.errors import InvalidRequest
from quorate.ledger.inherited import NO_STORE_ID, marked_as_inherited, summary_key
from quorate.recipes.changes import read_range
from quorate.runtime.ports import Randomness
from quorate.store.ownership import (
    NO_RECORD,
    Ownership,
    note_server,
    read_ownership,
    recording,
    server_of,
    write_ownership,
)
from quorate.store.port import Store
from quorate.store.transaction_keys import OPEN, STORE
from quorate.store.types import (
    Compare,
    Content,
    Delete,
    KeyValue,
    Operation,
    Put,
    Range,
    prefix_end,
)

ID_BITS: Final = 48
"""Nodes check that the id in the names of branches has this size."""
PLACES: Final = (b"quorate.objects/binding", b"quorate.maps/home")
"""The records of an object store for files, and of a database for maps. Each has an `id`."""
CHANGED: Final = "the store's ownership has changed meanwhile: try again"
OVERTAKEN: Final = "this run was stopped because another one took over"
AT_ONCE: Final = 100
"""How many writes go into one commit. etcd allows 128."""


class OvertakenError(InvalidRequest):
    """Another run of a restore or a migration has taken over."""


class _Place(msgspec.Struct):
    id: str
    url: str = ""


def new_id(randomness: Randomness) -> str:
    """Return an id for a new copy."""
    return f"{randomness.bits(ID_BITS):012x}"


def place_in(found: KeyValue | None) -> tuple[str, str] | None:
    """Return the id and the URL in one of the keys of `PLACES`, if it names another system."""
    with suppress(msgspec.MsgspecError):
        if found is not None and (place := msgspec.json.decode(found.value, type=_Place)).url:
            return place.id, place.url
    return None


def changes_for_copy(
    keys: Mapping[bytes, KeyValue],
    parent: Ownership,
    identifier: str,
    originals: Sequence[str],
    *,
    is_recorded: bool,
    server: str = "",
) -> list[Put | Delete]:
    """Return the writes that turn a store with these keys into a copy. The record is the last.

    It needs only the keys of `PLACES`, the store's id, and the open transactions with their
    summaries.
    """
    store_id = keys[STORE].value.decode(errors="replace") if STORE in keys else NO_STORE_ID
    summaries = [summary_key(key) for key in keys if key.startswith(OPEN)]
    changes: list[Put | Delete] = [
        marked_as_inherited(key, keys.get(key), store_id) for key in summaries
    ]
    ids = [place[0] for key in PLACES if (place := place_in(keys.get(key)))]
    ids += [store_id] if summaries or STORE in keys else []
    changes += [Put(STORE, identifier.encode())] if STORE in keys else []
    record = replace(parent.copied(identifier, originals, ids), server=server)
    return [*changes, recording(record if is_recorded or ids else NO_RECORD)]


async def commit_fenced(store: Store, fence: Sequence[Compare], then: Sequence[Operation]) -> int:
    """Return the revision of a commit. Raises OvertakenError if the `fence` does not hold.

    So a run that was frozen overwrites nothing after a second one has filled the store.
    """
    result = await store.commit(when=fence, then=then)
    if not result.succeeded:
        raise OvertakenError(OVERTAKEN)
    return result.revision


async def begin_copy(store: Store, randomness: Randomness, fence: Sequence[Compare] = ()) -> str:
    """Record that a store is being filled, so that it owns nothing. Return its id.

    A second run keeps the id, for which the first one may have sealed the original.
    """
    record, _ = await read_ownership(store)
    if not record.is_unfinished:
        record = Ownership(id=record.id or new_id(randomness), is_unfinished=True)
        await commit_fenced(store, fence, [recording(record)])
    return record.id


async def finish_copy(  # noqa: PLR0913  the last four are keywords
    store: Store,
    parent: Ownership,
    originals: Sequence[str],
    *,
    own: Collection[bytes] = (),
    last: Sequence[Put | Delete] = (),
    is_recorded: bool = True,
    fence: Sequence[Compare] = (),
) -> None:
    """Turn a store that `begin_copy` has marked, and that is full now, into a copy of `parent`.

    `own` are those of `PLACES` that are not the original's. `last` is written in the last commit.
    Unless it `is_recorded` anyway, a store that shares nothing with its original gets no record.
    """
    identifier = (await read_ownership(store))[0].id
    query = Range(OPEN, prefix_end(OPEN), content=Content.KEYS)
    keys = {each.key: each for each in (await read_range(store, query))[0]}
    wanted = [*map(summary_key, keys), STORE, *(key for key in PLACES if key not in own)]
    for start in range(0, len(wanted), AT_ONCE):
        found = await asyncio.gather(*map(store.get, wanted[start : start + AT_ONCE]))
        keys.update((each.key, each) for each in found if each is not None)
    changes = changes_for_copy(
        keys, parent, identifier, originals, is_recorded=is_recorded, server=await server_of(store)
    )
    # The old id must stay until the end, since an interrupted run needs it again.
    rest, end = changes[:-2], changes[-2:]
    for start in range(0, len(rest), AT_ONCE):
        await commit_fenced(store, fence, rest[start : start + AT_ONCE])
    await commit_fenced(store, fence, [*end, *last])
    if own:
        await note_server(store)  # it may have got no record


async def disown(store: Store, identifier: str, originals: Sequence[str] = ()) -> None:
    """Turn a store that was in use into a copy with a new id, and lift its seal.

    Without `originals`, it is a copy of an unknown store. Its programs must be stopped. If this is
    interrupted, call it again.
    """
    record, revision = await read_ownership(store)
    if is_being_filled(record):
        raise InvalidRequest(record.as_copy)
    if not record.is_unfinished:
        record = record.copied(identifier, originals, ())
        record = replace(record, has_unknown_original=not originals, is_unfinished=True)
        if not await write_ownership(store, record, revision):
            raise InvalidRequest(CHANGED)
    parent = Ownership(borrowed=record.borrowed, has_unknown_original=record.has_unknown_original)
    await finish_copy(store, parent, record.originals)


def is_being_filled(record: Ownership) -> bool:
    """Return whether a store is unfinished because a restore or a migration has not ended."""
    return record.is_unfinished and not record.borrowed


async def as_parent(store: Store) -> Ownership:
    """Return a store's record, as a copy of that store is to inherit it."""
    record, _ = await read_ownership(store)
    return replace(record, has_unknown_original=True) if await is_dump(store, record) else record


async def is_dump(store: Store, record: Ownership) -> bool:
    """Return whether a store's record was written on another server."""
    return bool(record.server) and await server_of(store) not in ("", record.server)
