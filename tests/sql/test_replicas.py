"""Whatever users run on the leader's copy, the other copies hold the same afterwards."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any

import pytest

from quorate.errors import StorageFailed
from quorate.kv.commands import Refusal
from quorate.runtime.real.files import RealLocalFiles
from quorate.sql.entry import Receipt
from quorate.sql.requests import (
    End,
    Rows,
    RunInTransaction,
    RunStatements,
    Statement,
    decode_results,
)
from quorate.sql.server.applying.replica import Base, Replica, copy_to, read_parts, write_parts
from quorate.sql.server.reading.readers import Query
from quorate.sql.server.writing.writer import BatchResult, Write, Writer
from quorate.store.types import ReadConsistency

sync = RealLocalFiles().sync


class Copies:
    """A leader's copy and a follower's, with the log between them."""

    def __init__(self, directory: Path, *, upgraded: bool = True) -> None:
        self.leader = Replica(str(directory / "leader.db"), sync)
        self.follower = Replica(str(directory / "follower.db"), sync)
        self.writer = Writer(self.leader)
        self.log: list[tuple[int, bytes]] = []
        self.sequence = 0
        self.index = 0
        if upgraded:
            self.commit(self.writer.upgrade(self.index, 0))

    def number(self) -> Receipt:
        self.sequence += 1
        return Receipt(7, 0, self.sequence, self.sequence - 1, b"")

    def group(self, *writes: Write) -> list[bytes | Refusal]:
        return self.commit(self.writer.run(writes, self.index, 1_000 * len(self.log)))

    def commit(self, group: BatchResult) -> list[bytes | Refusal]:
        while group.entry:
            self.index += 1
            self.log.append((self.index, group.entry))
            try:
                self.writer.commit(self.index)
            except StorageFailed:  # as a node does when SQLite refuses the commit
                self.leader.apply(self.log[-1:])
            self.follower.apply(self.log[-1:])
            if not group.goes_on:
                break
            group = self.writer.go_on(self.index, 0)
        return group.outcomes

    def run(self, *texts: str | tuple[Any, ...]) -> list[Rows]:
        statements = tuple(
            Statement(text) if isinstance(text, str) else Statement(text[0], (text[1:],))
            for text in texts
        )
        (outcome,) = self.group(Write(statements, self.number()))
        assert isinstance(outcome, bytes), outcome
        return decode_results(outcome)

    def refusal(self, *texts: str) -> str:
        (outcome,) = self.group(Write(tuple(map(Statement, texts)), self.number()))
        assert isinstance(outcome, Refusal)
        return outcome.message

    def agree(self) -> bool:
        """Return whether both copies hold the same, table by table."""
        leader, follower = (dump(each) for each in (self.leader, self.follower))
        assert leader == follower
        return bool(leader)


def query_of(statements: tuple[Statement, ...]) -> Query:
    request = RunStatements(1, "shop", statements, ReadConsistency.STALE, 60, 0, 0, 0, 0)
    return Query(request, None, print)


def dump(replica: Replica) -> dict[Any, list[tuple[Any, ...]]]:
    found = {}
    tables: Any = replica.sqlite.execute("SELECT name, sql FROM sqlite_schema WHERE type = 'table'")
    for name, text in tables.fetchall():
        rowid = "" if "WITHOUT ROWID" in (text or "").upper() else "rowid, "
        own_key = replica.sqlite.execute(
            "SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", (name,)
        ).fetchall()
        columns = "*" if (own_key and not replica.is_upgraded) or "VIRTUAL" in text else f"{rowid}*"
        rows = replica.sqlite.execute(f'SELECT {columns} FROM "{name}"').fetchall()
        found[name] = [(text,), *sorted(rows, key=repr)]
    return found


@pytest.fixture(params=["differences", "changesets"])
def copies(tmp_path: Path, request: pytest.FixtureRequest) -> Copies:
    return Copies(tmp_path, upgraded=request.param == "differences")


def test_what_depends_on_chance_or_time_is_the_same_on_all_copies(copies: Copies) -> None:
    copies.run("CREATE TABLE t(id INTEGER PRIMARY KEY, at DEFAULT CURRENT_TIMESTAMP, x)")
    copies.run("INSERT INTO t(x) VALUES (random()), (hex(randomblob(8))), (uuidv7())")
    copies.run("CREATE TABLE u(id PRIMARY KEY DEFAULT (uuidv7()))")
    copies.run("INSERT INTO u DEFAULT VALUES")
    assert copies.agree()


def test_the_log_of_sqlite_begins_anew_while_others_write(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    for _ in range(20):
        write = Write((Statement("INSERT INTO t VALUES (randomblob(50000))"),), copies.number())
        copies.writer.run([write], copies.index, 0)
        copies.leader.mark(Base(copies.index))  # there is always an open transaction
        copies.index += 1
        copies.writer.commit(copies.index)
    assert Path(f"{copies.leader.path}-wal").stat().st_size < 500_000


def test_the_real_number_that_equals_the_lowest_integer_stays_real(copies: Copies) -> None:
    if not copies.writer.is_upgraded:
        pytest.skip("changesets make an integer of it")
    copies.run("CREATE TABLE t(a INTEGER, b NUMERIC, c REAL, d TEXT, e)")
    low = "-9.223372036854775808e18"
    copies.run(("INSERT INTO t VALUES (?1, ?1, ?1, ?1, ?1 + 0), (1, 1, 1, 1, 1)", low))
    copies.run(("UPDATE t SET a = ?1, b = ?1 WHERE e = 1", low))
    for copy in (copies.leader, copies.follower):
        assert (
            copy.sqlite.execute("SELECT DISTINCT typeof(a), typeof(b) FROM t").get == ("real",) * 2
        )


def test_triggers_and_cascades_run_once(copies: Copies) -> None:
    copies.run(
        "CREATE TABLE log(what)",
        "CREATE TABLE parent(id INTEGER PRIMARY KEY)",
        "CREATE TABLE child(parent REFERENCES parent ON DELETE CASCADE)",
        "CREATE TRIGGER noted AFTER DELETE ON child BEGIN INSERT INTO log VALUES (old.parent); END",
        "INSERT INTO parent VALUES (1), (2)",
        "INSERT INTO child VALUES (1), (1), (2)",
    )
    copies.run("DELETE FROM parent WHERE id = 1")
    assert copies.run("SELECT count(*) FROM log")[0].rows == [(2,)]
    assert copies.agree()


def test_tables_without_a_key_keep_their_rowids(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)", "INSERT INTO t VALUES (1), (2), (3)")
    copies.run("DELETE FROM t WHERE x = 1", "UPDATE t SET x = 9 WHERE x = 2")
    assert copies.agree()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_many_rows_without_a_key_may_change_twice_in_a_transaction(
    seed: int, copies: Copies
) -> None:
    rng = Random(seed)
    copies.run(f"CREATE TABLE t(x {rng.choice(('', 'UNIQUE'))}, y)")
    for _ in range(5):
        statements = (
            f"REPLACE INTO t SELECT value, 0 FROM json_each('{rng.sample(range(900), 300)}')",
            "UPDATE t SET y = y + 1",
            "UPDATE t SET y = y - 1",
            "UPDATE OR REPLACE t SET x = 900 - x",
            "UPDATE t SET x = x + 1000; UPDATE t SET x = 1900 - x",
            "UPDATE OR REPLACE t SET rowid = 500 - rowid",
            "DELETE FROM t WHERE x % 3 = 0",
        )
        copies.run(statements[0], *rng.choices(statements, k=4))
        copies.run(*rng.choices(statements, k=3))
        assert copies.agree()


def test_before_the_upgrade_keys_are_never_null_and_hidden_rowids_unreadable(
    tmp_path: Path,
) -> None:
    copies = Copies(tmp_path, upgraded=False)
    copies.run(
        "CREATE TABLE t(name TEXT PRIMARY KEY, x)", "CREATE TABLE u(a, b, PRIMARY KEY(a, b))"
    )
    assert copies.refusal("INSERT INTO t VALUES (NULL, 1)") == "NOT NULL constraint failed: t.name"
    assert copies.refusal("INSERT INTO u VALUES (1, NULL)") == "NOT NULL constraint failed: u.b"
    assert "rowids differ" in copies.refusal("SELECT rowid FROM t")
    assert copies.agree()


def test_numbers_of_autoincrement_are_given_out_once(copies: Copies) -> None:
    copies.run("CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, x)")
    copies.run("INSERT INTO t(x) VALUES (1), (2)", "DELETE FROM t")
    assert copies.agree()


def test_a_table_made_from_a_query_has_the_same_rows(copies: Copies) -> None:
    copies.run("CREATE TABLE t AS SELECT random() AS a, 'x' AS b UNION ALL SELECT random(), 'y'")
    copies.run("INSERT INTO t VALUES (1, 'z')")
    assert copies.agree()


def test_schema_and_rows_may_change_in_one_transaction(copies: Copies) -> None:
    copies.run(
        "CREATE TABLE t(x)",
        "INSERT INTO t VALUES (1)",
        "ALTER TABLE t ADD COLUMN y DEFAULT 5",
        "INSERT INTO t VALUES (2, 3)",
        "CREATE INDEX i ON t(x)",
        "PRAGMA user_version = 7",
        "UPDATE t SET x = x + 1",
    )
    assert copies.follower.sqlite.pragma("user_version") == 7
    assert copies.agree()


def test_full_text_search_and_r_trees_work_on_every_copy(copies: Copies) -> None:
    copies.run("CREATE VIRTUAL TABLE doc USING fts5(text)", "INSERT INTO doc VALUES ('a b'), ('c')")
    copies.run(
        "CREATE VIRTUAL TABLE area USING rtree(id, x, y)", "INSERT INTO area VALUES (1, 2, 3)"
    )
    copies.run("UPDATE doc SET text = 'b c' WHERE text = 'c'", "DELETE FROM area")
    for copy in (copies.leader, copies.follower):
        copy.sqlite.execute("INSERT INTO doc(doc) VALUES ('integrity-check')")
        assert copy.sqlite.execute("SELECT count(*) FROM doc('b')").fetchall() == [(2,)]
    assert copies.agree()


def test_a_write_that_fails_changes_nothing_and_the_others_of_its_group_take_effect(
    copies: Copies,
) -> None:
    copies.run("CREATE TABLE t(id INTEGER PRIMARY KEY)", "CREATE TABLE c(t REFERENCES t)")
    texts = [
        ("INSERT INTO t VALUES (1)",),
        ("INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (1)"),
        ("INSERT INTO t VALUES (3)", "INSERT OR ROLLBACK INTO t VALUES (1)"),
        ("CREATE TABLE u(x)", "INSERT INTO t VALUES (1)"),
        ("INSERT INTO c VALUES (77)",),
        ("INSERT INTO t VALUES (4)",),
    ]
    outcomes = copies.group(
        *(Write(tuple(map(Statement, each)), copies.number()) for each in texts)
    )
    assert [isinstance(each, bytes) for each in outcomes] == [
        True,
        False,
        False,
        False,
        False,
        True,
    ]
    assert copies.run("SELECT id FROM t ORDER BY id")[0].rows == [(1,), (4,)]
    assert copies.agree()


def test_a_repeated_write_runs_once(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    write = Write((Statement("INSERT INTO t VALUES (random()) RETURNING x"),), copies.number())
    (first,) = copies.group(write)
    assert copies.group(write) == [first]
    assert copies.group(write, write) == [first, first]
    assert copies.run("SELECT count(*) FROM t")[0].rows == [(1,)]


def test_a_copy_remembers_after_a_restart_what_was_written(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    write = Write((Statement("INSERT INTO t VALUES (1)"),), copies.number())
    (first,) = copies.group(write)
    copies.follower.close()
    again = Replica(copies.follower.path, sync)
    again.apply(copies.log)
    assert Writer(again).run([write], len(copies.log), 0).outcomes == [first]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("ATTACH 'other.db' AS other", "can't attach other databases"),
        ("VACUUM INTO 'other.db'", "transaction"),
        ("PRAGMA journal_mode = DELETE", "the nodes choose"),
        ("SELECT load_extension('x')", "not authorized"),
        ("SELECT * FROM sqlite_quorate", "belongs to the replica"),
        ("DELETE FROM sqlite_quorate", "belongs to the replica"),
        ("COMMIT", "already in a transaction"),
        ("SELEC 1", "syntax error"),
    ],
)
def test_what_would_differ_between_copies_is_refused(
    copies: Copies, text: str, reason: str
) -> None:
    assert reason in copies.refusal(text)
    assert reason in copies.refusal(text), "also when the statement is known"
    assert copies.agree()


def test_vacuum_makes_the_files_smaller(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)", "INSERT INTO t VALUES (zeroblob(1000000))", "DELETE FROM t")
    copies.run("VACUUM")
    assert copies.leader.sqlite.pragma("page_count") < 50
    assert copies.follower.sqlite.pragma("page_count") < 50


def test_an_entry_that_was_lost_leaves_nothing_behind(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    copies.writer.run(
        [Write((Statement("INSERT INTO t VALUES (1)"),), copies.number())], copies.index, 0
    )
    copies.writer.roll_back()
    assert copies.run("SELECT * FROM t")[0].rows == []
    assert copies.agree()


def test_an_entry_made_on_another_state_has_no_effect(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    copies.run("INSERT INTO t VALUES (1)")
    late = copies.log[-1][1]
    copies.index = 9
    for copy in (copies.leader, copies.follower):
        copy.apply([(copies.index, late)])
    assert copies.run("SELECT * FROM t")[0].rows == [(1,)]


@pytest.mark.slow
def test_a_copied_file_holds_everything(copies: Copies, tmp_path: Path) -> None:
    copies.run("CREATE TABLE t(x)", "INSERT INTO t VALUES (zeroblob(3000000))")
    index = copy_to(copies.leader.path, str(tmp_path / "copy.db"))
    assert index == copies.leader.state.index
    write_parts(str(tmp_path / "third.db"), read_parts(str(tmp_path / "copy.db")), sync)
    third = Replica(str(tmp_path / "third.db"), sync)
    assert dump(third) == dump(copies.leader)
    assert third.state == copies.leader.state


def test_columns_are_those_of_the_schema_as_it_is_now(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    (before,) = copies.run("SELECT * FROM t")
    copies.run("ALTER TABLE t ADD COLUMN y INTEGER")
    (after,) = copies.run("SELECT * FROM t")
    assert before.columns == (("x", None),)
    assert after.columns == (("x", None), ("y", "INTEGER"))


def test_settings_of_one_client_are_not_those_of_the_next(copies: Copies) -> None:
    copies.run("CREATE TABLE parent(id INTEGER PRIMARY KEY)", "CREATE TABLE c(p REFERENCES parent)")
    careless = Statement("INSERT INTO c VALUES (7)", settings={"foreign_keys": 0})
    outcomes = copies.group(
        Write((careless,), copies.number()),
        Write((Statement("INSERT INTO c VALUES (8)"),), copies.number()),
    )
    assert [isinstance(each, Refusal) for each in outcomes] == [False, True]
    assert "applies to a single connection" in copies.refusal("PRAGMA ignore_check_constraints = 1")
    assert copies.agree()


def test_a_temporary_table_is_gone_after_its_transaction(copies: Copies) -> None:
    copies.run("CREATE TABLE t(x)")
    request = RunInTransaction(
        1,
        "shop",
        1,
        True,
        (
            Statement("CREATE TEMP TABLE new AS SELECT 1 AS x UNION SELECT 2"),
            Statement("CREATE TEMP VIEW seen AS SELECT x FROM new"),
            Statement("INSERT INTO t SELECT x FROM seen"),
        ),
        End.COMMIT,
        30.0,
        *(7, 0, 0, 0),
    )
    group = copies.writer.serve(request, copies.number(), copies.index, 0)
    assert isinstance(group, BatchResult)
    copies.index += 1
    copies.log.append((copies.index, group.entry))
    copies.writer.commit(copies.index)
    copies.follower.apply(copies.log[-1:])
    assert copies.run("SELECT x FROM t")[0].rows == [(1,), (2,)]
    assert "no such table" in copies.refusal("SELECT * FROM new")
    assert copies.agree()


def test_indexes_and_checks_use_the_functions_of_the_nodes(copies: Copies) -> None:
    copies.run(
        "CREATE TABLE t(name CHECK (name REGEXP '^[a-z]+$'), hash AS (md5(name)) STORED)",
        "CREATE INDEX by_end ON t(reverse(name))",
        "INSERT INTO t(name) VALUES ('pear'), ('apple')",
    )
    assert "CHECK constraint failed" in copies.refusal("INSERT INTO t(name) VALUES ('A1')")
    copies.run("UPDATE t SET name = 'plum' WHERE reverse(name) = 'raep'")
    assert copies.agree()


@pytest.mark.parametrize(
    "columns",
    [
        "(id INTEGER PRIMARY KEY, a UNIQUE, b UNIQUE, c)",
        "(id, a UNIQUE, b UNIQUE, c)",
        "(id TEXT PRIMARY KEY, a UNIQUE, b UNIQUE, c) WITHOUT ROWID",
        "(id INTEGER PRIMARY KEY, a, twice AS (2 * a) UNIQUE, b, c)",
    ],
)
def test_a_table_is_refilled_with_its_unique_values_in_any_order(
    copies: Copies, columns: str
) -> None:
    chance = Random(1)
    copies.run(f"CREATE TABLE t{columns}")
    for _ in range(60):
        count = chance.randint(3, 5)
        rows = zip(chance.sample(range(5), count), chance.sample(range(5), count), strict=True)
        insert = "INSERT INTO t(id, a, b, c) VALUES (?, ?, ?, 1.5)"
        copies.run("DELETE FROM t", *((insert, key, *row) for key, row in enumerate(rows)))
        assert copies.agree()
