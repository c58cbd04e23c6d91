"""Knows which statements of a connection are *brief*: they may run on the event loop.

Limits of steps, pages and bytes end one that turns out to be long. They can't end a single step, so
a brief statement has none that may be long. It also gives the same result whenever it runs on the
same state, so that its transaction can be given up on the loop, and run again in a thread.

Nothing is concluded from a text: SQLite's program for it has all functions, also those of triggers,
defaults, checks and indexes. A verdict lasts as long as that program.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

import apsw

from quorate.sql.entry import Row
from quorate.sql.requests import Statement, encode_rows
from quorate.sql.server.statements.allowed_functions import ALLOWED

STATEMENTS_MAX: Final = 64
"""How many statements run on the loop at a time. Each set of parameters counts."""
STEPS_APART: Final = 250
STEPS_MAX: Final = 4_000
PAGES_MAX: Final = 128
"""How many steps of SQLite's machine they may take together, and how many pages they may read."""
VALUE_BYTES_MAX: Final = 8 * 1024
RESULT_BYTES_MAX: Final = 64 * 1024
PROGRAM_MAX: Final = 1_000
"""How many instructions the program of one may have."""
PAUSE: Final = 16
"""How often a statement runs in a thread, after it was given up on the loop."""
KNOWN_MAX: Final = 1_024
FUNCTIONS: Final = frozenset(
    "abs avg coalesce count ifnull iif length lower max min nullif round substr sum total typeof "  # noqa: SIM905  shorter
    "upper".split()
)
"""Their time follows the size of their arguments, and nothing else decides their result."""
_CALLS: Final = ("Function", "PureFunc", "Agg")
_LONG: Final = frozenset(("Count", "Clear", "Destroy", "IntegrityCk", "SqlExec", "ParseSchema"))
_VIRTUAL: Final = frozenset(("VOpen", "VBegin", "VUpdate"))
_CONTROLS: Final = frozenset(("Savepoint", "AutoCommit"))
_BARRED: Final = _LONG | _VIRTUAL | _CONTROLS
_NEVER: Final = -1
_UNJUDGED: Final = -2


class NotBriefError(Exception):
    """Statements were given up on the event loop. Roll back, and run them in a thread."""


class BriefTexts:
    """The verdicts of one connection."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._pauses: dict[str, int] = {}
        """How often each text has to run in a thread first."""

    def allow(self, statements: Sequence[Statement]) -> bool:
        """Return whether statements may be tried on the loop."""
        count = 0
        for each in statements:
            count += len(each.parameters) or 1
            if count > STATEMENTS_MAX or self._pauses.get(each.text, _NEVER):
                return False
        return True

    def prepared(self, text: str) -> None:
        """Note that SQLite has made a new program for a text."""
        self._pauses.pop(text, None)

    def reused(self, text: str) -> None:
        """Note that a text has run in a thread, with a program that SQLite had kept."""
        pause = self._pauses.get(text)
        if pause is None:
            if len(self._pauses) >= KNOWN_MAX:
                del self._pauses[next(iter(self._pauses))]
            self._pauses[text] = _UNJUDGED
        elif pause > 0:
            self._pauses[text] = pause - 1

    def is_due(self, text: str) -> bool:
        """Return whether a text is worth a verdict: many are prepared anew for each run."""
        return self._pauses.get(text) == _UNJUDGED

    def judge(self, text: str) -> None:
        """Judge a text before it runs. Raises what running it would, if it is interrupted."""
        self._pauses[text] = 0 if self._is_brief(text) else _NEVER

    def gave_up(self, text: str) -> None:
        """Note that a text has failed on the loop."""
        if self._pauses.get(text) == 0:
            self._pauses[text] = PAUSE

    def _is_brief(self, text: str) -> bool:
        anything: Any = apsw._null_bindings  # type: ignore[attr-defined]  # noqa: SLF001  as apsw.ext.query_info does
        try:
            program = self._connection.execute(text, anything, can_cache=False, explain=1)
            steps = [(str(step[1]), str(step[5])) for step in program]
        except apsw.SQLError, UnicodeError:
            return False
        called = {name.partition("(")[0] for code, name in steps if code.startswith(_CALLS)}
        return (
            0 < len(steps) <= PROGRAM_MAX
            and _BARRED.isdisjoint(code for code, _ in steps)
            and called <= FUNCTIONS
            and not ALLOWED.replaces(called)
        )


def has_rows(connection: apsw.Connection, query: Statement, rows: Sequence[Row]) -> bool:
    """Return whether a brief query gives exactly these rows on another connection."""
    if len(query.parameters) != 1:
        return False
    steps = iter(range(STEPS_APART, STEPS_MAX, STEPS_APART))
    connection.set_progress_handler(lambda: not next(steps, 0), STEPS_APART)
    length = connection.limit(apsw.SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)
    cursor = connection.cursor()
    try:
        found = list(islice(cursor.execute(query.text, query.parameters[0]), len(rows) + 1))
    except apsw.Error, UnicodeError:
        return False
    finally:
        cursor.close(True)  # noqa: FBT003  apsw's name for it is "force"
        connection.limit(apsw.SQLITE_LIMIT_LENGTH, length)
        connection.set_progress_handler(None)
    return encode_rows(found) == encode_rows(rows)


def may_have_drawn_rowid(statement: Statement, before: int, after: int) -> bool:
    """Return whether the last rowid may be a random one, as it is after the highest."""
    if after == before or after < 1 << 32:
        return False
    last = statement.parameters[-1]
    return after not in (last.values() if isinstance(last, dict) else last)
