"""Clients find out what a SQL text does without a parser for all of SQL."""

from __future__ import annotations

import pytest

from quorate.sql.client.syntax import (
    Control,
    control_of,
    placeholders_of,
    pragma_of,
    verb_of,
)
from quorate.sql.lexer import statements_of


@pytest.mark.parametrize(
    ("text", "verb"),
    [
        ("  -- a note\n /* and */ select 1", "SELECT"),
        ("WITH a AS (SELECT 'delete' FROM b) INSERT INTO c SELECT * FROM a", "INSERT"),
        ("with a(x) as (values (1)) select replace(x, 1, 2) from a", "SELECT"),
        ("", ""),
    ],
)
def test_the_verb_says_whether_a_statement_changes_rows(text: str, verb: str) -> None:
    assert verb_of(text) == verb


@pytest.mark.parametrize(
    ("text", "control"),
    [
        ("begin", Control("BEGIN", "")),
        ("BEGIN IMMEDIATE TRANSACTION;", Control("BEGIN", "IMMEDIATE")),
        ("/* done */ End", Control("COMMIT", "")),
        ('ROLLBACK TO SAVEPOINT "A b" -- again', Control("ROLLBACK TO", "A b")),
        ('SAVEPOINT"a ""--"" b"', Control("SAVEPOINT", 'a "--" b')),
        ("RELEASE a", Control("RELEASE", "a")),
        ("BEGIN SOMETHING", None),
    ],
)
def test_statements_that_begin_or_end_something_are_known(
    text: str, control: Control | None
) -> None:
    assert control_of(text) == control


def test_a_pragma_has_a_name_and_maybe_a_value() -> None:
    assert pragma_of("PRAGMA main.foreign_keys = ON;") == ("foreign_keys", "ON")
    assert pragma_of("pragma table_info('t')") == ("table_info", "t")
    assert pragma_of("PRAGMA foreign_keys") == ("foreign_keys", None)


def test_a_script_ends_its_statements_where_sqlite_does() -> None:
    trigger = "CREATE TRIGGER a AFTER INSERT ON b BEGIN SELECT 1; SELECT 2; END;"
    script = f"SELECT ';' ;; {trigger} -- a; note\n; SELECT 3"
    assert [text.strip() for text in statements_of(script)] == ["SELECT ';' ;", trigger, "SELECT 3"]


def test_placeholders_are_found_outside_of_text() -> None:
    assert placeholders_of("SELECT :a, ':b', @c, ?, x$y, ?5, $d, ?1 -- :e\n, :a") == (
        6,
        {0: ":a", 1: "@c", 4: "?5", 5: "$d"},
    )
