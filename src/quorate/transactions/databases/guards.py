"""Reads from a branch's statements what must be refused before the server sees them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, dropwhile, islice, pairwise, takewhile
from typing import Final, TypeAlias

from quorate.sql.lexer import Token, tokens_of, unquoted
from quorate.transactions.current import check_may_write, is_step_with_undo

TableName: TypeAlias = tuple[str, str]
"""A database, which is empty for the current one, and a table."""
Control: TypeAlias = tuple[str, str]
"""The first word of a statement about a savepoint, and the savepoint's name."""
CHANGES: Final = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD"})
WITHOUT_WRITES: Final = frozenset(
    {"", "SELECT", "VALUES", "TABLE", "(", "SHOW", "DESCRIBE", "EXPLAIN", "SET", "PRAGMA", "LOCK"}
    | {"SAVEPOINT", "RELEASE", "ROLLBACK", "DECLARE", "FETCH", "CLOSE", "DEALLOCATE"}
)
"""How the statements begin that change no rows, unless they call a function that does."""
MODIFIERS: Final = frozenset(
    {"LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "QUICK", "IGNORE", "INTO", "HISTORY"}
)
BEFORE_TABLE: Final = frozenset({",", "JOIN", "STRAIGHT_JOIN"})
AFTER_TABLES: Final = frozenset({"SET", "WHERE", "ORDER", "LIMIT", "RETURNING"})


def statements_in(text: str, dialect: str, *, backslashes: bool) -> Iterator[Iterator[Token]]:
    """Give the tokens of each statement. Those of a text with one are read only when asked for."""
    tokens = tokens_of(text, dialect, percent=False, backslashes=backslashes)
    if ";" not in text:
        yield tokens
        return
    statement: list[Token] = []
    is_in_body = False
    for token in tokens:
        last = statement[-1].word if statement else ""
        if token.word == ";" and not token.depth and not is_in_body:
            yield iter(statement)
            statement = []
            continue
        if (last, token.word) == ("BEGIN", "ATOMIC") and statement[0].word == "CREATE":
            is_in_body = True
        elif token.word == "END" and last in {";", "ATOMIC"}:
            is_in_body = False
        statement.append(token)
    yield iter(statement)


def ends_transaction(statement: Iterator[Token]) -> bool:
    """Return whether a statement ends a transaction, or begins one."""
    first, *rest = [token.word for token in islice(_runnable(statement), 3)] or [""]
    if first == "ROLLBACK":
        return "TO" not in rest
    if first == "BEGIN":
        return rest[:1] != ["NOT"]  # MariaDB's BEGIN NOT ATOMIC is a block
    if first == "PREPARE":
        return rest[:1] == ["TRANSACTION"]
    return first in {"COMMIT", "END", "ABORT", "START", "XA"}


def may_write(statement: Iterator[Token]) -> bool:
    """Return whether a statement says that it changes something."""
    words = (token.word for token in _runnable(statement))
    if (first := next(words, "")) != "WITH":
        return first not in WITHOUT_WRITES
    changes = {"INSERT", "UPDATE", "DELETE", "MERGE"}
    return any(word in changes and last in {"(", ")"} for last, word in pairwise(words))


def control_in(statement: Iterator[Token], branch: str) -> Control | None:
    """Return what a branch's statement does to a savepoint. Raises as `check_may_write` does."""
    head = list(islice(statement, 5))
    if is_step_with_undo(branch) and may_write(chain(head, statement)):
        check_may_write(branch)
    words = [token for token in head if token.word != ";"]
    if words and words[0].word in {"SAVEPOINT", "RELEASE", "ROLLBACK"}:
        return words[0].word, unquoted(words[-1].text).lower()
    return None


def changed_tables(statement: Iterator[Token]) -> list[TableName]:
    """Return the tables that a statement of MariaDB or MySQL names in order to change them."""
    tokens = _runnable(statement)
    verb = next(tokens, None)
    if verb is not None and verb.word in {"WITH", "SET", "ANALYZE"}:
        verbs = CHANGES | {"SELECT"}
        verb = next((each for each in tokens if each.word in verbs and not each.depth), None)
    if verb is None or verb.word not in CHANGES:
        return []
    if verb.word == "LOAD":
        tokens = islice(dropwhile(lambda each: each.word != "TABLE", tokens), 1, None)
    tokens = dropwhile(lambda each: each.word in MODIFIERS, tokens)
    if verb.word not in {"UPDATE", "DELETE"}:
        return list(_tables(list(islice(tokens, 3))).values())[:1]
    sources = list(takewhile(lambda each: each.depth or each.word not in AFTER_TABLES, tokens))
    if verb.word == "DELETE":
        return _deleted_from(sources)
    tables = _tables(sources)
    return _chosen(tables, _assigned(tokens) if len(set(tables.values())) > 1 else [""])


def _runnable(tokens: Iterator[Token]) -> Iterator[Token]:
    """Leave out the beginning of MariaDB's `/*! ... */`, and the version that may follow it."""
    is_version = False
    for token in tokens:
        if token.kind != "executable" and not (is_version and token.kind == "number"):
            yield token
        is_version = token.kind == "executable"


def _deleted_from(tokens: Sequence[Token]) -> list[TableName]:
    """Read `FROM table`, `a, b FROM tables` and `FROM a, b USING tables`."""
    divider = "FROM"
    if tokens and tokens[0].word == "FROM":
        tokens, divider = tokens[1:], "USING"
    named = list(takewhile(lambda each: each.word != divider, tokens))
    targets = list(_tables(named).values())
    if len(named) == len(tokens):
        return targets[:1]
    return _chosen(_tables(tokens[len(named) + 1 :]), (table for _, table in targets))


def _tables(tokens: Sequence[Token]) -> dict[str, TableName]:
    """Return the tables of a list with joins, by all that may be their aliases."""
    found: dict[str, TableName] = {}
    for place, token in enumerate(tokens):
        is_first = not place or tokens[place - 1].word in BEFORE_TABLE
        if is_first and token.name and not token.depth:
            rest = [each for each in tokens[place + 1 : place + 5] if each.word != "AS"]
            table = ("", token.name)
            if len(rest) > 1 and rest[0].word == "." and rest[1].name:
                table, rest = (token.name, rest[1].name), rest[2:]
            found.setdefault(table[1], table)
            if rest and rest[0].name:
                found[rest[0].name] = table
    return found


def _assigned(tokens: Iterable[Token]) -> Iterator[str]:
    """Give the alias before each column that follows SET, or an empty text if it has none."""
    column: list[str] | None = []
    for token in takewhile(lambda each: each.depth or each.word not in AFTER_TABLES, tokens):
        if column is None:
            column = [] if token.word == "," and not token.depth else None
        elif token.word == "=":
            yield column[-2] if len(column) > 1 else ""
            column = None
        elif token.name:
            column.append(token.name)


def _chosen(tables: dict[str, TableName], aliases: Iterable[str]) -> list[TableName]:
    """Return the tables with these aliases. An unknown alias may mean any of them."""
    found = [tables.get(alias) for alias in aliases]
    return list(dict.fromkeys(tables.values() if None in found else filter(None, found)))
