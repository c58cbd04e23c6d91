"""Splits a text into SQL statements, also if it arrives line by line."""

from __future__ import annotations

import re
import sqlite3
from typing import Final

from quorate.sql.lexer import OPAQUE, OPAQUE_OR_SEMICOLON, TRIGGER, skip_space, unquoted

LONG: Final = 16 * 1024
LITERAL: Final = re.compile(rf"\b[xX]'((?>[0-9a-fA-F]{{2}})*+)'|((?>'[^']*+')++)|{OPAQUE.pattern}")


class Statements:
    """Takes text in parts, and gives the statements that are complete."""

    def __init__(self) -> None:
        self._text = ""
        self._seen = 0
        """Up to here, no semicolon ends the first statement."""

    @property
    def has_begun(self) -> bool:
        """Whether there is more than space and comments behind the last complete statement."""
        # A comment that is still open counts too: it would swallow this semicolon.
        return skip_space(self._text + "\n;") != len(self._text) + 1

    @property
    def rest(self) -> str:
        """The text behind the last complete statement, without comments before it."""
        return without_comments(self._text)

    def add(self, text: str) -> list[str]:
        """Add text, and return the statements that are complete now, each with its semicolon."""
        self._text += text
        found = []
        begin = 0
        place = self._seen
        while (piece := OPAQUE_OR_SEMICOLON.search(self._text, place)) is not None:
            if piece.end() == len(self._text) and piece[0] != ";":
                # It may have no end yet: scan it again when there is more text.
                place = piece.start()
                break
            place = piece.end()
            if piece[0] == ";" and self._is_complete(begin, place):
                statement = without_comments(self._text[begin:place])
                found += [statement] if statement != ";" else []
                begin = place
        else:
            # The last letter may begin a comment.
            place = max(place, len(self._text) - 1)
        self._text = self._text[begin:]
        self._seen = place - begin
        return found

    def clear(self) -> None:
        """Forget the text."""
        self._text = ""
        self._seen = 0

    def _is_complete(self, begin: int, end: int) -> bool:
        """Return whether a semicolon ends the statement, and not one within a trigger."""
        if not TRIGGER.match(self._text, begin):
            return True
        return sqlite3.complete_statement(self._text[begin:end])


def with_parameters(statement: str) -> tuple[str, list[str | bytes]]:
    """Turn the long literals of a write into parameters: megabytes of SQL would stall a node."""
    values: list[str | bytes] = []

    def replace(found: re.Match[str]) -> str:
        if len(found[0]) < LONG or not found.lastindex:
            return found[0]
        values.append(bytes.fromhex(found[1]) if found[1] else unquoted(found[0]))
        return "? "

    return statement if len(statement) < LONG else LITERAL.sub(replace, statement), values


def without_comments(text: str) -> str:
    """Return a text without comments and space at its beginning, and space at its end."""
    return text[skip_space(text) :].rstrip()
