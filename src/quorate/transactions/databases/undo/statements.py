"""Finds the kind, the table and the clauses of a statement. Its rows are never guessed from it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from functools import cached_property, lru_cache
from typing import Final, NoReturn

from quorate.errors import InvalidRequest
from quorate.sql.lexer import Token, tokens_of

CACHED_LENGTH: Final = 4_000
MODIFIERS: Final = frozenset(
    {"LOW_PRIORITY", "HIGH_PRIORITY", "QUICK", "IGNORE", "INTO", "FROM", "ONLY"}
    | {"OR", "REPLACE", "ABORT", "FAIL", "ROLLBACK"}
)
CHANGES: Final = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "MERGE"})
CREATING: Final = frozenset({"CREATE", "EXECUTE", "INTO", "REFRESH"})
SELECTING: Final = ("WHERE", "ORDER", "LIMIT")
LASTING_SETTINGS: Final = frozenset(
    {"STATEMENT", "AUTOCOMMIT", "PASSWORD", "GLOBAL", "PERSIST", "PERSIST_ONLY"}
    | {"USER_VERSION", "APPLICATION_ID", "SCHEMA_VERSION", "WRITABLE_SCHEMA"}
)
"""With these, SET or PRAGMA commits, runs another statement, or changes what stays."""
NO_FUNCTIONS: Final = frozenset({"VALUES", "IN", "AND", "OR", "NOT", "WHERE", "CAST", "CONFLICT"})


class Kind(Enum):
    """What a statement does to rows."""

    READ = auto()
    LOCK = auto()
    """It reads rows, and keeps others from changing them."""
    INSERT = auto()
    UPDATE = auto()
    DELETE = auto()
    OTHER = auto()
    """Only triggers can tell what it changes."""
    BEGIN = auto()
    SAVEPOINT = auto()
    RELEASE = auto()
    ROLLBACK = auto()
    """It goes back to a savepoint."""


class Statement:
    """One statement. Places in it are the indexes of its tokens."""

    def __init__(self, text: str, dialect: str, *, percent: bool, backslashes: bool) -> None:
        self.text = text
        self.dialect = dialect
        self.percent = percent
        """Whether the driver replaces %s and %% in it."""
        self.tokens = list(tokens_of(text, dialect, percent=percent, backslashes=backslashes))
        while self.tokens and self.tokens[-1].word == ";":
            self.tokens.pop()
        self.end = len(self.tokens)
        self._outer = [
            (place, token.word) for place, token in enumerate(self.tokens) if not token.depth
        ]
        self.words = {token.word for token in self.tokens}
        self.verb = 0
        """Where it begins after a WITH."""
        self.table: tuple[str, ...] = ()
        """The parts of its table's name, or the name of its savepoint."""
        self.table_text = self.alias = ""
        self.source = (0, 0)
        """Where the table and its alias begin and end."""
        self.modifiers: set[str] = set()
        self.reason = ""
        """Why its kind is OTHER."""
        self.kind = self._kind()
        self.returning = self.find("RETURNING", after=self.source[1])

    def word(self, place: int) -> str:
        """Return the keyword or sign at a place, or an empty text."""
        return self.tokens[place].word if 0 <= place < self.end else ""

    def find(self, *words: str, after: int = 0) -> int:
        """Return the first place of one of these words outside of brackets, or the end."""
        found = (place for place, word in self._outer if word in words and place >= after)
        return next(found, self.end)

    def part(self, start: int, end: int) -> str:
        """Return the text from one place to another."""
        return self.text[self.tokens[start].start : self.tokens[end - 1].end] if start < end else ""

    def own(self, sql: str) -> str:
        """Return SQL without placeholders, in the form in which it can be added."""
        return sql.replace("%", "%%") if self.percent else sql

    def values_before(self, place: int) -> int:
        """Return how many positional parameters belong to the text before a place."""
        if not self.percent:
            return sum(token.kind == "mark" for token in self.tokens[:place])
        end = self.tokens[place].start if place < self.end else len(self.text)
        return re.findall("%[%s]", self.text[:end]).count("%s")

    def items(self, start: int, end: int, depth: int = 0) -> list[tuple[int, int]]:
        """Return where the items of a list with commas begin and end."""
        tokens = self.tokens
        commas = [
            n for n in range(start, end) if tokens[n].word == "," and tokens[n].depth == depth
        ]
        return list(zip([start, *(n + 1 for n in commas)], [*commas, end], strict=True))

    @cached_property
    def names(self) -> frozenset[str]:
        """All that may be a name, in lower case."""
        # SQLite takes a string where it expects a name.
        strings = (each.text[1:-1] for each in self.tokens if each.kind == "value")
        found = [
            *(each.name for each in self.tokens),
            *(strings if self.dialect == "sqlite" else ()),
        ]
        return frozenset(name.lower() for name in found if name)

    @cached_property
    def callable_names(self) -> frozenset[str]:
        """The names that may be those of functions or views."""
        has_queries = bool(self.words & {"SELECT", "TABLE", "USING", "COPY"})
        return frozenset(
            self._name(place)
            for place, token in enumerate(self.tokens)
            if token.name
            and (has_queries or self.word(place + 1) == "(")
            and token.word not in NO_FUNCTIONS
            and (self.kind is Kind.LOCK or not self.source[0] <= place < self.source[1])
        )

    @cached_property
    def upserts(self) -> list[int]:
        """Where the assignments begin that an INSERT makes to the rows it meets."""
        return [
            place + 1 + (self.word(place + 1) == "SET")
            for place, word in self._outer
            if word == "UPDATE" and self.word(place - 1) in {"DO", "KEY"}
        ]

    @cached_property
    def assigned(self) -> frozenset[str]:
        """The columns that it gives new values in existing rows, in lower case."""
        starts = [self.source[1] + 1] if self.kind is Kind.UPDATE else self.upserts
        return frozenset(
            token.name.lower() or token.text.strip("'").lower()
            for start in starts
            for first, _ in self.items(start, self.find(*SELECTING, "RETURNING", after=start))
            for token in self.tokens[first : self.find("=", after=first)]
        )

    @property
    def replaces(self) -> bool:
        """Whether it deletes the rows that are in its way."""
        return self.word(self.verb) == "REPLACE" or "REPLACE" in self.modifiers

    def refuse(self, reason: str) -> NoReturn:
        """Raise InvalidRequest."""
        shown = " ".join(self.text[:400].split())
        shown = shown if len(shown) <= 80 else shown[:77] + "..."
        raise InvalidRequest(f"{shown!r} is refused under automatic undo: {reason}")

    def _kind(self) -> Kind:
        first = self.word(0)
        if any(token.kind == "executable" for token in self.tokens):
            self.refuse("it has SQL in a comment")
        if any(self.word(end + 1) != "SET" or first != "SET" for end in self._places(";")):
            self.refuse("it has several statements: run them one by one")
        if first in {"SAVEPOINT", "RELEASE"} or (first == "ROLLBACK" and "TO" in self.words):
            self.table = (self._name(self.end - 1) or self.tokens[-1].text.strip("'"),)
            return Kind[first]
        if first in {"SET", "PRAGMA"}:
            lasting = {name.upper() for name in self.names} & LASTING_SETTINGS
            is_set = lasting and self.words & {"=", "(", "FOR"}
            if self.dialect != "postgresql" and (is_set or self.word(1) == "DEFAULT"):
                self.refuse(f"{first} {min(lasting, default='DEFAULT')} can't be undone")
            return Kind.READ
        if first in {"SHOW", "EXPLAIN", "DESCRIBE", "DESC"} or not self.tokens:
            if self.words & {"ANALYZE", "ANALYSE"} and self.words & (CHANGES | CREATING):
                self.refuse("ANALYZE runs the statement")
            return Kind.READ
        return self._kind_by_verb(first)

    def _kind_by_verb(self, first: str) -> Kind:
        if first == "BEGIN" and self.dialect == "sqlite":
            return Kind.BEGIN
        if first in {"CALL", "DO", "COPY", "MERGE"} and self.dialect == "postgresql":
            is_read = first == "COPY" and self.find("TO") < self.end and not self.words & CHANGES
            return Kind.READ if is_read else self._other(f"{first} does not return its rows")
        if first not in {"SELECT", "WITH", "VALUES", "TABLE", "("} | CHANGES:
            self.refuse(f"{first or 'this'} can't be undone")
        return self._query_or_change()

    def _query_or_change(self) -> Kind:
        if self.word(0) == "WITH":
            self.verb = self.find("SELECT", "VALUES", "TABLE", *CHANGES)
        verb = self.word(self.verb)
        if verb not in CHANGES and any(
            self.word(place - 1) not in {"INSERT", "MERGE"} for place in self._places("INTO")
        ):
            self.refuse("SELECT INTO can't be undone")
        if self.dialect == "postgresql" and (verb == "MERGE" or self._changes_in_with()):
            return self._other("it has changes in a WITH")
        return self._change(verb) if verb in CHANGES else self._query()

    def _changes_in_with(self) -> bool:
        return "WITH" in self.words and any(
            token.depth
            and token.word in CHANGES - {"REPLACE"}
            and self.word(place - 1) in {"(", ")"}
            for place, token in enumerate(self.tokens)
        )

    def _query(self) -> Kind:
        locks = [self.word(place + 1) for place in self._places("FOR")]
        locks += [self.word(place + 2) for place in self._places("LOCK")]
        if not {"UPDATE", "SHARE", "NO", "KEY"}.intersection(locks):
            return Kind.READ
        start = self.find("FROM")
        while self.word(start - 1) == "DISTINCT":
            start = self.find("FROM", after=start + 1)
        ends = (*SELECTING, "OFFSET", "FETCH", "FOR", "LOCK")
        if (
            self.word(0) != "SELECT"
            or self.word(1) == "DISTINCT"
            or self.find("GROUP", "HAVING", "UNION") < self.end
            or not self._read_source(start + 1, ends)
        ):
            self.refuse("it locks rows, and is more than a query of one table")
        return Kind.LOCK

    def _change(self, verb: str) -> Kind:
        place = self.verb + 1
        while self.word(place) in MODIFIERS and not self.modifiers & {"INTO"}:
            self.modifiers.add(self.word(place))
            place += 1
        if verb in {"INSERT", "REPLACE"}:
            self._read_source(place, ())
            return Kind.INSERT if self.table else self._other("its table is not known")
        ends: tuple[str, ...] = ("SET",) if verb == "UPDATE" else (*SELECTING, "RETURNING")
        ends += ("USING",) if self.dialect == "postgresql" and verb == "DELETE" else ()
        is_single = self._read_source(place, ends) and (
            verb == "UPDATE" or "FROM" in self.modifiers
        )
        joins = (n for n, word in self._outer if word == "FROM" and n > self.source[1])
        if not is_single or any(self.word(place - 1) != "DISTINCT" for place in joins):
            return self._other("it names more than one table")
        if "CURRENT" in self.words and self.word(self.find("WHERE") + 2) == "OF":
            return self._other("a cursor selects its row")
        return Kind[verb]

    def _read_source(self, start: int, ends: Sequence[str]) -> bool:
        """Read a table's name and alias. Return whether one of `ends` or nothing follows."""
        place = start
        while self.word(place + 1) == ".":
            place += 2
        parts = tuple(self._name(each) for each in range(start, place + 1, 2))
        if not all(parts):
            return False
        self.table, self.table_text = parts, self.part(start, place + 1)
        self.alias = self.tokens[place].text
        place += 1
        has_as = self.word(place) == "AS"
        if has_as or (ends and self._name(place) and self.word(place) not in ends):
            place += 1 + has_as
            self.alias = self.part(place - 1, min(place, self.end))
        self.source = (start, place)
        return place >= self.end or self.word(place) in ends

    def _name(self, place: int) -> str:
        if place >= self.end:
            return ""
        token = self.tokens[place]
        name = token.name.replace("%%", "%") if self.percent else token.name
        return name.lower() if self.dialect == "postgresql" and token.kind == "word" else name

    def _places(self, word: str) -> Iterable[int]:
        tokens: Sequence[Token] = self.tokens if word in self.words else ()
        return [place for place, token in enumerate(tokens) if token.word == word]

    def _other(self, reason: str) -> Kind:
        self.reason = reason
        return Kind.OTHER


_cached = lru_cache(maxsize=512)(Statement)


def analyse(text: str, dialect: str, *, percent: bool, backslashes: bool) -> Statement:
    """Return what a statement is. Raises InvalidRequest if nothing could undo it."""
    read = _cached if len(text) <= CACHED_LENGTH else Statement
    return read(text, dialect, percent=percent, backslashes=backslashes)
