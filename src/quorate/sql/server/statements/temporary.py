"""The temporary tables, views and triggers of a connection."""

from __future__ import annotations

from typing import Final

import apsw

from quorate.sql.names import quoted
from quorate.sql.server.statements.rules import KEY_TRIGGER, Rules

TEMPORARY_BYTES_COPIED: Final = 1024 * 1024
"""A client keeps a copy of its temporary objects up to this size."""
LIST: Final = (
    "SELECT type, name FROM temp.sqlite_schema WHERE type IN ('table', 'view', 'trigger') "  # noqa: S608  a constant
    f"AND name NOT LIKE 'sqlite!_%' ESCAPE '!' AND name NOT GLOB '{KEY_TRIGGER}*'"
)


class TemporaryObjects:
    """Those that users have created on one connection."""

    def __init__(self, sqlite: apsw.Connection, rules: Rules) -> None:
        self._sqlite = sqlite
        self._rules = rules
        self.were_written = False
        """Whether a private connection has ever had any."""

    @property
    def is_writing(self) -> bool:
        """Whether the open transaction has changed them."""
        return self._sqlite.txn_state("temp") == apsw.SQLITE_TXN_WRITE

    def exist(self) -> bool:
        """Return whether there are any."""
        return bool(self._rules.own(LIST))

    def copy(self) -> bytes | None:
        """Return them as a SQLite file; no bytes if there are none, and None if they are large."""
        if not self.exist():
            return b""
        ((pages,),) = self._rules.own("PRAGMA temp.page_count")
        ((size,),) = self._rules.own("PRAGMA temp.page_size")
        if pages * size > TEMPORARY_BYTES_COPIED:
            return None
        with self._rules.trusted():
            return self._sqlite.serialize("temp")

    def drop(self) -> None:
        """Drop them all."""
        objects = self._rules.own(LIST)
        if not objects:
            return
        # With foreign keys, DROP deletes the rows first, which can fail or fire triggers.
        enforced = self._sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1)
        self._sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        try:
            for kind, name in objects:
                self._rules.own(f"DROP {kind} IF EXISTS temp.{quoted(str(name))}")
        finally:
            self._sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, enforced)
