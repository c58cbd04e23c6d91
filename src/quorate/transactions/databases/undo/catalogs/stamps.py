"""PostgreSQL's triggers that only fill in columns of their own row, such as `updated_at`.

A statement returns its rows as such a trigger has left them. So its undo is exact, if the trigger
is turned off meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from quorate.sql.lexer import Token, tokens_of
from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.tables import HOLE, Stamp, Table, refuse

TRIGGERS: Final = f"""
SELECT tgname::text, tgenabled::text, proname::text, lanname::text, prosrc,
    encode(tgargs, 'hex'), tgtype & 3 = 3 AND tgtype & 8 = 0 AND tgrelid = c.oid AND relkind = 'r',
    pg_has_role(COALESCE(CAST({HOLE} AS text)::name, current_user), relowner, 'USAGE')
FROM pg_class c, pg_trigger JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
WHERE c.oid = {HOLE} AND {{}}
"""
"""The last but one value says whether it runs before each inserted or updated row of the table."""
UNIQUE: Final = f"""
SELECT attname::text FROM pg_attribute JOIN pg_index ON indrelid = attrelid AND indisunique
WHERE attrelid = {HOLE} AND attnum = ANY (indkey::int2[])
"""
ENABLE: Final = {"O": "ENABLE", "A": "ENABLE ALWAYS", "R": "ENABLE REPLICA"}


def stamps_of(queries: Queries, oid: int, shown: str, which: str) -> tuple[Stamp, ...]:
    """Return the triggers that meet a condition. Raises InvalidRequest if one is no stamp."""
    found = queries.run(TRIGGERS.format(which), queries.catalog.defaults.get("role"), oid)
    unique = {name for (name,) in queries.run(UNIQUE, oid)}
    stamps = []
    for name, mode, function, language, source, arguments, is_before_row, is_owner in found:
        columns = _assigned(source) if language == "plpgsql" else None
        if (language, source) == ("c", "moddatetime"):
            columns = frozenset([bytes.fromhex(arguments).rstrip(b"\0").decode(errors="replace")])
        if not is_before_row or columns is None or columns & unique:
            refuse(
                shown,
                f"it has triggers whose changes would not be undone: {name} does more than fill "
                "in columns of its own row that are not unique",
            )
        if not is_owner:
            refuse(shown, f"only its owner can turn the trigger {name} off during an undo")
        stamps.append(Stamp(name, ENABLE[mode], function, columns))
    return tuple(stamps)


def _assigned(source: str) -> frozenset[str] | None:
    """Return the columns that a function sets, or None if it has more than IF, := and RETURN."""
    tokens = list(tokens_of(source, "postgresql", percent=False, backslashes=False))
    columns = set()
    for step in _steps(tokens):
        words = [token.word for token in step]
        if words[:2] == ["NEW", "."] and (words[3:4] == ["="] or words[3:5] == [":", "="]):
            columns.add(step[2].name if step[2].kind == "name" else step[2].name.lower())
        elif words not in (["RETURN", "NEW"], ["RETURN", "OLD"], ["END", "IF"], ["END"]):
            return None
    return frozenset(columns)


def _steps(tokens: Sequence[Token]) -> Iterator[list[Token]]:
    """Give the statements of a function, without BEGIN, ELSE and the conditions before them."""
    step: list[Token] = []
    for token in tokens:
        is_condition = bool(step) and step[0].word in {"IF", "ELSIF", "ELSEIF"}
        if token.word == "THEN" and is_condition and not token.depth:
            step = []
        elif token.word == ";":
            yield step
            step = []
        elif step or token.word not in {"BEGIN", "ELSE"}:
            step.append(token)
    if step:
        yield step


@contextmanager
def turned_off(queries: Queries, tables: Sequence[Table]) -> Iterator[None]:
    """Keep the stamps of locked tables from firing. No other transaction ever sees them off."""
    stamps = [(table.name, each) for table in tables for each in table.stamps]
    if not stamps:
        yield
        return
    ((role,),) = queries.run("SELECT current_setting('role')")
    for table, stamp in stamps:
        queries.run(f"ALTER TABLE {table} DISABLE TRIGGER {queries.quoted(stamp.trigger)}")
    yield
    queries.run("SET CONSTRAINTS ALL IMMEDIATE")  # no table can be altered while checks wait
    queries.run(f"SELECT set_config('role', {HOLE}, true)", role)
    for table, stamp in stamps:
        queries.run(f"ALTER TABLE {table} {stamp.enabling} TRIGGER {queries.quoted(stamp.trigger)}")
