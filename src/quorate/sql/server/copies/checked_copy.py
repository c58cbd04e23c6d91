"""Copies a node's file for a client or another node, and refuses to hand out a damaged one."""

from __future__ import annotations

from collections.abc import Callable

import apsw
import msgspec

from quorate.errors import StatementFailed, StorageFailed
from quorate.sql.plain_file import find_damage
from quorate.sql.requests import CORRUPT
from quorate.sql.server.applying.replica import explained, remove


class CopyDamaged(StatementFailed):
    """A check has found damage in this node's copy of a database."""

    def __init__(self, finding: str) -> None:
        super().__init__(
            f"a node's copy of the database is damaged ({finding}): if there is no good one, "
            "restore the database from a backup",
            CORRUPT,
        )
        self.finding = finding


def write_checked(write: Callable[[str], object], target: str, *, indexes: bool) -> None:
    """Let `write` put a copy at `target`, and check that. This blocks.

    With `indexes`, these are compared with their tables. Raises CopyDamaged, DiskFull and
    StorageFailed.
    """
    try:
        write(target)
        finding = find_damage(target, indexes=indexes)
    except StorageFailed as error:
        if not isinstance(error.__cause__, apsw.CorruptError | apsw.NotADBError):
            raise
        finding = str(error.__cause__)
    except msgspec.DecodeError:
        finding = "the position in its log can't be read"
    except (apsw.Error, OSError) as error:
        raise explained(error, target) from error
    if finding:
        remove(target)
        raise CopyDamaged(finding)
