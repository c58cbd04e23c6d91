"""What a client has to know about the text of a SQL statement: what kind it is."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import lru_cache, wraps
from itertools import pairwise
from typing import Final, NamedTuple

from quorate.sql.lexer import (
    FIRST_WORD,
    NAME,
    OPAQUE,
    placeholders_in,
    skip_space,
    tokens_of,
    unquoted,
)

CHANGES: Final = frozenset(("INSERT", "UPDATE", "DELETE", "REPLACE"))
"""How statements begin that change rows."""
QUERIES: Final = frozenset(("SELECT", "VALUES", "EXPLAIN"))
"""How statements begin that change nothing."""
CONTROLS: Final = frozenset(("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"))
"""How statements begin for which `control_of` has to be asked."""

TEXTS_KEPT: Final = 512
KEPT_LENGTH_MAX: Final = 8_192

_CHANGE: Final = re.compile("|".join(sorted(CHANGES)), re.IGNORECASE)
_OPERATORS: Final = frozenset(
    ("like", "glob", "regexp", "match", "current_date", "current_time", "current_timestamp")
)
"""Words that call the function of their name."""
_GAP: Final = r"\b\s*"
_TRANSACTION: Final = rf"(?:\s+TRANSACTION(?:{_GAP}(?!TO\b){NAME})?)?"
_CONTROL: Final = re.compile(
    rf"(?P<begin>BEGIN)(?:\s+(?P<mode>DEFERRED|IMMEDIATE|EXCLUSIVE))?{_TRANSACTION}"
    rf"|(?P<commit>COMMIT|END){_TRANSACTION}"
    rf"|(?P<rollback>ROLLBACK){_TRANSACTION}(?:\s+TO(?:\s+SAVEPOINT)?{_GAP}(?P<name>{NAME}))?"
    rf"|(?P<savepoint>SAVEPOINT){_GAP}(?P<new>{NAME})"
    rf"|(?P<release>RELEASE)(?:\s+SAVEPOINT)?{_GAP}(?P<old>{NAME})",
    re.IGNORECASE,
)
_PRAGMA: Final = re.compile(
    rf"PRAGMA{_GAP}(?:{NAME}\s*\.\s*)?({NAME})\s*(?:==?\s*([^;]*?)|\(\s*([^;]*?)\s*\))?",
    re.IGNORECASE,
)
_VACUUM: Final = re.compile(
    rf"VACUUM(?:{_GAP}(?P<schema>{NAME}))?"
    rf"|PRAGMA{_GAP}(?:(?P<of>{NAME})\s*\.\s*)?(?P<pragma>{NAME})\s*"
    rf"(?:==?\s*[+-]?{NAME}|\(\s*[+-]?{NAME}\s*\))?",
    re.IGNORECASE,
)
_TEMPORARY: Final = re.compile(
    r"CREATE\s+(?:TEMP(?:ORARY)?\b|(?:VIRTUAL\s+)?(?:TABLE|VIEW|TRIGGER)(?:\s+IF\s+NOT\s+EXISTS)?"
    r"""\s*['"`\[]?temp['"`\]]?\s*\.)""",
    re.IGNORECASE,
)


class Control(NamedTuple):
    """A statement that begins or ends a transaction or a savepoint."""

    verb: str
    """BEGIN, COMMIT, ROLLBACK, ROLLBACK TO, SAVEPOINT or RELEASE."""
    name: str
    """The savepoint, or the mode of a BEGIN."""


class Pragma(NamedTuple):
    """A PRAGMA with its value, which is None in a question."""

    name: str
    value: str | None


def _remembered[Found](function: Callable[[str], Found]) -> Callable[[str], Found]:
    """Keep the results for recent texts that are not long. Programs repeat their statements."""
    cached = lru_cache(maxsize=TEXTS_KEPT)(function)

    @wraps(function)
    def ask(text: str) -> Found:
        return cached(text) if len(text) < KEPT_LENGTH_MAX else function(text)

    return ask


def first_word(text: str) -> str:
    """Return the first word of a statement, in capitals."""
    match = FIRST_WORD.match(text)
    return match[1].upper() if match else ""


def verb_of(text: str) -> str:
    """Return the first word of a statement, in capitals. After a WITH it is the main verb."""
    verb = first_word(text)
    if verb != "WITH":
        return verb
    for before, token in pairwise(tokens_of(text)):
        if not token.depth and before.word == ")" and token.word in CHANGES | QUERIES:
            return token.word
    return verb


@_remembered
def starts_with_change(text: str) -> bool:
    """Return whether the very first word is one of `CHANGES`. Only that counts for `sqlite3`."""
    return _CHANGE.match(text, skip_space(text)) is not None


def control_of(text: str) -> Control | None:
    """Return what a statement does with transactions, or None if it is another kind."""
    match = _CONTROL.fullmatch(_bare(text))
    if match is None:
        return None
    if match["begin"]:
        return Control("BEGIN", (match["mode"] or "").upper())
    name = unquoted(match["name"] or match["new"] or match["old"] or "")
    if match["name"]:
        return Control("ROLLBACK TO", name)
    for verb in ("commit", "rollback", "savepoint"):
        if match[verb]:
            return Control(verb.upper(), name)
    return Control("RELEASE", name)


def pragma_of(text: str) -> Pragma | None:
    """Return the name and value of a PRAGMA, or None for other statements."""
    match = _PRAGMA.fullmatch(_bare(text))
    if match is None:
        return None
    value = match[2] if match[2] is not None else match[3]
    return Pragma(unquoted(match[1]).lower(), None if value is None else unquoted(value))


def is_vacuum(text: str) -> bool:
    """Return whether a statement is a VACUUM or an incremental one, of the main schema."""
    first = FIRST_WORD.match(text)
    if first is None or first[1].upper() not in ("VACUUM", "PRAGMA"):
        return False
    match = _VACUUM.fullmatch(_bare(text))
    return (
        match is not None
        and unquoted(match["schema"] or match["of"] or "main").lower() == "main"
        and unquoted(match["pragma"] or "incremental_vacuum").lower() == "incremental_vacuum"
    )


def creates_temporary(text: str) -> bool:
    """Return whether a statement creates a temporary table, view or trigger."""
    return _TEMPORARY.match(_bare(text)) is not None


@_remembered
def placeholders_of(text: str) -> tuple[int, Mapping[int, str]]:
    """Return how many parameters a statement has, and by their places from 0 on their names.

    A name has its sign, as in `:a` and `?1`. A `?` has none.
    """
    count, names, seen = 0, dict[int, str](), set[str]()
    for name in placeholders_in(text):
        if name == "?":
            count += 1
        elif name not in seen:
            seen.add(name)
            place = int(name[1:]) - 1 if name[0] == "?" else count
            names.setdefault(place, name)
            count = max(count, place + 1)
    return count, names


def names_in(text: str) -> set[str]:
    """Return all that may be a name in a statement, in small letters."""
    return {unquoted(token.text).lower() for token in tokens_of(text)}


def functions_in(text: str) -> set[str]:
    """Return the names of the functions that a statement may call, in small letters."""
    texts = [token.text for token in tokens_of(text.lower())]
    return {
        unquoted(token)
        for token, following in pairwise((*texts, ""))
        if following == "(" or token in _OPERATORS
    }


def _bare(text: str) -> str:
    """Return a statement without the space, the comments and the semicolons around it."""
    start = FIRST_WORD.match(text)
    rest = text[start.start(1) if start else 0 :]
    return OPAQUE.sub(lambda part: " " if part[0][0] in "-/" else part[0], rest).strip("; \t\r\n")
