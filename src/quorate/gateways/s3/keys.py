"""Finds the keys of a bucket in S3's order, from any key on.

S3 orders whole keys: `a-b` comes before `a/b`, but the directory `a` comes before `a-b`. So all
that is known is kept in the order of keys: objects, and the places where reading has to go on. It
goes on at several such places at once, since many directories have only a few names.

Invariant: what is found can be read. So links are left out, and paths that are no keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias

from quorate.errors import InvalidRequest
from quorate.files.entries import ENTRIES, ID_BYTES, IMPLIED, Entry, Kind, decode_entry, encode_name
from quorate.gateways.s3.leftovers import is_implied, is_leftover, is_vacant
from quorate.gateways.s3.names import KEY_BYTES_MAX
from quorate.gateways.s3.object_metadata import FOLDER
from quorate.gateways.s3.snapshots import Snapshot
from quorate.store.types import KeyValue, Range, prefix_end

PLACES_MAX: Final = 512
"""At how many places it reads at once."""
NAMES_MIN: Final = 8
"""How many names it reads at each, at least."""
_NAME: Final = len(ENTRIES) + ID_BYTES
"""Where the name begins in the key of an entry."""
_FIRST: Final = b"\1"
"""No name is before this, but the hidden one."""
_SLASH: Final = ord("/")

Listed: TypeAlias = tuple[str, Entry, int]
"""A key, with its entry and the revision that wrote it."""


class _Place(NamedTuple):
    """Where a directory is still to be read."""

    base: bytes
    """How the keys in it begin."""
    directory: bytes
    start: bytes = b""
    """The first name that was not read."""
    only: bytes = b""
    """How the names begin that are wanted."""
    if_empty: Listed | None = None
    """The object that the directory is, if it has nothing but leftovers."""
    left: int = 0
    """How many names were not read; 0: that is unknown."""
    has_directories: bool = False
    """Whether most names so far were directories."""


_Known: TypeAlias = tuple[bytes, Listed | _Place]
"""An object or a place, after the first key that it can stand for."""


class KeyFinder:
    """Finds the keys that begin with `prefix` and come after `after`.

    Unless it is `deep`, it gives a directory in place of all keys in it.
    """

    def __init__(
        self, snapshot: Snapshot, prefix: str = "", after: str = "", *, deep: bool = True
    ) -> None:
        self._snapshot = snapshot
        self._prefix = prefix
        self._after = encode_name(after)
        self._deep = deep
        self._has_begun = False
        self._known: list[_Known] = []
        """The next one is at the end."""
        self._usual = 0
        """How many names the directories had that were read last; 0: none was read."""

    def skip(self, group: str) -> None:
        """Go on after all keys that begin with `group`."""
        self._after = max(self._after, encode_name(group) + b"\xff")

    async def take(self, most: int) -> list[Listed]:
        """Return the next keys: up to `most`, and none only at the end."""
        if not self._has_begun:
            self._has_begun = True
            await self._begin()
        while taken := await self._take(most):
            if self._deep:
                return taken
            doubted = [each for each in taken if is_implied(each[1])]
            gone = await asyncio.gather(*(is_leftover(self._snapshot, e[1]) for e in doubted))
            left = {each[0] for each, is_gone in zip(doubted, gone, strict=True) if is_gone}
            if len(left) < len(taken):
                return [each for each in taken if each[0] not in left]
        return []

    async def _take(self, most: int) -> list[Listed]:
        known, after = self._known, self._after
        taken: list[Listed] = []
        while known and len(taken) < most:
            key, each = known[-1]
            if not isinstance(each, _Place):
                if key > after:
                    taken.append(each)
            elif self._matters(each):
                if taken:
                    break
                await self._read(most)
                continue
            known.pop()
        return taken

    async def _begin(self) -> None:
        top, slash, name = self._prefix.rpartition("/")
        names = top.split("/") if slash else []
        base = encode_name(top + slash)
        if "" in names or "\0" in self._prefix or _text(base) is None:
            return
        if len(encode_name(self._prefix)) > KEY_BYTES_MAX:
            return
        try:
            found = await self._snapshot.find(names)
        except InvalidRequest:
            return
        if found is None or found.entry.kind is not Kind.DIRECTORY:
            return
        if name or not base:
            only = encode_name(name)
            self._known.append((base, _Place(base, found.entry.id, only or _FIRST, only)))
        else:
            self._enter(base, (top + slash, *found))
            self._known.reverse()

    def _enter(self, base: bytes, folder: Listed) -> None:
        """Note a directory that is to be read."""
        entry = folder[1]
        is_object = FOLDER in entry.attributes
        if is_object:
            self._known.append((base, folder))
        place = _Place(base, entry.id, if_empty=None if is_object or is_implied(entry) else folder)
        self._known.append((base + b"\0", place))

    def _matters(self, place: _Place) -> bool:
        return place.base > self._after or self._after.startswith(place.base)

    async def _read(self, most: int) -> None:
        """Read at the next places, as far as they may be needed for `most` keys."""
        known, store = self._known, self._snapshot
        places, passed = self._next_places(most)
        earlier = [(place, key) for place, _ in places for key in self._earlier(place)]
        pages, versions = await asyncio.gather(
            asyncio.gather(*(store.range(self._query(*each)) for each in places)),
            asyncio.gather(*(store.get(key) for _, key in earlier)),
        )
        for (place, _), version in zip(earlier, versions, strict=True):
            self._learn(place, [version] if version else [])
        counts = []
        for (place, _), page in zip(places, pages, strict=True):
            directories = self._learn(place, page.items)
            if not place.left and not self._name_at(place)[0]:
                counts.append(page.count)
            if page.more:
                start = page.items[-1].key[_NAME:] + b"\0"
                left, is_wide = page.count - len(page.items), 2 * directories > len(page.items)
                rest = _Place(*place[:2], start, place.only, None, max(left, 1), is_wide)
                known.append((place.base + start, rest))
            if place.if_empty is not None and await self._is_vacant(place.if_empty[1], page.items):
                known.append((place.base, place.if_empty))
        if counts:
            self._usual = max(1, sum(counts) // len(counts))
        known += passed
        known.sort(key=itemgetter(0), reverse=True)

    async def _is_vacant(self, directory: Entry, first: Sequence[KeyValue]) -> bool:
        """Return whether a directory with these first names has nothing but leftovers."""
        if not first:
            return True
        may_be = IMPLIED.encode() in first[0].value  # which saves a read as a rule
        return may_be and await is_vacant(self._snapshot, directory)

    def _next_places(self, most: int) -> tuple[list[tuple[_Place, int]], list[_Known]]:
        """Take the next places, each with how many names to read, and the objects between them."""
        known, usual = self._known, self._usual
        places: list[tuple[_Place, int]] = []
        passed: list[_Known] = []
        while known and most > 0 and len(places) < PLACES_MAX:
            key, each = known.pop()
            if not isinstance(each, _Place):
                passed.append((key, each))
                most -= 1
            elif self._matters(each):
                name, slash = self._name_at(each)
                # Little is read of what may lead to more than enough.
                weight = max(usual, 1) if each.has_directories else 1
                limit = most // weight + 1
                if slash and name and name >= each.start:
                    limit = 0
                elif places and not each.left:
                    limit = min(limit, 2 * usual)
                places.append((each, max(limit, NAMES_MIN)))
                if name and name >= each.start:
                    break  # nothing says yet how much comes after `after` here
                most -= each.left * weight or usual or most
        return places, passed

    def _name_at(self, place: _Place) -> tuple[bytes, bytes]:
        """Return the name in a directory at which `after` is, and a slash if it is below that."""
        if not self._after.startswith(place.base):
            return b"", b""
        return self._after[len(place.base) :][: KEY_BYTES_MAX + 1].partition(b"/")[:2]

    def _query(self, place: _Place, limit: int) -> Range:
        directory = ENTRIES + place.directory
        end = prefix_end(directory + place.only)
        return Range(min(directory + max(place.start, self._name_at(place)[0]), end), end, limit)

    def _earlier(self, place: _Place) -> list[bytes]:
        """Return the keys of names before `after` whose content, if any, comes after it."""
        name = self._name_at(place)[0]
        names = (name[:size] for size in range(1, len(name)) if name[size] < _SLASH)
        return [
            ENTRIES + place.directory + each
            for each in names
            if each >= place.start and each.startswith(place.only)
        ]

    def _learn(self, place: _Place, versions: Iterable[KeyValue]) -> int:
        """Note what was read in a directory, and return how many directories are to be read."""
        directories = 0
        base, note, file = place.base, self._known.append, Kind.FILE
        for version in versions:
            key = base + version.key[_NAME:]
            try:
                entry, text = decode_entry(version.value), key.decode()
            except InvalidRequest, UnicodeDecodeError:
                continue
            revision = entry.written or version.mod_revision
            if entry.kind is file:
                if len(key) <= KEY_BYTES_MAX:
                    note((key, (text, entry, revision)))
            elif entry.kind is Kind.DIRECTORY and len(key) < KEY_BYTES_MAX and key[-1]:
                key += b"/"
                if self._deep or self._after.startswith(key):
                    self._enter(key, (text + "/", entry, revision))
                    directories += 1
                else:
                    note((key, (text + "/", entry, revision)))
        return directories


def _text(key: bytes) -> str | None:
    try:
        return key.decode()
    except UnicodeDecodeError:
        return None
