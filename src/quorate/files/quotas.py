"""The quotas of top directories, and the counts of what is in them.

A count is spread over `PLACES` keys, so that many clients can write at the same time: a commit that
adds files to a directory changes one of its keys, too. Invariant: while no key has more than its
share of the quota, nobody exceeds it who looks at a single key.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias

from quorate.files.entries import ENTRIES, KEPT, QUOTAS, TRASH, Entry, Kind, decode_entry
from quorate.store.types import KeyValue, Range, prefix_range

UNLIMITED: Final = 1 << 62
PLACES: Final = 32
"""How many keys have the count of one directory."""
QUOTA: Final = "quota"
"""The attribute of a top directory that has its quota."""
COUNTED_IN: Final = "quota.directory"
"""The attribute of something removed whose room is free only when it is gone: the id of the top
directory that counts it."""
_USE: Final = "use"
"""The attribute with a count. Counts are entries, as older nodes know nothing else there."""


class Usage(NamedTuple):
    """What files need. Names are files, directories and links."""

    bytes: int = 0
    names: int = 0

    def plus(self, other: Usage) -> Usage:
        """Return the sum."""
        return Usage(self.bytes + other.bytes, self.names + other.names)

    def minus(self, other: Usage) -> Usage:
        """Return the difference."""
        return Usage(self.bytes - other.bytes, self.names - other.names)


class Limits(NamedTuple):
    """How much a top directory may have."""

    bytes: int = UNLIMITED
    names: int = UNLIMITED

    def allow(self, use: Usage, growth: Usage) -> bool:
        """Return whether something may grow to `use`. What does not grow is allowed."""
        return all(
            added <= 0 or used <= most for used, added, most in zip(use, growth, self, strict=True)
        )


def use_of(entry: Entry) -> Usage:
    """Return what an entry needs, without what is in it."""
    return Usage(entry.size, 1)


def limits_in(entry: Entry) -> Limits | None:
    """Return the quota of a top directory, or None if nothing is counted there."""
    noted = entry.attributes.get(QUOTA)
    return None if noted is None else Limits(*map(int, noted.split()))


def with_limits(entry: Entry, limits: Limits | None) -> dict[str, bytes]:
    """Return the attributes of a top directory with another quota."""
    rest = {name: value for name, value in entry.attributes.items() if name != QUOTA}
    return rest if limits is None else {**rest, QUOTA: b"%d %d" % limits}


def count_keys(top: bytes) -> list[bytes]:
    """Return the keys with the count of a top directory."""
    return [ENTRIES + QUOTAS + top + bytes((place,)) for place in range(PLACES)]


def counts_of(top: bytes) -> Range:
    """Return the query for these keys."""
    return prefix_range(ENTRIES + QUOTAS + top)


def use_in(version: KeyValue | None) -> Usage:
    """Return what one of these keys has counted."""
    if version is None:
        return Usage()
    return Usage(*map(int, decode_entry(version.value).attributes[_USE].split()))


def count_entry(use: Usage) -> Entry:
    """Return the value of such a key."""
    return Entry(Kind.FILE, attributes={_USE: b"%d %d" % use})


def total(counts: Iterable[Usage]) -> Usage:
    """Return the sum of all keys."""
    return Usage(*map(sum, zip(*counts, strict=True)))


def share(whole: tuple[int, int], place: int) -> Usage:
    """Return the part of a sum that one key has, if all have the same."""
    return Usage(*(each // PLACES + (place < each % PLACES) for each in whole))


def counted(
    counts: Sequence[Usage], growth: Usage, limits: Limits, place: int
) -> Mapping[int, Usage] | None:
    """Return the new counts by their places, or None if the quota does not allow the growth.

    Usually only the one at `place` changes. If that has no space left, all get the same again.
    """
    changed = {place: counts[place].plus(growth)}
    if all(
        Limits(*share(limits, each)).allow(changed.get(each, use), growth)
        for each, use in enumerate(counts)
    ):
        return changed
    whole = total(counts).plus(growth)
    return spread(whole) if limits.allow(whole, growth) else None


def are_even(counts: Sequence[Usage], limits: Limits) -> bool:
    """Return whether no key has more than its share."""
    one = Usage(1, 1)
    return all(Limits(*share(limits, each)).allow(use, one) for each, use in enumerate(counts))


def spread(whole: Usage) -> Mapping[int, Usage]:
    """Return the counts if all keys have the same."""
    return {place: share(whole, place) for place in range(PLACES)}


EntriesIn: TypeAlias = Callable[[bytes], AsyncGenerator[Entry]]
"""Iterates over what is directly in a directory, by its id. All is as it was at one moment."""


async def content(entries_in: EntriesIn, directories: Sequence[bytes]) -> tuple[Usage, list[bytes]]:
    """Add up what is in some directories, and in those below them. Return the ids of all."""
    use, found = Usage(), [*directories]
    for directory in found:
        async for entry in entries_in(directory):
            use = use.plus(use_of(entry))
            if entry.kind is Kind.DIRECTORY:
                found.append(entry.id)
    return use, found


async def miscounted(entries_in: EntriesIn, top: bytes, counts: Iterable[KeyValue]) -> Usage:
    """Return what the count of a top directory lacks. Clients of older versions count nothing."""
    use, directories = Usage(), [top]
    for removed in (KEPT, TRASH):
        async for entry in entries_in(removed):
            if entry.attributes.get(COUNTED_IN) == top:
                use = use.plus(use_of(entry))
                directories += [entry.id] if entry.kind is Kind.DIRECTORY else []
    inside, _ = await content(entries_in, directories)
    return use.plus(inside).minus(total(map(use_in, counts)))
