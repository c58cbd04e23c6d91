"""Splits a statement into tokens, so that its clauses can be found. Expressions are not parsed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Final, NamedTuple

PLAIN: Final = r"'[^']*(?:''[^']*)*'"
ESCAPED: Final = r"'[^'\\]*(?:(?:\\.|'')[^'\\]*)*'"
QUOTED: Final = r'"[^"]*(?:""[^"]*)*"'
BACKTICKS: Final = r"`[^`]*(?:``[^`]*)*`"
COMMENT_EDGE: Final = re.compile(r"/\*|\*/")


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
            return self.text[1:-1].replace(self.text[-1] * 2, self.text[-1])
        return self.text if self.kind == "word" else ""


def tokens_of(text: str, dialect: str, *, percent: bool, backslashes: bool) -> Iterator[Token]:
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


def _end_of_comment(text: str, start: int) -> int:
    depth = 1
    for edge in COMMENT_EDGE.finditer(text, start):
        depth += 1 if edge[0] == "/*" else -1
        if not depth:
            return edge.end()
    return len(text)


@cache
def _pattern(dialect: str, *, percent: bool, backslashes: bool) -> re.Pattern[str]:
    string = ESCAPED if backslashes else PLAIN
    if dialect == "postgresql":
        kinds = {
            "comment": r"--[^\n\r]*",
            "nested": r"/\*",
            "value": rf"[eE]{ESCAPED}|{string}|(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?P=tag)",
            "name": QUOTED,
            "mark": r"\$\d+",
        }
    elif dialect == "mysql":
        kinds = {
            "executable": r"/\*M?!",
            "comment": r"(?:--(?=\s|$)|#)[^\n]*|/\*.*?\*/",
            "value": string,
            "name": BACKTICKS + "|" + string.replace("'", '"'),
        }
    else:
        kinds = {
            "comment": r"--[^\n]*|/\*.*?(?:\*/|$)",
            "value": PLAIN,
            "name": rf"{QUOTED}|{BACKTICKS}|\[[^\]]*\]",
            "mark": r"\?\d*|[:@$]\w+",
        }
    if percent:
        kinds["mark"] = r"%(?:\([^)]*\))?[sbt]"
    kinds["number"] = r"\d+(?:\.\d*)?(?:[eE][-+]?\d+)?" + (r"(?!\w)" if dialect == "mysql" else "")
    kinds["word"] = r"[\w$\x80-\U0010ffff]+"
    kinds["sign"] = r"%%|\S"
    choices = "|".join(f"(?P<{kind}>{pattern})" for kind, pattern in kinds.items())
    return re.compile(rf"\s*(?:{choices})", re.DOTALL)
