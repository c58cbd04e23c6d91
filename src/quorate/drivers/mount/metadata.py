"""What POSIX knows of a file besides its bytes: permissions, owner, times, extended attributes."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.files.client.editor import XATTRS
from quorate.files.client.tree import Found
from quorate.files.entries import (
    AGE_FROM,
    HOLE,
    INDEXED,
    SPECIAL,
    TARGET,
    Entry,
    Kind,
    Posix,
    arriving,
    identity_of,
    written_ms,
)
from quorate.platforms import fuse

XATTR_BYTES: Final = 4096
"""How much the names and values of a file's extended attributes may have: they are in memory."""
FORMATS: Final = {Kind.FILE: stat.S_IFREG, Kind.DIRECTORY: stat.S_IFDIR, Kind.LINK: stat.S_IFLNK}
SPECIAL_FORMATS: Final = {b"pipe": stat.S_IFIFO, b"socket": stat.S_IFSOCK}
NOWHERE: Final = b"/dev/null/"
"""Where the link of a pipe or socket leads. No machine can have a file there."""
DEFAULT_MODES: Final = {Kind.FILE: 0o644, Kind.DIRECTORY: 0o755, Kind.LINK: 0o777}
MILLISECOND: Final = 1_000_000
SECTOR: Final = 512

Change: TypeAlias = Callable[[Entry], Entry]


class Owner(NamedTuple):
    """A user and a group of this machine."""

    user: int
    group: int
    shared: int = 0
    """What the owner of files without a mode adds to the default ones."""


class Status(NamedTuple):
    """What `stat` shows."""

    number: int
    mode: int
    links: int
    user: int
    group: int
    size: int
    blocks: int
    written_ns: int
    changed_ns: int


def status_of(entry: Entry, number: int, owner: Owner) -> Status:
    """Return the status of an entry. `owner` has what no mounted directory has written."""
    posix = posix_of(entry, owner)
    written = written_ns(entry)
    kind = format_of(entry)
    size = len(entry.attributes.get(TARGET, b"")) if kind == stat.S_IFLNK else entry.size
    held = sum(part.size for part in entry.layout if part.extent != HOLE) if entry.layout else size
    if any(part.extent >= INDEXED for part in entry.layout):
        # Only the index knows the holes, but the file can't have more bytes than its extents.
        held = min(held, sum(extent.size for extent in entry.extents))
    return Status(
        *(number, kind | posix.mode, 1, posix.user, posix.group),
        *(size, -(-held // SECTOR), written, posix.changed_ms * MILLISECOND or written),
    )


def format_of(entry: Entry) -> int:
    """Return the bits of a mode that tell the kind of file."""
    special = entry.attributes.get(SPECIAL, b"") if entry.kind is Kind.LINK else b""
    return SPECIAL_FORMATS.get(special, FORMATS[entry.kind])


def new_node(mode: int) -> Entry:
    """Return the entry that `mknod` makes. Raises OSError for a device."""
    if stat.S_ISREG(mode):
        return Entry(Kind.FILE)
    for name, kind in SPECIAL_FORMATS.items():
        if kind == stat.S_IFMT(mode):
            return Entry(Kind.LINK, attributes={SPECIAL: name, TARGET: NOWHERE + name})
    raise error(errno.EPERM)


def written_ns(entry: Entry) -> int:
    """Return the time of the last write, in nanoseconds."""
    return entry.modified_ms * MILLISECOND + (entry.posix.nanoseconds if entry.posix else 0)


def number_of(found: Found) -> int:
    """Return the inode number that programs see. It is the same on all machines."""
    return int.from_bytes(identity_of(*found)) or 1


def new_posix(kind: Kind, mode: int, caller: Owner, directory: Posix) -> Posix:
    """Return the permissions and owner of something that is created in a directory.

    In a setgid directory it gets that directory's group, and a subdirectory is setgid too.
    """
    mode = stat.S_IMODE(mode)
    if not directory.mode & stat.S_ISGID:
        return Posix(mode, caller.user, caller.group)
    inherited = stat.S_ISGID if kind is Kind.DIRECTORY else 0
    return Posix(mode | inherited, caller.user, directory.group)


def posix_of(entry: Entry, owner: Owner) -> Posix:
    """Return the permissions and owner of a file."""
    if entry.posix is not None:
        return entry.posix
    shared = owner.shared if entry.kind is Kind.DIRECTORY else owner.shared & ~stat.S_ISGID
    return Posix(DEFAULT_MODES[entry.kind] | shared, owner.user, owner.group)


def owner_below(directory: Posix) -> Owner:
    """Return who has the files without a mode below a directory.

    Who may replace them may also write them. In a sticky directory, that is only its owner.
    """
    writers = 0 if directory.mode & stat.S_ISVTX else stat.S_IWGRP | stat.S_IWOTH
    return Owner(directory.user, directory.group, directory.mode & (writers | stat.S_ISGID))


def with_posix(owner: Owner, now_ms: int, **fields: int) -> Change:
    """Return the change that sets some fields of `Posix`. A file keeps its age."""

    def change(entry: Entry) -> Entry:
        posix = msgspec.structs.replace(posix_of(entry, owner), changed_ms=now_ms, **fields)
        age = {AGE_FROM: b"%d" % written_ms(entry)} if entry.kind is Kind.FILE else {}
        return msgspec.structs.replace(entry, posix=posix, attributes={**entry.attributes, **age})

    return change


def after_rename(entry: Entry, now_ms: int) -> Entry:
    """Return a file or link that has got another name."""
    posix = entry.posix and msgspec.structs.replace(entry.posix, changed_ms=now_ms)
    return arriving(msgspec.structs.replace(entry, posix=posix), now_ms)


def with_time(owner: Owner, now_ms: int, written: int, **fields: int) -> Change:
    """Return the change that sets the time of the last write, in nanoseconds, and other fields."""
    modified_ms, rest = divmod(written, MILLISECOND)
    note = with_posix(owner, now_ms, nanoseconds=rest, **fields)

    def change(entry: Entry) -> Entry:
        # Its age begins now, or a rule would delete at once what `cp -p` has just brought.
        noted = {name: each for name, each in entry.attributes.items() if name != AGE_FROM}
        return msgspec.structs.replace(note(entry), modified_ms=modified_ms, attributes=noted)

    return change


def after_write(entry: Entry, modified_ms: int, changed_ms: int) -> Entry:
    """Return an entry with the times of new bytes. `changed_ms` counts if it is later."""
    later = changed_ms if changed_ms > modified_ms else 0
    posix = entry.posix and msgspec.structs.replace(entry.posix, nanoseconds=0, changed_ms=later)
    return msgspec.structs.replace(entry, modified_ms=modified_ms, posix=posix)


def changed_ms_of(entry: Entry) -> int:
    """Return when the metadata was changed after the last write; 0 if it was not."""
    return entry.posix.changed_ms if entry.posix else 0


def privileges_of(entry: Entry) -> int:
    """Return the bits of a mode that a write takes away, unless root makes it."""
    mode = entry.posix.mode if entry.posix else 0
    return mode & (stat.S_ISUID | (stat.S_ISGID if mode & stat.S_IXGRP else 0))


def without_privileges(owner: Owner, now_ms: int) -> Change:
    """Return the change that clears these bits."""

    def change(entry: Entry) -> Entry:
        mode = posix_of(entry, owner).mode & ~privileges_of(entry)
        return with_posix(owner, now_ms, mode=mode)(entry)

    return change


def surely_may_open(posix: Posix, caller: Owner, flags: int) -> bool:
    """Return whether a mode allows an `open`, whichever further groups the caller has."""
    wanted = {os.O_RDONLY: 0o4, os.O_WRONLY: 0o2}.get(flags & os.O_ACCMODE, 0o6)
    wanted |= 0o2 if flags & os.O_TRUNC else 0
    if caller.user == posix.user:
        allowed = posix.mode >> 6
    else:
        allowed = posix.mode >> 3 & (0o7 if caller.group == posix.group else posix.mode)
    return allowed & wanted == wanted


def xattrs_of(entry: Entry) -> dict[str, bytes]:
    """Return the extended attributes."""
    return {name: value for name, value in entry.attributes.items() if name.startswith(XATTRS)}


def with_xattr(name: str, value: bytes | None, flags: int = 0) -> Change:
    """Return the change that sets an extended attribute, or removes it. Raises OSError."""
    if not name.startswith(XATTRS):
        raise error(errno.ENOTSUP)

    def change(entry: Entry) -> Entry:
        before = entry.attributes
        if (value is None or flags & fuse.ATTRIBUTE_REPLACE) and name not in before:
            raise error(errno.ENODATA)
        if flags & fuse.ATTRIBUTE_CREATE and name in before:
            raise error(errno.EEXIST)
        after = {each: noted for each, noted in before.items() if each != name}
        if value is not None:
            after[name] = value
        changed = msgspec.structs.replace(entry, attributes=after)
        if sum(len(each) + len(noted) for each, noted in xattrs_of(changed).items()) > XATTR_BYTES:
            raise error(errno.ENOSPC)
        return changed

    return change


def error(number: int) -> OSError:
    """Return the error with this number."""
    return OSError(number, os.strerror(number))
