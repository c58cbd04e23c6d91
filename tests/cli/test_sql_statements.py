"""A script has the same statements, however it is cut into parts."""

from __future__ import annotations

from itertools import chain

from quorate.cli.data.sql_statements import Statements

STATEMENTS = [
    "SELECT 1;",
    "SELECT 'it''s; --', \"a;b\", [c;d], `e;f` /* ; */ FROM t -- ;\n;",
    "CREATE TRIGGER two AFTER INSERT ON t BEGIN\n  SELECT ';';\n  DELETE FROM t;\nEND;",
    "create temp trigger x insert on t begin select case when 1 then 2 end; end;",
    "INSERT INTO t VALUES ('two\nlines;');",
]
BETWEEN = ["-- it's a comment; really\n", "\n", " ; ", "/* it's\n; */", ""]
SCRIPT = "".join(chain.from_iterable(zip(BETWEEN, STATEMENTS, strict=True))) + "SELECT 2"


def test_cuts_do_not_matter() -> None:
    for cut in range(len(SCRIPT)):
        statements = Statements()
        found = statements.add(SCRIPT[:cut]) + statements.add(SCRIPT[cut:])
        assert found == STATEMENTS, SCRIPT[:cut]
        assert statements.rest == "SELECT 2"


def test_a_script_may_come_letter_by_letter() -> None:
    statements = Statements()
    assert [found for letter in SCRIPT for found in statements.add(letter)] == STATEMENTS
