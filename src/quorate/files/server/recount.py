"""Corrects the counts of top directories with quotas: older clients write without counting."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from itertools import islice
from typing import Final

import msgspec

from quorate.files.entries import ROOT, Entry, content_of, decode_entry, encode_entry
from quorate.files.quotas import (
    EntriesIn,
    Usage,
    count_entry,
    count_keys,
    limits_in,
    miscounted,
    spread,
    total,
    use_in,
)
from quorate.hosting.store_view import StoreState
from quorate.kv.history import History
from quorate.store.types import (
    Commit,
    Compare,
    CompareOperator,
    CompareTarget,
    KeyValue,
    Operation,
    Put,
)

SLICE: Final = 1_000
"""How many entries are read in one turn of the event loop."""


async def corrections(machine: StoreState) -> list[Operation]:
    """Return the changes of the store that correct all counts."""
    history, revision = machine.history, machine.revision
    pin = history.pin()
    entries_in = _entries_at(history, revision)
    steps: list[Operation] = []
    async for top in _versions_in(history, ROOT, revision):
        entry = decode_entry(top.value)
        if limits_in(entry) is not None:
            keys = count_keys(entry.id)
            counts = [found for key in keys if (found := history.at(key, revision))]
            missing = await miscounted(entries_in, entry.id, counts)
            if missing != Usage():
                steps.append(_correction(history, top, missing))
    del pin
    return steps


def _correction(history: History, top: KeyValue, missing: Usage) -> Commit:
    """Return the commit that adds what a count lacks, unless something else is faster."""
    # The directory is written, too, so that nobody else adds the same.
    entry = msgspec.structs.replace(decode_entry(top.value), written=0)
    keys = count_keys(entry.id)
    counts = [history.live.get(key) for key in keys]
    new = spread(total(map(use_in, counts)).plus(missing))
    found = [(top.key, top.mod_revision)]
    found += [
        (key, each.mod_revision if each else 0) for key, each in zip(keys, counts, strict=True)
    ]
    return Commit(
        tuple(
            Compare(key, CompareTarget.MOD_REVISION, CompareOperator.EQUAL, revision)
            for key, revision in found
        ),
        (
            Put(top.key, encode_entry(entry)),
            *(Put(keys[place], encode_entry(count_entry(use))) for place, use in new.items()),
        ),
    )


def _entries_at(history: History, revision: int) -> EntriesIn:
    async def entries_in(directory: bytes) -> AsyncGenerator[Entry]:
        async for version in _versions_in(history, directory, revision):
            yield decode_entry(version.value)

    return entries_in


async def _versions_in(
    history: History, directory: bytes, revision: int
) -> AsyncGenerator[KeyValue]:
    inside = content_of(directory)
    start = inside.start
    while found := list(islice(history.versions_at(start, inside.end, revision), SLICE)):
        for version in found:
            yield version
        start = found[-1].key + b"\0"
        await asyncio.sleep(0)
