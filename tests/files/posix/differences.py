"""The intended differences from a local directory. `docs/how-to/mount.md` shows this list.

Whatever is not here must be the same, or the tests fail.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from typing import NamedTuple

from tests.files.posix.calls import RENAME_EXCHANGE, Call


class Refusal(NamedTuple):
    """Calls that fail on a mount, and change nothing."""

    what: str
    error: str
    instead: str
    covers: Callable[[Call], bool]


def _has_flag(name: str, place: int, flag: int) -> Callable[[Call], bool]:
    return lambda call: call.name == name and call.arguments[place] & flag == flag


REFUSALS = (
    Refusal("hard links", "EPERM", "symbolic links, or copies", lambda call: call.name == "link"),
    Refusal(
        "devices",
        "EPERM",
        "a local directory",
        lambda call: (
            call.name == "mknod" and stat.S_IFMT(call.arguments[1]) in (stat.S_IFCHR, stat.S_IFBLK)
        ),
    ),
    Refusal(
        "extended attributes other than `user.`, and access control lists",
        "ENOTSUP",
        "permissions",
        lambda call: call.name.endswith("xattr") and not call.arguments[1].startswith("user."),
    ),
    Refusal("`O_TMPFILE`", "ENOTSUP", "create and rename", _has_flag("open", 2, os.O_TMPFILE)),
    Refusal(
        "`fallocate` with any flag",
        "ENOTSUP",
        "write zeros",
        lambda call: call.name == "fallocate" and call.arguments[1] != 0,
    ),
    Refusal(
        "`RENAME_EXCHANGE`, `RENAME_WHITEOUT`",
        "EINVAL",
        "two renames",
        _has_flag("rename", 2, RENAME_EXCHANGE),
    ),
)


class Seen(NamedTuple):
    """Something whose status is compared."""

    mode: int
    mounts: int


class Blur(NamedTuple):
    """Fields of a status that may differ."""

    what: str
    fields: tuple[str, ...]
    covers: Callable[[Seen], bool] = lambda _: True


BLURS = (
    Blur("The access time is not stored, and always equals the modification time.", ("atime",)),
    Blur("`fallocate` reserves no space, and `st_blocks` counts only written bytes.", ("blocks",)),
    Blur("A directory's size is always 0.", ("size",), lambda seen: stat.S_ISDIR(seen.mode)),
    Blur(
        "A directory's times and link count briefly lag behind changes on other mounts.",
        ("mtime", "ctime", "links"),
        lambda seen: stat.S_ISDIR(seen.mode) and seen.mounts > 1,
    ),
    Blur(
        "Reading or writing a named pipe does not update its times.",
        ("mtime", "ctime"),
        lambda seen: stat.S_ISFIFO(seen.mode),
    ),
    Blur(
        "A write or `chown` keeps the setgid bit of a file that is not group-executable.",
        ("setgid",),
        lambda seen: not stat.S_ISDIR(seen.mode) and not seen.mode & stat.S_IXGRP,
    ),
)


class Avoided(NamedTuple):
    """Calls that are not made on a file with some modes, since the two sides would part there."""

    what: str
    covers: Callable[[Call, int], bool]


AVOIDED = (
    Avoided(
        "Anybody may call `chown(-1, -1)` on such a file, since it changes nothing.",
        lambda call, mode: (
            call.name == "chown"
            and call.arguments[1:3] == (-1, -1)
            and not stat.S_ISDIR(mode)
            and mode & (stat.S_ISGID | stat.S_IXGRP) == stat.S_ISGID
        ),
    ),
    # The kernel clears them before it asks the mount.
    Avoided(
        "A refused `fallocate` clears the setuid and setgid bits, as a write does.",
        lambda call, mode: (
            call.name == "fallocate"
            and not is_offered(call)
            and bool(mode & (stat.S_ISUID | stat.S_ISGID))
        ),
    ),
)


class LateError(NamedTuple):
    """Calls that may fail if another mount has been faster."""

    what: str
    calls: tuple[str, ...]
    error: str


LOST_FILE = LateError(
    "Writing to a file that another mount has removed or replaced may fail with `ESTALE`.",
    ("write", "write_mapped", "truncate", "fallocate", "fsync", "close"),
    "ESTALE",
)


def is_refused(call: Call, error: str) -> bool:
    return any(each.error == error and each.covers(call) for each in REFUSALS)


def is_avoided(call: Call, mode: int) -> bool:
    return any(each.covers(call, mode) for each in AVOIDED)


def is_offered(call: Call) -> bool:
    return not any(each.covers(call) for each in REFUSALS)


def blurred(seen: Seen) -> set[str]:
    return {field for each in BLURS if each.covers(seen) for field in each.fields}


def is_late(call: Call, error: str, mounts: int) -> bool:
    is_by_slot = isinstance(call.arguments[0], int)
    return mounts > 1 and is_by_slot and call.name in LOST_FILE.calls and error == LOST_FILE.error


def manual() -> list[str]:
    """Return the lines of the manual."""
    rows = [f"| {each.what} | `{each.error}` | {each.instead} |" for each in REFUSALS]
    return [*rows, *(f"- {each.what}" for each in (*BLURS, *AVOIDED, LOST_FILE))]
