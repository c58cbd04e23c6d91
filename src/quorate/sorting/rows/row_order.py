"""Finds the order of rows by their keys, by sorting plain 64-bit integers.

Each integer contains the next bytes of a row's key, its group, and its position. A vectorised sort
of these is several times faster than a sort of keys or positions. Rows that are equal so far form a
group. Groups are sorted by later bytes in further rounds, until none is left.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Protocol

import numpy as np
import numpy.typing as npt

Integers = npt.NDArray[np.uint64]
Places = npt.NDArray[np.int64]
WORD_BYTES: Final = 8
WORD_BITS: Final = 64
LONG_BYTES: Final = 1024
FEW_KEYS: Final = 1000
"""Up to this many keys are compared as a whole, not word by word, if they share LONG_BYTES."""
READ_ALL_SHARE: Final = 4
"""If at least one in this many keys is needed, all are read."""
IDENTITY_BYTES: Final = 16
"""Keys that share this many bytes are often equal. Then their hashes are compared first."""


class Keys(Protocol):
    """Keys that can be read 8 bytes at a time."""

    def __len__(self) -> int:
        """Return the number of keys."""

    @property
    def length(self) -> int:
        """The length of the longest key, in bytes."""

    def words(self, start: int, places: Places | None) -> Integers:
        """Return 8 bytes from `start` on, of the keys at these positions or of all.

        The result is a new array of integers that sort like the bytes, with zeros after the end of
        a key.
        """

    def reach(self, start: int) -> int:
        """Return where the bytes of `words(start)` end. There can be fewer than 8."""

    def identities(self) -> Integers | None:
        """Return a hash of each key, or None if the keys are so short that none is needed."""

    def shared_length(self, before: Places, after: Places, start: int) -> int:
        """Return a number of bytes from `start` on that are surely equal in each of these pairs."""


def stable_order(keys: Keys) -> Places:
    """Return the positions of the keys in ascending order. Equal keys keep their order."""
    order: Places | None = None
    tied: Places | None = None
    groups: Integers | None = None
    start, leap = 0, LONG_BYTES
    compared = False
    while start < keys.length and len(keys) > 1 and (tied is None or len(tied)):
        among: Places | None = None
        if order is not None and tied is not None and groups is not None:
            if start >= IDENTITY_BYTES and not compared:
                compared = True
                tied, groups = _without_equal_groups(keys, order, tied, groups)
                continue
            among = order[tied]
        if among is not None and start >= leap and len(among) <= FEW_KEYS:
            start += keys.shared_length(among[:-1], among[1:], start)
            leap = 2 * start
        words, end = _words(keys, start, among), keys.reach(start)
        if groups is not None and tied is not None and end >= keys.length:
            # Tied rows often have the same key, and these are its last bytes.
            undecided = _in_mixed_groups(words, groups)
            if not undecided.any():
                break
            tied, groups, words = tied[undecided], groups[undecided], words[undecided]
            among = None if order is None else order[tied]
        low, high, shared = _range(words, groups)
        if shared == WORD_BYTES or (shared and among is None and end < keys.length):
            # Skip the bytes that all keys share.
            start = min(start + shared, end)
            continue
        shift, place_bits = _pack(words, groups, low, high)
        words.sort()
        places = (words & np.uint64((1 << place_bits) - 1)).view(np.int64)
        words >>= np.uint64(place_bits)
        if order is None or tied is None or among is None:
            order = places
        else:
            order[tied] = among[places]
        equal = words[1:] == words[:-1]
        if not equal.any():
            break
        member = np.zeros(len(words), np.bool_)
        member[1:] = equal
        member[:-1] |= equal
        tied = np.flatnonzero(member) if tied is None else tied[member]
        member[1:] &= ~equal
        # Only the first row of each group is still marked. Counting the marks numbers the groups.
        groups = _numbered(member, equal)
        start = min(start + (WORD_BITS - shift) // WORD_BYTES, end)
        compared = False
    return np.arange(len(keys)) if order is None else order


def coarse_order(keys: Keys) -> tuple[Places, Integers]:
    """Return positions in the order of the first bytes that differ between keys, and these bytes.

    Keys for which these bytes are equal keep their order, even if later bytes differ.
    """
    if not keys.length:
        return np.arange(len(keys)), np.zeros(len(keys), np.uint64)
    start = 0
    while True:
        words, end = keys.words(start, None), keys.reach(start)
        low, high = int(words.min()), int(words.max())
        if low != high or end >= keys.length:
            break
        start = end
    _, place_bits = _pack(words, None, low, high)
    words.sort()
    places = (words & np.uint64((1 << place_bits) - 1)).view(np.int64)
    words >>= np.uint64(place_bits)
    return places, words


def first_disorder(keys: Keys) -> int | None:
    """Return the first position whose key is less than the one before it, or None."""
    found: int | None = None
    for places, before, after in _neighbours(keys):
        wrong = np.flatnonzero(after < before)
        if len(wrong):
            place = int(wrong[0] if places is None else places[wrong[0]]) + 1
            found = place if found is None else min(found, place)
    return found


def equal_neighbours(keys: Keys) -> int:
    """Return how many keys equal the one before them."""
    if (identities := keys.identities()) is not None:
        return int(np.count_nonzero(identities[1:] == identities[:-1]))
    equal = max(0, len(keys) - 1)
    for _, before, after in _neighbours(keys):
        equal = int(np.count_nonzero(after == before))
    return equal


def equal_to_previous(keys: Keys) -> npt.NDArray[np.bool_]:
    """Return for each key whether it equals the one before it, in all bytes."""
    places = np.arange(1, len(keys))
    start, leap = 0, LONG_BYTES
    while start < keys.length and len(places):
        if start >= leap and len(places) <= FEW_KEYS:
            start += keys.shared_length(places - 1, places, start)
            leap = 2 * start
        places = places[_words(keys, start, places) == _words(keys, start, places - 1)]
        start = keys.reach(start)
    again = np.zeros(len(keys), np.bool_)
    again[places] = True
    return again


def _neighbours(keys: Keys) -> Iterator[tuple[Places | None, Integers, Integers]]:
    """Yield the words of neighbours while these are equal, with the positions of the first ones."""
    places: Places | None = None
    start, leap = 0, LONG_BYTES
    while start < keys.length:
        if places is not None and start >= leap and len(places) <= FEW_KEYS:
            start += keys.shared_length(places, places + 1, start)
            leap = 2 * start
        if places is None or len(places) >= len(keys) // READ_ALL_SHARE:
            words = keys.words(start, None)
            before, after = words[:-1], words[1:]
            if places is not None:
                before, after = before[places], after[places]
        else:
            before, after = keys.words(start, places), keys.words(start, places + 1)
        yield places, before, after
        same = np.flatnonzero(after == before)
        places = same if places is None else places[same]
        if start >= WORD_BYTES and (identities := keys.identities()) is not None:
            places = places[identities[places] != identities[places + 1]]
        if not len(places):
            return
        start = keys.reach(start)


def _words(keys: Keys, start: int, places: Places | None) -> Integers:
    """Return 8 bytes of these keys, or of all."""
    if places is None or len(places) < len(keys) // READ_ALL_SHARE:
        return keys.words(start, places)
    # Reading all keys in their order is faster than jumping between many of them.
    return keys.words(start, None)[places]


def _pack(words: Integers, groups: Integers | None, low: int, high: int) -> tuple[int, int]:
    """Add group and position to the words. Return the number of lost bits, and of position bits."""
    place_bits = (len(words) - 1).bit_length()
    group_bits = 0 if groups is None else int(groups[-1]).bit_length()
    shift = 0
    while ((high >> shift) - (low >> shift)).bit_length() + group_bits + place_bits > WORD_BITS:
        shift += 1
    words >>= np.uint64(shift)
    words -= np.uint64(low >> shift)
    if groups is not None:
        groups <<= np.uint64(((high >> shift) - (low >> shift)).bit_length())
        words |= groups
    words <<= np.uint64(place_bits)
    words |= np.arange(len(words), dtype=np.uint64)
    return shift, place_bits


def _range(words: Integers, groups: Integers | None) -> tuple[int, int, int]:
    """Return the lowest and the highest word, and the number of bytes that all words share.

    Bytes that are equal within each group don't matter, and are set to zero.
    """
    if groups is not None:
        different = words[1:] ^ words[:-1]
        different[groups[1:] != groups[:-1]] = 0
        varying = int(np.bitwise_or.reduce(different)).bit_length()
        words &= np.uint64((1 << varying) - 1)
    low, high = int(words.min()), int(words.max())
    return low, high, (WORD_BITS - (low ^ high).bit_length()) // WORD_BYTES


def _without_equal_groups(
    keys: Keys, order: Places, tied: Places, groups: Integers
) -> tuple[Places, Integers]:
    """Return the tied rows without groups of equal keys, if the keys have hashes."""
    identities = keys.identities()
    if identities is None:
        return tied, groups
    undecided = _in_mixed_groups(identities[order[tied]], groups)
    return tied[undecided], groups[undecided]


def _in_mixed_groups(identities: Integers, groups: Integers) -> npt.NDArray[np.bool_]:
    """Return for each row whether its group has different keys."""
    different = (identities[1:] != identities[:-1]) & (groups[1:] == groups[:-1])
    mixed = np.zeros(int(groups[-1]) + 1, np.bool_)
    mixed[groups[1:][different]] = True
    return mixed[groups]


def _numbered(first: npt.NDArray[np.bool_], equal: npt.NDArray[np.bool_]) -> Integers:
    """Return the group number of each row that is in a group."""
    member = first.copy()
    member[1:] |= equal
    groups = np.cumsum(first[member], dtype=np.uint64)
    groups -= np.uint64(1)
    return groups
