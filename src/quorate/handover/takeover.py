"""Lets a store take the place of its original, or take its place back from its successor.

Nothing is changed before all stores that could be in use were looked at. Each step can be repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass
from typing import TypeAlias

from msgspec.structs import replace

from quorate.errors import (
    ConfigurationError,
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    StorageError,
    Unauthenticated,
    Unavailable,
)
from quorate.handover.copies import (
    AT_ONCE,
    CHANGED,
    as_parent,
    disown,
    is_being_filled,
    is_dump,
    new_id,
)
from quorate.handover.revisions import reach
from quorate.handover.sealing import Successor, allow_writes, seal, stop_writes
from quorate.ledger.inherited import parking, progress_of, summary_key
from quorate.ledger.records import decode_part, parts_prefix
from quorate.recipes.changes import read_range
from quorate.runtime.ports import Randomness
from quorate.store.compare import mod_revision
from quorate.store.optional import read_page
from quorate.store.ownership import (
    NO_RECORD,
    TAKE,
    TAKE_FROM_UNKNOWN,
    Ownership,
    read_ownership,
    server_of,
    write_ownership,
)
from quorate.store.port import Store
from quorate.store.transaction_keys import OPEN, WAKE
from quorate.store.types import Content, KeyValue, Put, Range, prefix_end, prefix_range

OpenOther: TypeAlias = Callable[[str], AbstractAsyncContextManager[Store]]
"""Connects to the store at a URL, briefly. Raises ConfigurationError if there is none."""
MaySeal: TypeAlias = Callable[[str, Store, Ownership], Awaitable[bool]]


async def become_owner(store: Store) -> None:
    """Let a copy own all that it has borrowed. Its original must be sealed, or gone."""
    record, revision = await read_ownership(store)
    wake = [Put(WAKE, b"")] if await _has_key(store, OPEN) else []  # for the workers
    if record.is_copy and not await write_ownership(store, record.taken(), revision, *wake):
        raise InvalidRequest(CHANGED)


@dataclass(frozen=True)
class Takeover:
    """Makes the store at `url` the owner. Of the stores in its way, it seals what `may_seal`."""

    store: Store
    url: str
    randomness: Randomness
    open_other: OpenOther
    may_seal: MaySeal

    async def run(self, named: Sequence[str] = (), *, force: bool = False) -> list[str]:
        """Take over, and return sentences about what happened to the other stores.

        The `named` stores must answer, and are sealed too. With `force`, those that the record
        names are not looked at. Raises InvalidRequest if one would stay in use.
        """
        await allow_writes(self.store)
        record, _ = await read_ownership(self.store)
        if is_being_filled(record):
            raise InvalidRequest(f"{record.as_copy}: run that command again first")
        recorded = [*filter(None, [record.successor]), *record.originals]
        # Its own transactions and branches become those of an original, which may be in use.
        begins_anew = record.is_left or record.is_unfinished or await is_dump(self.store, record)
        if named and not record.id and not begins_anew:
            record = await self._give_id()
        keeps_id = record.is_unfinished or not begins_anew
        own = Successor(self.url, record.id if keeps_id else new_id(self.randomness))
        notes: list[str] = []
        async with AsyncExitStack() as stack:
            urls = [*dict.fromkeys((*named, *([] if force else recorded)))]
            rivals = await self._find_rivals(stack, urls, named, own, notes)
            if not force:
                await self._need_known_original(rivals.values())
            for rival in rivals.values():
                await stop_writes(rival, own)
            if begins_anew:
                await disown(self.store, own.id, recorded)
            for url, rival in rivals.items():
                notes += await self._catch_up_with(url, rival)
                await seal(rival, own)
                notes.append(f"{url} is sealed, and sends its programs here")
        await become_owner(self.store)
        return notes

    async def _need_known_original(self, rivals: Iterable[Store]) -> None:
        """Refuse if the store stems from a dump, unless a rival is what that was taken from."""
        if not (await as_parent(self.store)).has_unknown_original:
            return
        for rival in rivals:
            if not (await as_parent(rival)).has_unknown_original:
                return
        raise InvalidRequest(
            "this store stems from a dump or a disk snapshot, whose original may still be in use. "
            f"Two owners would destroy each other's data. Run {TAKE_FROM_UNKNOWN}"
        )

    async def _give_id(self) -> Ownership:
        """Let a store that never had an id be told from the others."""
        record, revision = await read_ownership(self.store)
        record = replace(record, id=new_id(self.randomness), owned=(*record.owned, record.id))
        if not await write_ownership(self.store, record, revision):
            raise InvalidRequest(CHANGED)
        return record

    async def _find_rivals(
        self,
        stack: AsyncExitStack,
        urls: list[str],
        named: Sequence[str],
        own: Successor,
        notes: list[str],
    ) -> dict[str, Store]:
        """Return the stores to seal. Those that were handed over lead to their successors."""
        rivals: dict[str, Store] = {}
        for url in urls:
            try:
                rival = await stack.enter_async_context(self.open_other(url))
                found, _ = await read_ownership(rival)
                if await self._is_itself(rival, found, is_named=url in named):
                    continue  # a new cluster may have got the addresses of the old one
                if own.is_named_in(found):
                    rivals[url] = rival
                elif found.is_left:
                    urls += [] if found.successor in urls else [found.successor]
                elif await _is_in_use(url, rival, found, is_named=url in named):
                    if url not in named and not await self.may_seal(url, rival, found):
                        raise _still_in_use(url)
                    rivals[url] = rival
            except (Unauthenticated, PermissionDenied) as error:
                raise _still_in_use(url, f" (it says: {error})") from None
            except Unavailable, OutcomeUnknown, StorageError, ConfigurationError:
                if url in named:
                    raise
                notes.append(f"{url} does not answer. If it comes back, run `{TAKE} --from` on it")
        return rivals

    async def _is_itself(self, other: Store, its: Ownership, *, is_named: bool) -> bool:
        # A dump has the same record as its original.
        is_same = its == (await read_ownership(self.store))[0]
        is_same = is_same and await server_of(other) == await server_of(self.store)
        if is_same and is_named:
            raise InvalidRequest("a store can't take over from itself: name the other one")
        return is_same

    async def _catch_up_with(self, url: str, rival: Store) -> list[str]:
        """Take account of what a store has done since this one was copied from it, or left."""
        found, revision = await read_ownership(rival)
        notes = []
        if not await reach(self.store, revision):
            notes.append("fencing tokens go back here: reset the resources that remember tokens")
        own, _ = await read_ownership(self.store)
        if found.is_left or not own.is_copy:
            return notes
        records, _ = await read_range(self.store, prefix_range(OPEN))
        parked = 0
        for start in range(0, len(records), AT_ONCE):
            page = records[start : start + AT_ONCE]
            parks = (self._park_if_behind(each, url, rival, own) for each in page)
            parked += sum(await asyncio.gather(*parks))
        if parked:
            notes.append(
                f"{parked} open transactions are parked, since {url} went on with them: see "
                "`quorate transaction list`"
            )
        return notes

    async def _park_if_behind(
        self, record: KeyValue, url: str, rival: Store, own: Ownership
    ) -> bool:
        summary = await self.store.get(summary_key(record.key))
        if summary is None or decode_part(summary.value).origin not in own.borrowed:
            return False
        parts = prefix_range(parts_prefix(record.key.removeprefix(OPEN).decode()))
        here = progress_of(record, (await read_range(self.store, parts))[0])
        if here == progress_of(await rival.get(record.key), (await read_range(rival, parts))[0]):
            return False
        unchanged = [mod_revision(record.key) == record.mod_revision]
        return (await self.store.commit(when=unchanged, then=parking(record, url))).succeeded


def _still_in_use(url: str, detail: str = "") -> InvalidRequest:
    return InvalidRequest(
        f"{url} still answers{detail}, and two owners would destroy each other's data. To seal "
        f"that store, so that all its programs stop, run `{TAKE} --from URL` with that URL and "
        "its login. If an unrelated store has that address by now, pass --force instead"
    )


async def _is_in_use(url: str, store: Store, record: Ownership, *, is_named: bool) -> bool:
    if record != NO_RECORD or await _has_key(store, b""):
        return True
    if is_named:  # PostgreSQL creates a mistyped schema
        raise InvalidRequest(f"{url} has no keys: check that URL")
    return False


async def _has_key(store: Store, prefix: bytes) -> bool:
    query = Range(prefix, prefix_end(prefix) if prefix else b"", limit=1, content=Content.KEYS)
    return bool((await read_page(store, query)).items)
