"""Object lock as all clients of files know it: which files must stay, and for how long.

S3's gateway sets these attributes, and decides about its own requests. Every other change is
checked here. That is done by the client, so it stops mistakes, but not a user who writes the keys
of the store.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.errors import PermissionDenied
from quorate.files.entries import ROOT, Entry, Kind, decode_entry, directory_in, name_in
from quorate.store.types import KeyValue

OBJECT_LOCK: Final = "s3-object-lock"
"""The attribute of a top directory whose files can be locked. It has the default retention."""
RETENTION: Final = "s3-retention"
"""The attribute of a file with its mode, and the Unix millisecond until which it stays."""
LEGAL_HOLD: Final = "s3-legal-hold"
"""The attribute of a file that is ON or OFF."""
GOVERNANCE, COMPLIANCE = "GOVERNANCE", "COMPLIANCE"
_RETENTION: Final = re.compile(rb"(GOVERNANCE|COMPLIANCE) ([0-9]{1,15})")


class Retention(NamedTuple):
    """How long a file stays, and whether anybody may shorten that."""

    mode: str
    until_ms: int

    def packed(self) -> bytes:
        """Return the attribute."""
        return f"{self.mode} {self.until_ms}".encode()


def retention_in(attributes: Mapping[str, bytes]) -> Retention | None:
    """Return the retention of a file, also if it has ended; or None."""
    found = _RETENTION.fullmatch(attributes.get(RETENTION, b""))
    return None if found is None else Retention(found[1].decode(), int(found[2]))


def is_held(attributes: Mapping[str, bytes]) -> bool:
    """Return whether a file is under a legal hold."""
    return attributes.get(LEGAL_HOLD) == b"ON"


def is_locked(attributes: Mapping[str, bytes], now_ms: int) -> bool:
    """Return whether a file must stay, if its top directory has object lock."""
    retention = retention_in(attributes)
    return is_held(attributes) or (retention is not None and now_ms < retention.until_ms)


def check_locks(
    read: Mapping[bytes, KeyValue | None], written: Mapping[bytes, Entry | None], now_ms: int
) -> None:
    """Raise PermissionDenied if a commit changes a locked file, or may take one from its path.

    `read` has what leads to the keys that are `written`, and what these were.
    """
    mark = OBJECT_LOCK.encode()
    if not any(v and mark in v.value for key, v in read.items() if directory_in(key) == ROOT):
        return
    before = {key: decode_entry(version.value) for key, version in read.items() if version}
    places, moved_to = _directories_in(before), _directories_in(written)
    for key, new in written.items():
        old = before.get(key)
        if old is None or not _has_lock(key, before, places):
            continue
        if old.kind is Kind.DIRECTORY and moved_to.get(old.id, key) != key:
            raise PermissionDenied(
                f"{name_in(key)!r} may have files under S3's object lock: it can't be moved or "
                "removed as a whole. Delete its objects and their versions with an S3 client"
            )
        if is_locked(old.attributes, now_ms) and (new is None or _content(new) != _content(old)):
            raise PermissionDenied(
                f"{name_in(key)!r} is under S3's object lock: it can't be changed, moved or removed"
            )


def _directories_in(entries: Mapping[bytes, Entry | None]) -> dict[bytes, bytes]:
    """Return the keys of directories, by their ids."""
    return {e.id: key for key, e in entries.items() if e is not None and e.kind is Kind.DIRECTORY}


def _has_lock(key: bytes, entries: Mapping[bytes, Entry], places: Mapping[bytes, bytes]) -> bool:
    """Return whether a key is that of a top directory with object lock, or is below one."""
    for _ in entries:  # bounded, since what a client has cached may form a circle
        if directory_in(key) == ROOT:
            return entries[key].kind is Kind.DIRECTORY and OBJECT_LOCK in entries[key].attributes
        # Only the gateway reaches what is below a hidden name: older versions, and uploads.
        if directory_in(key) not in places or name_in(key).startswith("\0"):
            break
        key = places[directory_in(key)]
    return False


def _content(entry: Entry) -> object:
    """Return what a lock keeps. Where the bytes are, and who shares them, may change."""
    notes = entry.attributes
    extents = [each.id for each in entry.extents]
    return extents, entry.slices, entry.modified_ms, notes.get(RETENTION), notes.get(LEGAL_HOLD)
