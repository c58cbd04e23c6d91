"""Makes a store a copy, seals a store, and lets a copy take over from its original.

`quorate.store.ownership` has the record and the invariants.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from quorate.engines.seal_check import VALID_SECONDS
from quorate.errors import (
    ConfigurationError,
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    StorageError,
    Unauthenticated,
    Unavailable,
)
from quorate.ledger.inherited import NO_STORE_ID, marked_as_inherited, summary_key
from quorate.recipes.changes import read_range
from quorate.runtime.ports import Randomness
from quorate.store.optional import read_page
from quorate.store.ownership import (
    NO_RECORD,
    TAKE,
    Ownership,
    read_ownership,
    recording,
    server_of,
    write_ownership,
)
from quorate.store.port import Store
from quorate.store.transaction_keys import OPEN, STORE, WAKE
from quorate.store.types import Content, Delete, KeyValue, Put, Range, prefix_end

ID_BITS: Final = 48
"""Nodes check that the id in the names of branches has this size."""
FIRST_ID: Final = "first"
"""Stands for the empty id of a store that did not begin as a copy."""
PLACES: Final = (b"quorate.objects/binding", b"quorate.maps/home")
"""The records of an object store for files, and of a database for maps. Each has an `id`."""
AT_ONCE: Final = 100
"""How many writes go into one commit. etcd allows 128."""

OpenOther: TypeAlias = Callable[[str], AbstractAsyncContextManager[Store]]
"""Connects to the store at a URL, briefly. Raises ConfigurationError if there is none."""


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
    has_backups: bool,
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
    is_needed = has_backups or bool(ids)
    return [
        *changes,
        recording(parent.copied(identifier, originals, ids) if is_needed else NO_RECORD),
    ]


async def begin_copy(store: Store, randomness: Randomness) -> str:
    """Record that a store is being filled, so that it owns nothing. Return its new id."""
    while True:
        record, revision = await read_ownership(store)
        if record.is_unfinished:
            return record.id
        await write_ownership(store, Ownership(id=new_id(randomness), is_unfinished=True), revision)


async def finish_copy(
    store: Store,
    parent: Ownership,
    originals: Sequence[str],
    *,
    own: Collection[bytes] = (),
    last: Sequence[Put | Delete] = (),
    has_backups: bool = True,
) -> None:
    """Turn a store that `begin_copy` has marked, and that is full now, into a copy of `parent`.

    `own` are those of `PLACES` that are not the original's. `last` is written in the last commit.
    A store that neither `has_backups` of its original nor shares anything else needs no record.
    """
    identifier = (await read_ownership(store))[0].id
    query = Range(OPEN, prefix_end(OPEN), content=Content.KEYS)
    keys = {each.key: each for each in (await read_range(store, query))[0]}
    wanted = [*map(summary_key, keys), STORE, *(key for key in PLACES if key not in own)]
    for start in range(0, len(wanted), AT_ONCE):
        found = await asyncio.gather(*map(store.get, wanted[start : start + AT_ONCE]))
        keys.update((each.key, each) for each in found if each is not None)
    changes = changes_for_copy(keys, parent, identifier, originals, has_backups=has_backups)
    # The old id must stay until the end, since an interrupted run needs it again.
    rest, end = changes[:-2], changes[-2:]
    for start in range(0, len(rest), AT_ONCE):
        await store.commit(then=rest[start : start + AT_ONCE])
    await store.commit(then=[*end, *last])


async def disown(store: Store, randomness: Randomness) -> None:
    """Turn a store that another tool has duplicated into a copy. Its programs must be stopped."""
    record, revision = await read_ownership(store)
    if refusal := record.refusal(writes=True):
        raise refusal
    if record.is_unfinished:
        raise InvalidRequest(record.as_copy)
    # If this is interrupted, it is a copy of all but what a second run adds.
    await write_ownership(store, record.copied(new_id(randomness), (), ()), revision)
    await finish_copy(store, record, ())


async def stop_writes(store: Store, successor: str, successor_id: str) -> None:
    """Seal a store against writes, and return when no program can add one. Raises StoreSealed."""
    # Twice: a write that a leader had accepted before the first is applied before the second.
    for _ in range(2):
        await _change_seal(store, successor, successor_id, is_left=False)
    if store.capabilities.engine not in ("quorate", "file"):
        await asyncio.sleep(VALID_SECONDS)


async def allow_writes(store: Store, successor_id: str) -> None:
    """Undo `stop_writes`, after a handover that has failed."""
    record, revision = await read_ownership(store)
    if record.successor_id == successor_id and not record.is_left:
        await write_ownership(store, _unsealed(record), revision)


async def seal(store: Store, successor: str, successor_id: str) -> None:
    """Seal a store for good. Raises StoreSealed if it was handed over to another one."""
    record, _ = await read_ownership(store)
    if record.successor_id != successor_id:
        await stop_writes(store, successor, successor_id)
    await _change_seal(store, successor, successor_id, is_left=True)


async def _change_seal(store: Store, successor: str, successor_id: str, *, is_left: bool) -> None:
    while True:
        record, revision = await read_ownership(store)
        if record.successor_id != successor_id and (refusal := record.refusal(writes=True)):
            raise refusal
        is_left |= record.is_left
        sealed = replace(record, successor=successor, successor_id=successor_id, is_left=is_left)
        if await write_ownership(store, sealed, revision):
            return


def _unsealed(record: Ownership) -> Ownership:
    return replace(record, successor="", successor_id="", is_left=False)


async def take(store: Store, randomness: Randomness) -> None:
    """Make a store the owner of all that its keys refer to, or lift its seal.

    This checks no other store: see `take_from`. Raises InvalidRequest if it is unfinished.
    """
    record, revision = await _as_recorded(store, randomness)
    wake: list[Put] = []
    if record.successor:
        taken = _unsealed(record)
    else:
        taken = record.taken()
        wake = [Put(WAKE, b"")] if await _has_key(store, OPEN) else []  # for the workers
    if taken != record and not await write_ownership(store, taken, revision, *wake):
        raise InvalidRequest("the store's ownership has changed meanwhile: try again")


async def take_from(
    store: Store,
    url: str,
    open_other: OpenOther,
    randomness: Randomness,
    *,
    original: Store | None = None,
    may_seal: Callable[[Store], Awaitable[bool]] | None = None,
) -> list[str]:
    """Do what `take` does for the store at `url`, once no other store is in use in its place.

    It seals the `original`, and those of the recorded originals for which `may_seal` is true.
    Returns a sentence about each of them. Raises InvalidRequest if one of them stays in use.
    """
    record, _ = await _as_recorded(store, randomness)
    own_id, notes = record.id or FIRST_ID, []
    rivals = [record.successor] if record.is_left else [*record.originals]
    if original is not None and (record.is_copy or record.is_left):
        if (await read_ownership(original))[0].id == record.id:
            raise InvalidRequest("a store can't take over from itself: name the other store")
        await seal(original, url, own_id)
    for other in rivals:
        try:
            async with open_other(other) as rival:
                found, _ = await read_ownership(rival)
                if found.is_left and found.successor_id != own_id:
                    rivals += [] if found.successor in rivals else [found.successor]
                # With the same id it is this store, which has got the old one's addresses.
                elif found.id != record.id and await _has_key_or_seal(rival, found):
                    if found.successor_id != own_id and not (may_seal and await may_seal(rival)):
                        raise _still_in_use(other)
                    await seal(rival, url, own_id)
                    notes.append(f"{other} is sealed, and sends its programs here")
        except (Unauthenticated, PermissionDenied):
            if original is None:  # else it is probably that one, without its login
                raise _still_in_use(other) from None
        except (Unavailable, OutcomeUnknown, StorageError, ConfigurationError):
            notes.append(f"{other} does not answer, and is not sealed: never use it again")
    await take(store, randomness)
    return notes


async def _has_key_or_seal(store: Store, record: Ownership) -> bool:
    return record != NO_RECORD or await _has_key(store, b"")


def _still_in_use(url: str) -> InvalidRequest:
    return InvalidRequest(
        f"{url} still answers, and two owners would destroy each other's data. To seal that store, "
        f"so that all its programs stop, run `{TAKE} --from URL` with its URL and login. If its "
        "address has an unrelated store by now, pass --force instead"
    )


async def is_dump(store: Store, record: Ownership) -> bool:
    """Return whether a store's record was written on another server."""
    return bool(record.server) and await server_of(store) not in ("", record.server)


async def _as_recorded(store: Store, randomness: Randomness) -> tuple[Ownership, int]:
    """Return the record and its revision. A dump becomes a copy first, to get an id of its own."""
    record, revision = await read_ownership(store)
    if record.is_unfinished:
        raise InvalidRequest(f"{record.as_copy}: run that command again first")
    if record.successor or not await is_dump(store, record):
        return record, revision
    await disown(store, randomness)
    return await read_ownership(store)


async def _has_key(store: Store, prefix: bytes) -> bool:
    query = Range(prefix, prefix_end(prefix) if prefix else b"", limit=1, content=Content.KEYS)
    return bool((await read_page(store, query)).items)
