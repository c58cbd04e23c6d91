"""Finds the places at which a statement reads a table by its name.

The same word may be a column, an alias, a string, or a table of a WITH clause. Only the tokens
around it show which.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final, NamedTuple

from quorate.sql.lexer import tokens_of

_ENDS_FROM: Final = frozenset(
    ("select", "values", "where", "group", "having", "order", "limit", "returning", "set")
)
"""After these words, a comma is followed by no table."""
_NO_ALIAS: Final = _ENDS_FROM | {
    *("union", "except", "intersect", "on", "using", "indexed", "not"),
    *("join", "natural", "left", "right", "full", "inner", "cross", "outer"),
}


class Token(NamedTuple):
    """A token of a statement. `word` and `name` are in small letters."""

    word: str
    """Its text, unless that has quotes."""
    name: str
    """What it would name."""
    start: int
    end: int


class TableReference(NamedTuple):
    """A place at which a table is read."""

    table: Token
    alias_at: int | None
    """Where an alias can be added. None if it has one, or can't have any."""


class _Level:
    """What is known between a pair of parentheses."""

    def __init__(self, *, in_from: bool) -> None:
        self.in_from = in_from
        self.defined: set[str] = set()
        """The tables of its WITH clause."""
        self.uses: list[tuple[TableReference, bool]] = []
        """Each with whether it names its schema."""

    def left(self) -> list[tuple[TableReference, bool]]:
        """Return the uses that don't mean its own tables."""
        return [(use, full) for use, full in self.uses if full or use[0].name not in self.defined]


_NONE: Final = Token("", "", 0, 0)


class Tokens:
    """The tokens of one statement. Before and after it, there are empty ones."""

    def __init__(self) -> None:
        self._all: list[Token] = []
        self._open: list[int] = []
        self._closing: dict[int, int] = {}

    def __getitem__(self, place: int) -> Token:
        return self._all[place] if 0 <= place < len(self._all) else _NONE

    def add(self, token: Token) -> None:
        """Append a token."""
        if token.word == "(":
            self._open.append(len(self._all))
        elif token.word == ")" and self._open:
            self._closing[self._open.pop()] = len(self._all)
        self._all.append(token)

    @property
    def verb_at(self) -> int:
        """The place of the first word after EXPLAIN."""
        return 0 if self[0].word != "explain" else 3 if self[1].word == "query" else 1

    @property
    def is_in_trigger(self) -> bool:
        """Whether it creates a trigger, whose END has not come yet."""
        first, second, third = (self[self.verb_at + n].word for n in range(3))
        kind = third if second in ("temp", "temporary") else second
        is_trigger = (first, kind) == ("create", "trigger")
        return is_trigger and [each.word for each in self._all[-2:]] != [";", "end"]

    def uses_of(self, names: Container[str]) -> list[TableReference]:
        """Return where a query or a change reads these tables of the main schema."""
        levels, is_table = [_Level(in_from=False)], False
        for place, token in enumerate(self._all):
            level, word, before = levels[-1], token.word, self[place - 1].word
            if token.name in names and self._defines(place):
                level.defined.add(token.name)
            elif (is_table or before == "in") and (found := self._use_at(place, names)):
                level.uses.append(found)
            if word == "(":
                levels.append(_Level(in_from=is_table))
                continue
            if word == ")" and len(levels) > 1:
                levels.pop()
                levels[-1].uses += level.left()
            is_from = word == "from" and before not in ("distinct", "delete")
            level.in_from = is_from or (level.in_from and word not in _ENDS_FROM)
            is_table = is_from or word == "join" or (word == "," and level.in_from)
        return [use for use, _ in levels[0].left()]

    def _after(self, place: int) -> int:
        """Return the place after a name, and after the parentheses that follow it."""
        return self._closing.get(place + 1, place) + 1

    def _defines(self, place: int) -> bool:
        after = self._after(place)
        return (
            self[place - 1].word in ("with", "recursive", ",")
            and self[after].word == "as"
            and self[after + 1].word in ("(", "not", "materialized")
        )

    def _use_at(self, place: int, names: Container[str]) -> tuple[TableReference, bool] | None:
        is_operand = self[place - 1].word == "in"
        has_schema = self[place].name == "main" and self[place + 1].word == "."
        place += 2 * has_schema
        after = self._after(place)
        if self[place].name not in names or self[after].word == ".":
            return None
        is_window = self[after].word == "window" and self[after + 2].word == "as"
        has_alias = self[after].name and self[after].word not in _NO_ALIAS and not is_window
        alias_at = None if has_alias or is_operand else self[after - 1].end
        return TableReference(self[place], alias_at), has_schema


def statements_in(text: str) -> Iterator[Tokens]:
    """Yield the tokens of each statement of a text."""
    tokens = Tokens()
    for token in tokens_of(text):
        part = token.text.lower()
        if part == ";" and not tokens.is_in_trigger:
            yield tokens
            tokens = Tokens()
        elif token.kind in ("name", "value"):
            tokens.add(Token("", part[1:-1] or part, token.start, token.end))
        else:
            tokens.add(Token(part, part if token.kind == "word" else "", token.start, token.end))
    yield tokens
