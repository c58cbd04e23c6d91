"""The versions of objects, in buckets that keep them.

The newest version of an object is the file at its path. The others are files in a hidden directory
of the bucket, by their key and their rank, the newest first. If the newest one is a delete marker,
it is there as well, without a rank in its name. So each change of an object replaces one of these
two names, and of two changes at the same time one is made again.

A moved directory or an older client can put any file at the path, of any age and with any notes. So
the versions behind it decide whether it is the version `null` and what its rank is, and each notes
its own age. Each also notes where the version `null` is behind it. That stays true until this one
is deleted, since versions join the older ones only at the front.

Invariant: the commit that writes a version moves the one before it. So none is lost, or there
twice.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from quorate.errors import PathNotDirectory
from quorate.files.client.stage import HIDDEN, Found, Path, Stage
from quorate.files.entries import Entry, Kind, identity_of
from quorate.kv.retention import MARKER, VERSIONED, VERSIONING

ENABLED, SUSPENDED = "Enabled", "Suspended"
NULL: Final = "null"
"""The id of versions that were written while their bucket kept none. An object has one at most."""
ETAG: Final = "etag"
NONCURRENT: Final = "s3-noncurrent"
"""The Unix millisecond since which a version is not the newest one."""
NULL_RANK: Final = "s3-null-rank"
"""The rank that the version `null` had behind an older version when that was kept; 0 for none."""
_LAST: Final = 2**64 - 1
_PAGE: Final = 100
_ID_BEGINNING: Final = re.compile(b"[0-9a-f]{16}")
_ETAG: Final = re.compile(rb"[0-9A-Za-z-]{1,64}")

Pages: TypeAlias = Callable[..., AsyncGenerator[list[tuple[str, Found]]]]
"""`Tree.pages`."""


class Version(NamedTuple):
    """A version of an object, and where it is."""

    path: Path
    found: Found

    @property
    def id(self) -> str:
        """What clients call it."""
        return id_of(self.found.entry.attributes, self.found.revision)

    @property
    def is_marker(self) -> bool:
        """Whether it says that the object is deleted."""
        return self.path[1] == HIDDEN and MARKER in self.found.entry.attributes


def status_in(notes: Mapping[str, bytes]) -> str:
    """Return whether a bucket with these notes keeps versions, and "" if it never has."""
    status = notes.get(VERSIONING, b"").decode(errors="replace")
    return status if status in (ENABLED, SUSPENDED, "") else SUSPENDED


def id_of(notes: Mapping[str, bytes], revision: int) -> str:
    """Return what clients call a version that a revision of the store wrote."""
    if VERSIONED not in notes:
        return NULL
    if _ID_BEGINNING.fullmatch(notes[VERSIONED]):
        return f"{notes[VERSIONED].decode()}{revision:016x}"
    return id_at(revision)


def with_id(file: Version) -> Version:
    """Return a file that can't be the version `null`, since its key has one, with another id."""
    # The revision is not enough: it may have written several files that come to this key.
    beginning = identity_of(*file.found).hex().encode()
    return Version(file.path, with_note(file.found, VERSIONED, beginning))


def id_at(revision: int) -> str:
    """Return the same for versions that S3 has written, and that are not `NULL`."""
    return f"{revision:032x}"


def rank_above(behind: int, version: Version) -> int:
    """Return where a version is in the order of its key, given the rank of the next older one.

    That is its revision, unless it is older than its key: a renamed directory brings such files.
    """
    return max(version.found.revision, behind + 1)


def rank_in(name: str) -> int:
    """Return the rank in the name of an older version."""
    return _LAST - int(name.rpartition("\0")[2], 16)


def name_of(key: str, rank: int) -> str:
    """Return the name of an older version in the hidden directory."""
    return f"{key}\0{_LAST - rank:016x}"


def key_in(name: str) -> tuple[str, bool]:
    """Return the key in a name there, and whether it is that of the newest version."""
    key, _, rank = name.rpartition("\0")
    return key, not rank


class VersionChain:
    """The versions of the file at one path."""

    def __init__(self, pages: Pages, path: Path) -> None:
        self.path: Path = path
        self._pages = pages
        self._key = "/".join(path[1:])
        self._hidden: Path = (path[0], HIDDEN)
        self._marker: Path = (path[0], HIDDEN, f"{self._key}\0")

    async def identified(self, stage: Stage, file: Version) -> Version:
        """Return the file at the path, with an id that no other version has."""
        if file.id != NULL:
            return file
        other = await self._hidden_null(stage)
        # A reader finds the file itself there if a write has just moved it.
        is_itself = other is None or (
            other.found.revision == file.found.revision
            and etag_in(*other.found) == etag_in(*file.found)
        )
        return file if is_itself else with_id(file)

    async def step_back(self, stage: Stage, status: str, file: Version | None) -> dict[str, bytes]:
        """Keep the newest version as an older one. Return what to add to the next one's notes.

        `status` is that of the bucket. The caller replaces or removes the `file` at the path.
        """
        replaced = None
        if status != ENABLED:
            replaced = file if file and file.id == NULL else await self._hidden_null(stage)
        marker = await self._last_marker(stage)
        if replaced is not None and replaced not in (file, marker):
            await stage.remove(replaced.path)
        # If there are both, the file has come after the deletion.
        kept = [each for each in (marker, file) if each is not None and each != replaced]
        rank, null_rank = await self._ranks(stage) if kept else (0, 0)
        for each in kept:
            rank = rank_above(rank, each)
            await self._keep(stage, each, rank, null_rank)
            null_rank = rank if each.id == NULL else null_rank
        if marker is not None:
            await stage.remove(marker.path)
        return {VERSIONED: b""} if status == ENABLED else {}

    async def mark(self, stage: Stage, notes: Mapping[str, bytes]) -> None:
        """Give an object without a newest version a delete marker."""
        marker = Entry(Kind.FILE, b"", stage.now_ms, (), {MARKER: b"", **notes})
        await stage.put(self._marker, marker)

    async def _hidden_null(self, stage: Stage) -> Version | None:
        marker = await self._last_marker(stage)
        return marker if marker and marker.id == NULL else await self._older_null(stage)

    async def _last_marker(self, stage: Stage) -> Version | None:
        """Return the delete marker after which S3 has written nothing, or None."""
        found = await file_at(stage, self._marker)
        return None if found is None else Version(self._marker, found)

    async def _keep(self, stage: Stage, version: Version, rank: int, null_rank: int) -> None:
        found = with_note(version.found, NONCURRENT, b"%d" % stage.now_ms)
        entry = with_note(found, NULL_RANK, b"%d" % null_rank).entry
        if MARKER in entry.attributes and not version.is_marker:
            # A program gave a file this attribute.
            notes = with_notes(entry.attributes, {MARKER: b""})
            entry = replace(entry, attributes=notes)
        await stage.put((*self._hidden, name_of(self._key, rank)), entry)

    async def _ranks(self, stage: Stage) -> tuple[int, int]:
        """Return the rank of the first older version, and that which `null` may have; or 0."""
        highest = 0
        for size in (1, _PAGE):  # only what earlier releases have kept needs more than the first
            async with aclosing(self._older(stage, size)) as older:
                async for each in older:
                    rank = rank_in(each.path[-1])
                    highest, noted = max(highest, rank), each.found.entry.attributes.get(NULL_RANK)
                    if each.id == NULL:
                        return highest, rank
                    if noted is not None and noted.isdigit():
                        return highest, int(noted)
                    if size == 1:
                        break
            if not highest:
                break
        return highest, 0

    async def _older_null(self, stage: Stage) -> Version | None:
        """Return the older version with the id `null`, or None."""
        _, rank = await self._ranks(stage)
        path = (*self._hidden, name_of(self._key, rank))
        found = await stage.find(path) if rank else None
        return Version(path, found) if found and Version(path, found).id == NULL else None

    async def _older(self, stage: Stage, size: int = _PAGE) -> AsyncGenerator[Version]:
        """Iterate over all versions but the newest one, from new to old."""
        hidden = await stage.find(self._hidden)
        if hidden is None or not hidden.revision:
            return
        begin = f"{self._key}\0"
        async with aclosing(self._pages(hidden.entry.id, after=begin, size=size)) as pages:
            async for page in pages:
                for name, found in page:
                    if not name.startswith(begin):
                        return
                    yield Version((*self._hidden, name), found)


def etag_in(entry: Entry, revision: int) -> str:
    """Return the ETag of a file that a revision wrote, without quotes."""
    noted = entry.attributes.get(ETAG)
    if noted is not None and _ETAG.fullmatch(noted):
        return noted.decode()
    # One revision can write several files, and renamed directories bring them to the same key.
    # With a hyphen, so that no client compares it with an MD5.
    return f"{identity_of(entry, revision).hex()}{revision:016x}-0"


def with_note(found: Found, name: str, value: bytes) -> Found:
    """Return the same version with one more note. Its entry can be stored as it is."""
    notes = {**found.entry.attributes, name: value}
    return Found(replace(found.entry, attributes=notes, written=found.revision), found.revision)


def with_notes(notes: Mapping[str, bytes], changed: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return notes of which some have other values, or are missing if these are empty."""
    others = {name: value for name, value in notes.items() if name not in changed}
    return others | {name: value for name, value in changed.items() if value}


async def file_at(stage: Stage, path: Path) -> Found | None:
    """Return the file at a path, or None."""
    with suppress(PathNotDirectory):
        found = await stage.find(path)
        return found if found is not None and found.entry.kind is Kind.FILE else None
    return None
