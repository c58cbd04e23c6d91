"""The guards of a branch read comments, strings and joins as the servers do."""

import pytest

from quorate.transactions.databases.guards import changed_tables, ends_transaction, statements_in


def ends(text: str, *, backslashes=False) -> bool:
    return any(map(ends_transaction, statements_in(text, "postgresql", backslashes=backslashes)))


@pytest.mark.parametrize(
    "text",
    [
        "/* old: /* v1 */ */ COMMIT",
        "-- done\rend work",
        "SELECT 1;; commit and chain",
        "SELECT $a$ $b$ $a$; ABORT",
        "SELECT 1 AS a$b$; ROLLBACK; SELECT 1 AS a$b$",
        r"SELECT '\'; COMMIT; --'",
        "PREPARE /* it */ TRANSACTION 'mine'",
        "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; COMMIT",
    ],
)
def test_an_end_is_found_wherever_it_stands(text: str) -> None:
    assert ends(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "SELECT 1 /* /* */ ; COMMIT */",
        (r"SELECT E'\'; COMMIT', " '"; end"'),
        "ROLLBACK /* only */ WORK TO SAVEPOINT mine",
        "PREPARE mine AS SELECT 1",
        "DO $$ BEGIN NULL; END $$",
        "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END",
    ],
)
def test_words_that_end_nothing_are_accepted(text: str) -> None:
    assert not ends(text)


def test_a_backslash_is_read_as_the_session_is_set() -> None:
    assert not ends(r"SELECT '\'; COMMIT; --'", backslashes=True)


@pytest.mark.parametrize(
    ("text", "tables"),
    [
        ("SELECT * FROM a FOR UPDATE", ""),
        ("WITH x AS (SELECT 1) SELECT REPLACE(n, 1, 2) FROM a", ""),
        ("# note\nINSERT LOW_PRIORITY IGNORE INTO shop.`a``b`(n) SELECT n FROM c", "shop.a`b"),
        ("REPLACE a SET n = 1", "a"),
        ("/*!40101 INSERT INTO a VALUES (1) */", "a"),
        ("LOAD DATA INFILE 'INTO TABLE b' INTO TABLE a", "a"),
        ("SET STATEMENT max_statement_time = 1 FOR UPDATE a SET n = 1", "a"),
        ("WITH x AS (SELECT 1 FROM b) UPDATE a SET n = 1", "a"),
        ("UPDATE a AS x JOIN b y USING (id) SET y.n = IF(x.n = 1, 2, 3)", "b"),
        ("UPDATE a, shop.b SET a.n = 1, shop.b.n = 2 WHERE c.n = 3", "a shop.b"),
        ("UPDATE a JOIN b ON a.id = b.id SET n = 1", "a b"),
        ("DELETE FROM a WHERE id IN (SELECT id FROM b)", "a"),
        ("DELETE y FROM a x JOIN b y USING (id)", "b"),
        ("DELETE FROM y.* USING a x, b y WHERE x.id = y.id", "b"),
        ("SELECT ';'; DELETE FROM a", "a"),
    ],
)
def test_the_tables_that_mariadb_would_change_are_found(text: str, tables: str) -> None:
    statements = statements_in(text, "mysql", backslashes=True)
    found = [".".join(filter(None, name)) for each in statements for name in changed_tables(each)]
    assert found == tables.split()
