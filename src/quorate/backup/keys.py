"""The keys and leases in a backup, and so all recipes. Keys of other parts are left to these."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

import msgspec

from quorate.backup.blocks import decoder_of
from quorate.backup.fence import Fence
from quorate.backup.manifest import Item
from quorate.backup.part import Part, Restoring, Saving, Selection, repeating, run_all, shown
from quorate.backup.records import RecordWriter
from quorate.engines.cluster import ClusterStore
from quorate.errors import InvalidRequest, LeaseExists, LeaseNotFound, LimitExceeded, QuotaExceeded
from quorate.handover.copies import PLACES
from quorate.kv.change_log import VERSION_BYTES, counted_bytes
from quorate.store import backup_keys
from quorate.store.compare import lease
from quorate.store.ownership import OWNERSHIP
from quorate.store.port import Limits
from quorate.store.types import Delete, KeyValue, Put, Range, prefix_end

KEYS: Final = b"keys"
LEASES: Final = b"leases"
AT_ONCE: Final = 500
OWN: Final = re.compile(rb"quorate\.[a-z0-9]+/")
"""How the keys of Quorate itself begin."""

_decode_keys: Final = decoder_of(list[tuple[bytes, bytes, int]])
_decode_leases: Final = decoder_of(list[tuple[int, int]])


class Keys(Part):
    """All keys but those that one of the `others` saves."""

    name = "keys"

    def __init__(self, store: ClusterStore, others: Sequence[Part]) -> None:
        self.places: set[bytes] = set()
        """Those of `PLACES` that a restore has written: they name what the original uses."""
        self._store = store
        self._parts = tuple(others)
        self._others = (
            backup_keys.ROOT,
            OWNERSHIP,
            *(key for part in others for key in part.prefixes),
        )

    async def save(self, saving: Saving) -> list[Item]:
        """Save the keys in the order of their creation, which locks and elections go by."""
        keys, leases = RecordWriter(saving.blocks), RecordWriter(saving.blocks)
        done = 0
        for count, each in enumerate(saving.state.by_age()):
            if (value := self._value_of(each)) is not None:
                await keys.add((each.key, value, each.lease))
                done += len(each.key) + len(value)
            if not count % AT_ONCE:
                saving.on_progress(self.name, done, 0)
                await asyncio.sleep(0)  # for the renewal of leases
        for granted in saving.state.leases():
            await leases.add(granted)
        uncounted = msgspec.structs.replace(await leases.finish(LEASES), count=0)
        return [await keys.finish(KEYS), uncounted]

    def _value_of(self, found: KeyValue) -> bytes | None:
        if found.key.startswith(self._others):
            return None
        for part in self._parts if OWN.match(found.key) else ():
            if (value := part.saved_value(found)) != found.value:
                return value
        return found.value

    async def existing(self) -> str:
        """Name a key that a program has written."""
        async with aclosing(self._present(b"")) as pages:
            async for page in pages:
                if page:
                    return f"the key {shown(page[0].key)}"
        return ""

    async def restore(self, restoring: Restoring) -> None:
        """Grant the leases anew, and write the keys."""
        _, leases = restoring.items
        async for block in restoring.blocks.content(leases):
            await run_all(self._grant, _decode_leases(block), AT_ONCE)
        async for puts in self._saved(restoring):
            await put_all(restoring.fence, puts)
            self.places.update(each.key for each in puts if each.key in PLACES)

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Restore the keys with a prefix, but for those with a lease, which belong to programs."""
        prefix, target, replace = selection
        found = leased = needed = 0
        # Also checks the blocks, before anything is deleted.
        async for puts in self._saved(restoring, prefix, target):
            for put in puts:
                _check_key(put.key)
                found, leased = found + 1, leased + bool(put.lease)
                needed += 0 if put.lease else VERSION_BYTES + len(put.key) + len(put.value)
        if not found:
            raise InvalidRequest(f"the backup has no key that begins with {shown(prefix)}")
        await self._check_space(target, needed, replace=replace)
        fence = restoring.fence

        async def delete(each: KeyValue) -> None:
            await repeating(partial(fence.commit, [lease(each.key) == 0], [Delete(each.key)]))

        await repeating(fence.claim)
        async for page in self._present(target):
            await run_all(delete, page, AT_ONCE)
        async for puts in self._saved(restoring, prefix, target):
            leased += await put_all(fence, [x for x in puts if not x.lease], keep_leased=True)
        if leased:
            restoring.warnings.append(
                f"{leased} keys were left out because they are or were attached to a lease, as "
                "locks are"
            )

    async def _check_space(self, prefix: bytes, needed: int, *, replace: bool) -> None:
        """Raise InvalidRequest if keys are in the way, and QuotaExceeded if the new don't fit."""
        async for page in self._present(prefix):
            for each in (each for each in page if not each.lease):
                if not replace:
                    raise InvalidRequest(
                        f"the cluster already has the key {shown(each.key)}: replace all keys "
                        "with this prefix, or restore under another one"
                    )
                needed -= counted_bytes(each)
        status = await self._store.status()
        if needed > 0 and 0 < status.quota_bytes <= status.store_bytes + needed:
            raise QuotaExceeded(
                f"these keys need {needed:,} more bytes, which exceeds the store's quota of "
                f"{status.quota_bytes:,}: raise it, or delete other keys"
            )

    async def _saved(
        self, restoring: Restoring, prefix: bytes | None = None, target: bytes = b""
    ) -> AsyncIterator[list[Put]]:
        keys, _ = restoring.items
        done = 0
        async for block in restoring.blocks.content(keys):
            yield [
                Put(target + key[len(prefix or b"") :], value, owner)
                for key, value, owner in _decode_keys(block)
                if prefix is None or (key.startswith(prefix) and not OWN.match(key))
            ]
            done += len(block)
            restoring.on_progress(self.name, min(done, keys.size_bytes), keys.size_bytes)

    async def _grant(self, saved: tuple[int, int]) -> None:
        with suppress(LeaseExists):
            await repeating(partial(self._store.grant_lease, saved[0], saved[1] / 1000))

    async def _present(self, prefix: bytes) -> AsyncGenerator[list[KeyValue]]:
        """Give the keys with a prefix that programs have written, in pages."""
        start, end = prefix, prefix_end(prefix) if prefix else b""
        while not end or start < end:
            page = await repeating(partial(self._store.range, Range(start, end, AT_ONCE)))
            yield [each for each in page.items if not OWN.match(each.key)]
            if not page.more:
                return
            last = page.items[-1].key
            start = prefix_end(own[0]) if (own := OWN.match(last)) else last + b"\0"


async def put_all(fence: Fence, puts: Sequence[Put], *, keep_leased: bool = False) -> int:
    """Write keys in order, each at a revision of its own. Those whose lease has ended are gone.

    With `keep_leased`, a key that has a lease now stays. Returns the number of these.
    """
    kept: list[Put] = []

    async def put(each: Put) -> None:
        when = [lease(each.key) == 0] if keep_leased else []
        with suppress(LeaseNotFound):
            if not await repeating(partial(fence.commit, when, [each])):
                kept.append(each)

    await run_all(put, puts, min(AT_ONCE, len(puts)))
    return len(kept)


def _check_key(key: bytes) -> None:
    if not key or OWN.match(key):
        raise InvalidRequest(f"a key would be named {shown(key)}: restore under another prefix")
    if len(key) > Limits().key_bytes:
        raise LimitExceeded(f"a key would be {len(key)} bytes long: restore under a shorter prefix")
