"""An entry is the difference that a transaction has made, whatever its statements and its size."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random

import apsw
import pytest
from tests.seeds import seeds_of_run
from tests.sql.grammar import Drawn, Grammar, relations_of
from tests.sql.test_like_sqlite import content
from tests.sql.test_replicas import Copies, sync

from quorate.sql.entry import Chunk, decode_entry
from quorate.sql.plain_file import find_damage
from quorate.sql.requests import End, RunInTransaction, Statement
from quorate.sql.server.applying import table_writer
from quorate.sql.server.applying.replica import CopyDiffers, Replica, copy_with_spool
from quorate.sql.server.capture import table_diff, touched_rows
from quorate.sql.server.copies.digests import digests_of
from quorate.sql.server.statements.errors import NeedsWriterError
from quorate.sql.server.writing import entry_maker
from quorate.sql.server.writing.writer import BatchResult, Write

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"
SHAPES = (
    "(a INTEGER PRIMARY KEY AUTOINCREMENT, b UNIQUE, c)",
    "(a TEXT PRIMARY KEY, b UNIQUE, c)",
    "(a, b UNIQUE, c)",
    "(a, b UNIQUE, c, _rowid_, rowid)",
    "(a COLLATE NOCASE PRIMARY KEY, b UNIQUE, c) WITHOUT ROWID",
    "(g AS (a || b), a PRIMARY KEY, b UNIQUE, c) WITHOUT ROWID",
)
COMPUTED = (
    "(g AS (b + 1), a PRIMARY KEY, b) WITHOUT ROWID",
    "(a COLLATE NOCASE, g AS (b + 1), b, PRIMARY KEY(a, b DESC)) WITHOUT ROWID",
    "(a PRIMARY KEY ON CONFLICT REPLACE, b UNIQUE, g AS (b + 1)) WITHOUT ROWID",
    "(a PRIMARY KEY REFERENCES parent ON DELETE CASCADE, b, g AS (b)) WITHOUT ROWID",
)


def shrink_limits(patch: pytest.MonkeyPatch) -> None:
    """Let a few rows take the ways of millions."""
    patch.setattr(entry_maker, "ENTRY_BYTES_MAX", 300)
    patch.setattr(entry_maker, "CHUNK_BYTES", 400)
    patch.setattr(table_diff, "ENTRY_BYTES_MAX", 300)
    patch.setattr(table_diff, "PART_BYTES", 30)
    patch.setattr(table_diff, "COMPARED_BYTES_MAX", 500)
    patch.setattr(table_writer, "DEFERRED_BYTES_IN_MEMORY", 50)
    patch.setattr(touched_rows, "KEY_BYTES_IN_MEMORY", 30)
    patch.setattr(touched_rows, "KEYS_IN_MEMORY", 3)


def assert_equal(copies: Copies) -> None:
    leader, follower = copies.leader, copies.follower
    assert content(Path(leader.path)) == content(Path(follower.path))
    assert digests_of(leader.sqlite) == digests_of(follower.sqlite)


def run_transaction(copies: Copies, statements: list[Drawn], settings: dict[str, int]) -> None:
    """Run each statement, whether the others fail or not, and commit if that is possible."""
    after = copies.index
    for drawn in (*statements, None):
        run = (Statement(*drawn, settings=settings),) if drawn else ()
        end = End.NOT if drawn else End.COMMIT
        request = RunInTransaction(1, "shop", 1, after >= 0, run, end, 30.0, 7, 0, 0, 0)
        outcome, after = copies.writer.serve(request, copies.number(), after, 0), -1
        if isinstance(outcome, BatchResult):
            copies.commit(outcome)
        if not copies.writer.in_transaction:
            break
    copies.writer.roll_back()


def draw_transactions(directory: Path, seed: int, count: int) -> None:
    rng, copies = Random(seed), Copies(directory)
    for _ in range(count):
        copies.leader.sqlite.execute("SELECT 1 FROM sqlite_schema").fetchall()
        grammar = Grammar(rng, relations_of(copies.leader.sqlite))
        kinds = [grammar.write] * 4 + [grammar.definition]
        statements = [rng.choice(kinds)() for _ in range(rng.choice((1, 3, 8)))]
        statements += rng.choice(([], [], [Drawn(grammar.create_table())], grammar.rebuild()))
        if rng.random() < 0.3:
            first, second = sorted(rng.choices(range(len(statements) + 1), k=2))
            statements.insert(second, Drawn("ROLLBACK TO step"))
            statements.insert(first, Drawn("SAVEPOINT step"))
        names = ("foreign_keys", "legacy_alter_table", "recursive_triggers")
        run_transaction(copies, statements, {name: rng.randrange(2) for name in names})
        assert_equal(copies)


@pytest.mark.slow
@pytest.mark.parametrize("as_if_large", [False, True])
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(each, marks=pytest.mark.soak) for each in seeds_of_run(40))]
)
def test_a_follower_equals_the_leader_after_any_transaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, *, as_if_large: bool
) -> None:
    if as_if_large:
        shrink_limits(monkeypatch)
    draw_transactions(tmp_path, seed, 150)


@pytest.mark.parametrize("action", ["RESTRICT", "CASCADE", "NO ACTION"])
def test_the_end_of_temporary_tables_sets_off_no_foreign_key(tmp_path: Path, action: str) -> None:
    copies = Copies(tmp_path)
    statements = (
        "CREATE TABLE deleted(a)",
        "CREATE TEMP TABLE parent(a PRIMARY KEY)",
        f"CREATE TEMP TABLE child(a REFERENCES parent ON DELETE {action})",
        "CREATE TEMP TABLE odd(a REFERENCES missing, b PRIMARY KEY REFERENCES odd)",
        "CREATE TEMP TRIGGER note AFTER DELETE ON child BEGIN INSERT INTO deleted VALUES (1); END",
        "INSERT INTO parent VALUES (1)",
        "INSERT INTO child VALUES (1)",
    )
    run_transaction(copies, [Drawn(each) for each in statements], {"foreign_keys": 1})
    assert copies.run("SELECT * FROM deleted")[0].rows == []
    assert_equal(copies)


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_an_entry_grows_with_the_changed_rows_and_not_with_the_table(
    tmp_path: Path, shape: str
) -> None:
    copies = Copies(tmp_path)
    copies.run(*(f"CREATE TABLE other{each}{SHAPES[0]}" for each in range(30)))
    copies.run(*(f"INSERT INTO other{each}(b) VALUES (1)" for each in range(30)))
    copies.run(f"CREATE TABLE t{shape}", "CREATE VIRTUAL TABLE words USING fts5(body)", "ANALYZE")
    copies.run(f"{NUMBERS.format(2000)} INSERT INTO t(a, b, c) SELECT i, i, zeroblob(500) FROM n")
    for statement, most in {
        "INSERT INTO t(a, b, c) VALUES (5000, 5000, 1)": 150,
        "INSERT INTO t(a, b, c) VALUES (5001, 5001, CAST(x'ff' AS TEXT))": 150,
        "UPDATE t SET b = -b WHERE b = 7": 150,
        "UPDATE t SET b = -b WHERE b BETWEEN 100 AND 199": 3_000,
        "DELETE FROM t WHERE b = 8": 1_100,
        "INSERT INTO words VALUES ('one')": 400,
        "ALTER TABLE t ADD COLUMN d DEFAULT 5": 400,
        "CREATE INDEX i ON t(d)": 400,
        "ALTER TABLE t RENAME TO u": 800,
    }.items():
        copies.run(statement)
        assert len(copies.log[-1][1]) < most, statement
    assert_equal(copies)


@pytest.mark.parametrize("shape", SHAPES)
def test_rows_may_pass_their_unique_values_on_across_parts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shape: str
) -> None:
    shrink_limits(monkeypatch)
    copies = Copies(tmp_path)
    copies.run(f"CREATE TABLE t{shape}")
    copies.run(f"{NUMBERS.format(200)} INSERT INTO t(a, b) SELECT i, i FROM n")
    copies.run("UPDATE t SET b = -b", "UPDATE t SET b = 201 + b, c = CAST(x'ff' AS TEXT)")
    copies.run("UPDATE t SET b = -b", "UPDATE t SET b = 1 - b", "DELETE FROM t WHERE b % 3 = 0")
    assert_equal(copies)


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le", "UTF-16be"])
def test_a_file_may_have_any_encoding_and_a_schema_that_is_no_unicode(
    tmp_path: Path, encoding: str
) -> None:
    broken = {"UTF-8": "e9", "UTF-16le": "00d8", "UTF-16be": "d800"}[encoding]
    for name in ("leader.db", "follower.db"):
        with closing(apsw.Connection(str(tmp_path / name))) as file:
            file.execute(
                f"PRAGMA encoding = '{encoding}'; CREATE TABLE t(a, b /* # */); "
                "PRAGMA writable_schema = 1; "
                f"UPDATE sqlite_schema SET sql = replace(sql, '#', CAST(x'{broken}' AS TEXT))"
            )
    copies = Copies(tmp_path)
    copies.run("CREATE TABLE é(ü PRIMARY KEY)", "CREATE VIEW v AS SELECT 'ö'")
    copies.run(f"INSERT INTO é VALUES ('ä'), (CAST(x'{broken}' AS TEXT)), (x'00')")
    copies.run("ALTER TABLE t ADD COLUMN c", "ALTER TABLE t DROP COLUMN a")
    assert digests_of(copies.leader.sqlite) == digests_of(copies.follower.sqlite)


@pytest.mark.parametrize(
    "meddling",
    [
        "DELETE FROM t WHERE a = 1",
        "DELETE FROM t WHERE a = 2",
        "UPDATE t SET c = 'other' WHERE a = 1",
        "UPDATE t SET b = 7 WHERE a = 1",
        "UPDATE t SET c = 2.0 WHERE a = 2",
        "INSERT INTO t VALUES (3, 9, 9)",
        "ALTER TABLE t ADD COLUMN d",
        "CREATE VIEW v AS SELECT 1",
        "DROP TABLE t",
    ],
)
def test_a_follower_notices_that_it_differs_and_stays_as_it_was(
    tmp_path: Path, meddling: str
) -> None:
    copies = Copies(tmp_path)
    copies.run(f"CREATE TABLE t{SHAPES[0]}", "INSERT INTO t VALUES (1, 1, 1), (2, 2, 2)")
    copies.follower.sqlite.execute(meddling)
    before = digests_of(copies.follower.sqlite)
    assert before != digests_of(copies.leader.sqlite)
    with pytest.raises(CopyDiffers):
        copies.run(
            "UPDATE t SET b = 5 WHERE a = 1; DELETE FROM t WHERE a = 2",
            "INSERT INTO t VALUES (3, 3, 3); CREATE INDEX i ON t(c)",
        )
    assert digests_of(copies.follower.sqlite) == before


@pytest.mark.parametrize("as_if_large", [False, True])
@pytest.mark.parametrize("shape", SHAPES)
def test_followers_store_the_leaders_values_whatever_the_definition_says_now(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shape: str, *, as_if_large: bool
) -> None:
    if as_if_large:
        shrink_limits(monkeypatch)
    for name in ("leader.db", "follower.db"):
        with closing(apsw.Connection(str(tmp_path / name))) as file:
            file.execute(
                f"CREATE TABLE t{shape}; CREATE INDEX i ON t(c); "
                "INSERT INTO t(a, b, c) VALUES (1, 1, NULL), (2, 2, 5), (3, 3, 'no JSON'); "
                "ALTER TABLE t ADD COLUMN d; ALTER TABLE t ADD COLUMN e; "
                "UPDATE t SET d = c; PRAGMA writable_schema = 1; "
                "UPDATE sqlite_schema SET sql = replace(sql, ', d,', ', d TEXT NOT NULL,')"
            )
    copies = Copies(tmp_path)
    for statements in (
        ["UPDATE t SET a = a + 10"],
        ["UPDATE t SET b = -b", "UPDATE t SET b = 4 + b"],
        ["ALTER TABLE t ADD COLUMN v AS (c ->> 'x')", "ALTER TABLE t DROP COLUMN e"],
        ["ALTER TABLE t DROP COLUMN v"],
        [
            "CREATE TABLE u(a, n NUMERIC); INSERT INTO u VALUES ('A', '-9.223372036854775808e18')",
            "CREATE TABLE ä(a); CREATE INDEX j ON ä(a)",
        ],
        [
            "DELETE FROM u",
            "ALTER TABLE u ADD s AS (a LIKE 'a') STORED",
            "INSERT INTO u(a) VALUES ('A')",
        ],
        ["CREATE TABLE Ä(a)"],
    ):
        copies.run(*statements)
        assert digests_of(copies.leader.sqlite) == digests_of(copies.follower.sqlite), statements
    picky = Statement("INSERT INTO u(a) VALUES ('A')", settings={"case_sensitive_like": 1})
    copies.group(Write((picky,), copies.number()))
    copies.run("CREATE INDEX k ON u(a) WHERE a LIKE 'a'", "INSERT INTO u(a) VALUES ('A')")
    assert copies.follower.sqlite.execute("SELECT s FROM u").fetchall() == [(1,), (0,), (1,)]
    assert find_damage(copies.follower.path, indexes=True) == ""


def test_a_statement_that_was_prepared_outside_of_a_write_reports_its_rows(tmp_path: Path) -> None:
    copies = Copies(tmp_path)
    copies.run("CREATE TABLE t AS SELECT 1", "CREATE VIRTUAL TABLE words USING fts5(body)")
    with pytest.raises(NeedsWriterError):
        copies.writer._connection.run(Statement("DELETE FROM t"))
    copies.run("DELETE FROM t")
    assert_equal(copies)


def test_a_copy_that_lacks_earlier_entries_applies_no_later_one(tmp_path: Path) -> None:
    copies = Copies(tmp_path)
    copies.run("CREATE TABLE t(x)")
    copies.run("CREATE TABLE u(x)")
    with pytest.raises(CopyDiffers, match="lacks the entries"):
        Replica(str(tmp_path / "empty.db"), sync).apply(copies.log[-1:])


def test_what_sqlite_counts_and_does_not_report_sends_the_whole_database(tmp_path: Path) -> None:
    copies = Copies(tmp_path)
    copies.run("CREATE TABLE t(x)", "CREATE INDEX i ON t(x)", "CREATE TABLE u AS SELECT 1")
    sqlite = copies.writer._connection.sqlite
    sqlite.create_scalar_function("deafen", lambda: sqlite.preupdate_hook(None))
    copies.run("SELECT deafen()", "INSERT INTO t VALUES (1)")
    assert copies.follower.sqlite.execute("SELECT x FROM t").fetchall() == [(1,)]
    assert_equal(copies)


@pytest.mark.slow
def test_the_upgrade_makes_hidden_rowids_equal_and_changes_no_value(tmp_path: Path) -> None:
    copies = Copies(tmp_path, upgraded=False)
    copies.run(f"CREATE TABLE t{SHAPES[1]}", f"CREATE TABLE u{SHAPES[0]}")
    copies.run(f"{NUMBERS.format(4500)} INSERT INTO t SELECT hex(randomblob(8)), i, i FROM n")
    copies.run("INSERT INTO u(b) VALUES (1)", "DELETE FROM t WHERE b % 7 = 0", "ANALYZE")
    assert digests_of(copies.leader.sqlite) != digests_of(copies.follower.sqlite)
    copies.follower.sqlite.execute("UPDATE t SET c = 'only here' WHERE b = 1")
    copies.commit(copies.writer.upgrade(copies.index, 0))
    copies.follower.sqlite.execute("UPDATE t SET c = 1 WHERE c = 'only here'")
    assert copies.follower.sqlite.changes() == 1
    assert_equal(copies)
    assert copies.run("SELECT min(rowid) FROM t")[0].rows == [(1,)]


def test_a_large_transaction_goes_on_after_restarts_and_on_a_new_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_limits(monkeypatch)
    copies = Copies(tmp_path)
    fill = f"CREATE TABLE t AS {NUMBERS.format(200)} SELECT i FROM n"
    copies.run("CREATE TABLE first(x)")
    # A leader has died within this one.
    lost = copies.writer.run([Write((Statement(fill),), copies.number())], copies.index, 0)
    copies.commit(BatchResult([], lost.entry))
    copies.writer.roll_back()
    begun = len(copies.log)
    copies.follower.close()
    copies.follower = Replica(str(tmp_path / "other.db"), sync)
    copies.follower.apply(copies.log)
    copies.run(fill)
    chunks = copies.log[begun:-1]
    assert len(chunks) > 3
    assert all(isinstance(decode_entry(data).parts[0], Chunk) for _, data in chunks)
    path = str(tmp_path / "follower.db")
    for place, entry in enumerate(copies.log[begun:]):  # each entry comes only once
        with closing(Replica(path, sync)) as replica:
            assert not replica.sqlite.table_exists("main", "t")
            replica.apply([entry])
        with Path(f"{path}-spool").open("ab") as spool:
            spool.write(b"the beginning of a chunk that a crash has cut")
        if place == 2:
            copy_with_spool(path, path := str(tmp_path / "new.db"))
    with closing(Replica(path, sync)) as replica:
        assert digests_of(replica.sqlite) == digests_of(copies.leader.sqlite)
    assert not list(tmp_path.glob("[lon]*-spool"))


@pytest.mark.slow
@pytest.mark.parametrize("shape", COMPUTED)
def test_no_change_of_a_table_with_virtual_columns_is_missed(tmp_path: Path, shape: str) -> None:
    rng, copies = Random(1), Copies(tmp_path)
    values = ("1", "1.0", "2", "0.0", "-0.0", "'a'", "'A'", "x'61'", "CAST(x'ff' AS TEXT)")
    forms = (
        "INSERT OR {0} INTO t(a, b) VALUES ({1}, {2})",
        "INSERT OR {0} INTO t(a, b) VALUES ({1}, {2}), ({2}, {1}) RETURNING 1",
        "UPDATE OR {0} t SET a = {1} WHERE b = {2}",
        "UPDATE OR {0} t SET b = {1} WHERE a = {2}",
        "DELETE FROM t WHERE a = {1}",
        "INSERT OR {0} INTO parent VALUES ({1})",
        "DELETE FROM parent WHERE a = {1}",
        "SAVEPOINT step",
        "ROLLBACK TO step",
    )
    copies.run("CREATE TABLE parent(a PRIMARY KEY)", f"CREATE TABLE t{shape}")
    for _ in range(60):
        drawn = [
            form.format(rng.choice(("REPLACE", "FAIL", "IGNORE")), *rng.choices(values, k=2))
            for form in rng.choices(forms, k=rng.choice((1, 6)))
        ]
        run_transaction(copies, list(map(Drawn, drawn)), {"foreign_keys": rng.randrange(2)})
        assert digests_of(copies.leader.sqlite) == digests_of(copies.follower.sqlite), drawn
    assert copies.run("SELECT name FROM temp.sqlite_schema")[0].rows == []


@pytest.mark.parametrize(
    "undone", ["DROP TABLE t", "ALTER TABLE t DROP COLUMN c", "ALTER TABLE t RENAME TO u"]
)
def test_a_change_of_the_schema_that_was_rolled_back_is_in_no_entry(
    tmp_path: Path, undone: str
) -> None:
    copies = Copies(tmp_path)
    copies.run("CREATE TABLE t(a, b, c)", "INSERT INTO t VALUES (1, 1, 1), (2, 2, 2)")
    update = "UPDATE t SET b = 7 WHERE a = 1"
    statements = (update, "SAVEPOINT step", undone, "CREATE TABLE v(a)", "ROLLBACK TO step")
    run_transaction(copies, list(map(Drawn, statements)), {})
    (part,) = decode_entry(copies.log[-1][1]).parts
    assert (part.clears, len(part.updated)) == (False, 1)
    assert_equal(copies)
