"""The rules of SQL's text: quotes, comments, placeholders, and where a statement ends.

Nothing else spells them out. All of it is for SQLite, and `tokens_of` also for PostgreSQL and
MySQL. Expressions are not parsed. The time grows only with the length of the text, also for quotes
and comments that never end.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Final, NamedTuple

_STRING: Final = r"(?>'[^']*+'?)++"
_ESCAPED: Final = r"'[^'\\]*(?:(?:\\.|'')[^'\\]*)*'"
_DOUBLE_QUOTES: Final = r'(?>"[^"]*+"?)++'
_BACKTICKS: Final = r"(?>`[^`]*+`?)++"
_NAME: Final = rf"{_DOUBLE_QUOTES}|{_BACKTICKS}|\[[^\]]*+\]?"
_COMMENT: Final = r"--[^\n]*+|/\*(?s:.*?)(?:\*/|\Z)"
_LETTER: Final = r"[\w$\x80-\U0010ffff]"
_PLACEHOLDER: Final = rf"\?[0-9]{{0,9}}|[:@$](?>{_LETTER}|::)++(?:\([^\s()]*+\))?"
_SPACE: Final = rf"(?>[\s\ufeff]++|{_COMMENT})*+"
_OPAQUE: Final = f"{_STRING}|{_NAME}|{_COMMENT}"

NAME: Final = f"(?:{_LETTER}+|{_STRING}|{_NAME})"
"""A pattern for a name. SQLite also takes a string as one."""
OPAQUE: Final = re.compile(_OPAQUE)
"""Finds strings, quoted names and comments: all in which words and signs have no meaning."""
OPAQUE_OR_SEMICOLON: Final = re.compile(f"{_OPAQUE}|;")
FIRST_WORD: Final = re.compile(rf"(?>[\s;\ufeff]++|{_COMMENT})*+(\w*)")
TRIGGER: Final = re.compile(
    rf"{_SPACE}(?:EXPLAIN{_SPACE}(?:QUERY{_SPACE}PLAN{_SPACE})?)?"
    rf"CREATE{_SPACE}(?:TEMP(?:ORARY)?{_SPACE})?TRIGGER\b",
    re.IGNORECASE,
)
"""Matches the start of the only statement that has semicolons inside."""
_TRIGGER_END: Final = re.compile(rf"{_SPACE}END{_SPACE};", re.IGNORECASE)
_ONLY_SPACE: Final = re.compile(_SPACE)
_EMPTY_STATEMENTS: Final = re.compile(rf"(?>{_SPACE};)*+")
_UP_TO_SEMICOLON: Final = re.compile(rf"""(?>[^;'"`\[/-]++|{_OPAQUE}|[/-])*+;?""")
_NEXT_PLACEHOLDER: Final = re.compile(
    rf"""(?>[^?:@$'"`\[/-]++|{_OPAQUE}|[/-]|(?<={_LETTER})\$)*+({_PLACEHOLDER})"""
)
_COMMENT_EDGE: Final = re.compile(r"/\*|\*/")


class Token(NamedTuple):
    """A word, a quoted name, a value, a placeholder, or a sign."""

    kind: str
    text: str
    word: str
    """Words in upper case, and signs. Empty for all that can't be a keyword."""
    start: int
    end: int
    depth: int
    """How many brackets are around it."""

    @property
    def name(self) -> str:
        """What it names, without quotes. Empty if it is no name."""
        if self.kind == "name":
            return unquoted(self.text)
        return self.text if self.kind == "word" else ""


def tokens_of(
    text: str, dialect: str = "sqlite", *, percent: bool = False, backslashes: bool = False
) -> Iterator[Token]:
    """Give all tokens but comments. `percent` says whether %s is a placeholder."""
    match = _pattern(dialect, percent=percent, backslashes=backslashes).match
    place = depth = 0
    last = ""
    while found := match(text, place):
        kind, place = found.lastgroup or "", found.end()
        part = found[kind]
        if kind == "nested":
            place = _end_of_comment(text, place)
        elif kind != "comment":
            # After a dot, a reserved word is a name.
            word = part.upper() if kind == "sign" or (kind == "word" and last != ".") else ""
            depth -= word in {")", "]"}
            yield Token(kind, part, word, found.start(kind), place, depth)
            depth += word in {"(", "["}
            last = word


def unquoted(name: str) -> str:
    """Return a name or a string without its quotes, if it has any."""
    quote = name[:1]
    if quote == "[":
        return name[1:-1]
    return name[1:-1].replace(quote * 2, quote) if quote in ("'", '"', "`") else name


def skip_space(text: str, start: int = 0) -> int:
    """Return the position after the space and the comments at `start`."""
    return _skip(_ONLY_SPACE, text, start)


def statements_of(script: str) -> Iterator[str]:
    """Split a script into its statements. Each keeps the comments before it, and its semicolon.

    The last one may be incomplete.
    """
    end = 0
    while skip_space(script, start := _skip(_EMPTY_STATEMENTS, script, end)) < len(script):
        end = _skip(_UP_TO_SEMICOLON, script, start)
        is_open = TRIGGER.match(script, start) is not None
        while is_open and end < len(script):
            last, end = end, _skip(_UP_TO_SEMICOLON, script, end)
            is_open = _TRIGGER_END.fullmatch(script, last, end) is None
        yield script[start:end]


def placeholders_in(text: str) -> Iterator[str]:
    """Give the placeholders of a statement in order, each with its sign."""
    position = 0
    while found := _NEXT_PLACEHOLDER.match(text, position):
        position = found.end()
        yield found[1]


def _skip(pattern: re.Pattern[str], text: str, start: int) -> int:
    found = pattern.match(text, start)
    assert found is not None
    return found.end()


def _end_of_comment(text: str, start: int) -> int:
    depth = 1
    for edge in _COMMENT_EDGE.finditer(text, start):
        depth += 1 if edge[0] == "/*" else -1
        if not depth:
            return edge.end()
    return len(text)


@cache
def _pattern(dialect: str, *, percent: bool, backslashes: bool) -> re.Pattern[str]:
    string, space = _ESCAPED if backslashes else _STRING, r"\s*+"
    if dialect == "postgresql":
        kinds = {
            "comment": r"--[^\n\r]*",
            "nested": r"/\*",
            "value": rf"[eE]{_ESCAPED}|{string}|(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?P=tag)",
            "name": _DOUBLE_QUOTES,
            "mark": r"\$\d+",
        }
    elif dialect == "mysql":
        kinds = {
            "executable": r"/\*M?!",
            "comment": r"(?:--(?=\s|$)|#)[^\n]*|/\*.*?\*/",
            "value": string,
            "name": _BACKTICKS + "|" + string.replace("'", '"'),
        }
    else:
        kinds = {"comment": _COMMENT, "value": _STRING, "name": _NAME, "mark": _PLACEHOLDER}
        space = r"[ \t\n\v\f\r\ufeff]*+"  # the other spaces of Unicode are letters to SQLite
    if percent:
        kinds["mark"] = r"%(?:\([^)]*\))?[sbt]"
    kinds["number"] = r"\d+(?:\.\d*)?(?:[eE][-+]?\d+)?" + (r"(?!\w)" if dialect == "mysql" else "")
    kinds["word"] = f"{_LETTER}+"
    kinds["sign"] = r"%%|\S"
    choices = "|".join(f"(?P<{kind}>{pattern})" for kind, pattern in kinds.items())
    return re.compile(f"{space}(?:{choices})", re.DOTALL)
