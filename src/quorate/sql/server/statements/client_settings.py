"""Gives a connection the PRAGMAs of the client whose statement runs next."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import apsw

from quorate.errors import InvalidRequest
from quorate.sql.requests import Statement
from quorate.sql.server.capture.tables import RELOAD_SCHEMA
from quorate.sql.server.statements.allowed_functions import ALLOWED
from quorate.sql.server.statements.rules import Rules
from quorate.sql.settings import DEFAULTS, NO_TRIGGERS, PRIVATE_MARK

LIKE_SETTING: Final = "case_sensitive_like"


class ClientSettings:
    """The settings that one connection has now."""

    def __init__(self, sqlite: apsw.Connection, rules: Rules, *, foreign_keys: bool) -> None:
        self._sqlite = sqlite
        self._rules = rules
        self.current: dict[str, int] = {} if foreign_keys else {"foreign_keys": 0}
        """Those that may differ from `DEFAULTS`."""
        self.has_other_like = False
        """Whether `PRAGMA case_sensitive_like` has run here. Nothing brings SQLite's own LIKE back,
        and a schema can't use the other one."""
        self._functions_version = 0

    def suit(self, statements: Sequence[Statement]) -> bool:
        """Return False if these statements need a new connection, because of an earlier client."""
        return not self.has_other_like or all(e.settings.get(LIKE_SETTING) for e in statements)

    def keep_like(self, statements: Sequence[Statement]) -> bool:
        """Return whether the connection has SQLite's own LIKE, also after these statements."""
        return not (self.has_other_like or any(e.settings.get(LIKE_SETTING) for e in statements))

    def adopt(self, settings: dict[str, int]) -> None:
        """Take a client's settings, and the functions that are allowed now.

        Raises InvalidRequest for a setting that this release does not know.
        """
        if self._functions_version != ALLOWED.version:
            self._functions_version = ALLOWED.version
            ALLOWED.add_to(self._sqlite)
        if settings == self.current:
            return
        if unknown := settings.keys() - DEFAULTS.keys() - {PRIVATE_MARK, NO_TRIGGERS}:
            raise InvalidRequest(f"connections have no setting {min(unknown)!r:.60}")
        for name, default in DEFAULTS.items():
            value = settings.get(name, default)
            if value != self.current.get(name, default):
                self._set(name, value)
        self.current = settings

    def _set(self, name: str, value: int) -> None:
        if name == "foreign_keys":  # its PRAGMA does nothing in a transaction
            self._sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, value)
            return
        if name == LIKE_SETTING:
            self._rules.own(RELOAD_SCHEMA)
            self.has_other_like = True
        with self._rules.trusted():  # a cached statement would not be carried out again
            self._sqlite.execute(f"PRAGMA {name} = {int(value)}", can_cache=False).fetchall()
