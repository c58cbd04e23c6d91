"""Two connections run drawn statements on a cluster and on one SQLite file, and see the same.

After every step all copies equal the file, and no node has had to repair one. For 20,000 steps:

    pytest -m soak tests/sql/test_like_sqlite.py
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Coroutine
from contextlib import closing
from functools import partial
from logging.handlers import BufferingHandler
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, ClassVar, NamedTuple

import apsw
import pytest
from hypothesis import HealthCheck, Phase, note, reject, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test
from tests.conformance.cluster import Cluster
from tests.seeds import seeds_of_run
from tests.sql.grammar import Drawn, Grammar, Relation, quoted, relations_of
from tests.sql.local_reads import count_local_reads
from tests.sql.test_drawn_files import copies_of

from quorate.errors import InvalidRequest, StatementFailed
from quorate.simulation.scheduler import SECOND
from quorate.sql import read_scope
from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.client.database import Database
from quorate.sql.client.syntax import CHANGES, CONTROLS, verb_of
from quorate.sql.names import ROWID_NAMES
from quorate.sql.requests import BUSY, BUSY_SNAPSHOT, ROLLED_BACK

STEPS = 100
"""How many steps one cluster takes."""
SEEDS = st.integers(0, 1 << 32)
HIGHEST_ROWID = (1 << 63) - 1
DRAWN_ROWIDS = range(1 << 32, 1 << 62)
"""Where a random rowid lies, with one exception in a billion."""
INDEX_TABLES = ("_data", "_idx", "_segments", "_segdir", "_docsize")
"""The segments of a full-text index depend on when it was flushed. Searches compare them."""


class Failure(NamedTuple):
    code: int
    message: str


NOT_UTF8 = Failure(apsw.SQLITE_ERROR, "a text is not UTF-8")


class Success(NamedTuple):
    columns: list[str]
    rows: list[str]
    changed: int
    last_row: int


def success(text: str, columns: Any, rows: Any, changed: int, last_row: int) -> Success:
    """Return what is compared. `repr` tells 1 from 1.0, and 0.0 from -0.0."""
    counted = changed if verb_of(text) in CHANGES else 0
    return Success([name for name, _ in columns], sorted(map(repr, rows)), counted, last_row)


def run_on_file(file: apsw.Connection, drawn: Drawn) -> Success | Failure:
    columns: list[Any] = []
    rows: list[Any] = []
    changed = 0

    def describe(cursor: apsw.Cursor, *_: object) -> bool:
        columns[:] = cursor.get_description()
        return True

    try:
        with closing(file.cursor()) as cursor:
            cursor.exec_trace = describe
            for parameters in drawn.parameters:
                rows += cursor.execute(drawn.text, parameters, can_cache=False)
                changed += file.changes()
    except apsw.Error as error:
        if not isinstance(error.__context__, UnicodeError) or not file.in_transaction:
            return Failure(error.extendedresult, str(error))
        return NOT_UTF8
    except UnicodeError:
        return NOT_UTF8
    return success(drawn.text, columns, rows, changed, file.last_insert_rowid())


async def run_on_cluster(connection: DatabaseConnection, drawn: Drawn) -> Success | Failure:
    try:
        got = await connection.run(*drawn)
    except (StatementFailed, InvalidRequest) as error:
        return Failure(getattr(error, "code", 0), str(error))
    return success(drawn.text, got.columns, got.rows, got.changed, got.last_row)


def content(path: Path) -> dict[Any, Any]:
    """Return all that is committed in a file: the schema, and the rows with types and rowids."""
    with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as file:
        schema: Any = file.execute(
            "SELECT type, name, tbl_name, sql, rootpage > 0 FROM sqlite_schema "
            "WHERE name NOT LIKE 'sqlite_quorate%' ORDER BY 1, 2"
        ).fetchall()
        found: dict[Any, Any] = {
            "schema": [each for each in schema if each[1] != "sqlite_sequence"],
            "header": [file.pragma("user_version"), file.pragma("application_id")],
        }
        for kind, name, _, text, is_stored in schema:
            if kind == "table" and is_stored and (rows := rows_of(file, name, text)):
                found["rows", name] = rows
        return found


def rows_of(file: apsw.Connection, table: str, definition: str) -> list[str]:
    listed: Any = file.execute(f"PRAGMA table_xinfo({quoted(table)})").fetchall()
    names = [quoted(each[1]) for each in listed]
    if "WITHOUT ROWID" not in definition and not table.startswith("sqlite_"):
        names += [each for each in ("rowid", "_rowid_", "oid") if quoted(each) not in names][:1]
    # Python can't read text that is no UTF-8.
    values = (f"iif(typeof({each}) = 'text', 'text ' || hex({each}), {each})" for each in names)
    return sorted(map(repr, file.execute(f"SELECT {', '.join(values)} FROM {quoted(table)}")))


def without_segments(found: dict[Any, Any]) -> dict[Any, Any]:
    virtual = [name for kind, name, *_, stored in found["schema"] if kind == "table" and not stored]
    segments = [name + end for name in virtual for end in INDEX_TABLES]
    left = {key: value for key, value in found.items() if key[1] not in segments}
    about_them = tuple(f"('text {name.encode().hex().upper()}'" for name in segments)
    for key in (("rows", "sqlite_stat1"), ("rows", "sqlite_stat4")):
        left[key] = [row for row in left.get(key, ()) if not row.startswith(about_them)]
    return left


def without_drawn_rowids(found: dict[Any, Any]) -> dict[Any, Any]:
    """Hide the rowids that SQLite draws at random in a table that has the highest one.

    Triggers and foreign keys may have copied them to other places.
    """
    tables = {key: rows for key, rows in found.items() if key[0] == "rows"}
    drawn: set[str] = set()
    for rows in tables.values():
        rowids = [last[1] for row in rows if (last := re.search(r" (\d+)\)$", row))]
        if str(HIGHEST_ROWID) in rowids:
            drawn.update(each for each in rowids if int(each) in DRAWN_ROWIDS)

    def hide(row: str) -> str:
        return re.sub(r"\d+", lambda number: "drawn" if number[0] in drawn else number[0], row)

    # The nodes of an R*Tree have them in binary. Its own rows are still compared.
    tables |= {key: [] for key in tables if drawn and key[1].endswith("_node")}
    return found | {key: sorted(map(hide, rows)) for key, rows in tables.items()}


def differences(*contents: dict[Any, Any]) -> dict[Any, list[Any]]:
    """Return for each part that differs what each content has alone."""
    found = {}
    for key in {key for each in contents for key in each}:
        parts = [each.get(key, []) for each in contents]
        if parts != parts[:1] * len(parts):
            found[key] = [[x for x in one if not all(x in p for p in parts)] for one in parts]
    return found


class User:
    """One connection to the cluster, and its twin to the file."""

    def __init__(self, name: str, database: Database, path: Path) -> None:
        self.name = name
        self.connection = DatabaseConnection(database, timeout=0)
        self.has_missed_writes = False
        """Whether the other may have written during its transaction."""
        self.file = apsw.Connection(str(path))
        self.file.pragma("journal_mode", "wal")
        self.file.pragma("synchronous", "off")
        self._relations: list[Relation] = []
        self.creates_virtual_table = False
        """In this step, so that `_relations` lacks it."""

    @property
    def has_virtual_tables(self) -> bool:
        return self.creates_virtual_table or any(e.kind == "virtual" for e in self._relations)

    @property
    def has_broken_view(self) -> bool:
        views = (each for each in self._relations if (each.kind, each.schema) == ("view", "temp"))
        queries = (Drawn(f"SELECT 1 FROM temp.{each.name} LIMIT 0") for each in views)
        return any(isinstance(run_on_file(self.file, each), Failure) for each in queries)

    @property
    def counters(self) -> tuple[int, int]:
        return self.file.changes(), self.file.total_changes()

    def take_counters(self) -> None:
        self.connection.changed, self.connection.changed_in_all = self.counters
        self.connection.last_row = self.file.last_insert_rowid()

    def look(self) -> bool:
        """Let it notice changes of the schema, unless that begins a read transaction."""
        if self.file.in_transaction and not self.file.txn_state("main"):
            return False
        try:
            self.file.execute("SELECT 1 FROM sqlite_schema").fetchall()
        except apsw.CorruptError:
            reject()  # SQLite can damage its temporary schema, with triggers on dropped tables
        return True

    def relations(self) -> list[Relation]:
        """Return what it sees, or saw last."""
        if self.look():
            self._relations = relations_of(self.file)
        return self._relations


class ClusterAndFile(RuleBasedStateMachine):
    steps: ClassVar[int] = 0

    has_replica: ClassVar[bool] = False

    def __init__(self, salt: str) -> None:
        super().__init__()
        self.salt = salt
        self.directory = TemporaryDirectory()
        self.path = Path(self.directory.name, "reference.db")
        self.complaints = BufferingHandler(1_000_000)
        self.complaints.setLevel(logging.ERROR)
        logging.getLogger("quorate").addHandler(self.complaints)
        self.cluster = Cluster()
        self.users: list[User] = []
        self.history: list[Drawn] = []
        self.wait(self.connect())

    async def connect(self) -> None:
        self.client = self.cluster.client()
        self.database = self.client.database("drawn")
        await self.database.batch(["CREATE TABLE gone(x)", "DROP TABLE gone"])
        # Each has its own client then, so that it learns of the other's writes only from the log.
        clients = [self.cluster.client() if self.has_replica else self.client for _ in "AB"]
        self.users = [
            User(name, client.database("drawn", local_replica=self.has_replica), self.path)
            for name, client in zip("AB", clients, strict=True)
        ]
        self.observer = apsw.Connection(str(self.path))

    def teardown(self) -> None:
        logging.getLogger("quorate").removeHandler(self.complaints)
        self.cluster.world._end()
        for user in self.users:
            user.file.close()
        self.observer.close()
        self.directory.cleanup()

    def wait[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        task, scheduler = self.cluster.process.start(work), self.cluster.world.scheduler
        scheduler.run(scheduler.now + 120 * SECOND, task.done)
        assert task.done(), "it hangs"
        return task.result()

    def begin_step(self, number: int) -> tuple[User, Grammar]:
        ClusterAndFile.steps += 1
        # Hypothesis likes to repeat numbers.
        rng = Random(f"{self.salt} {number} {len(self.history)}")
        user = self.users[rng.random() < 0.15]
        user.creates_virtual_table = False
        return user, Grammar(rng, user.relations())

    def run(self, user: User, *statements: Drawn) -> None:
        for drawn in statements:
            note(f"{user.name}: {drawn.text}  {drawn.parameters if '?' in drawn.text else ''}")
            self.history.append(drawn)
            user.creates_virtual_table |= drawn.text.startswith("CREATE VIRTUAL")
            if not user.look() and user.has_missed_writes:
                # SQLite would prepare the statement with a schema that it has cached.
                self.run_on_both(user, Drawn("SELECT 1 FROM sqlite_master WHERE name = ''"))
            # Outside of a transaction, several sets of parameters would share one.
            count = None if user.file.in_transaction else 1
            self.run_on_both(user, Drawn(drawn.text, drawn.parameters[:count]))
            if "defer_foreign_keys" in drawn.text and not user.file.in_transaction:
                self.run_on_both(user, Drawn("BEGIN"))  # where the setting has a meaning
        self.compare_copies()

    def run_on_both(self, user: User, drawn: Drawn) -> None:
        """Compare the outcomes. Each exception here is in the table of differences."""
        file, connection = user.file, user.connection
        other = self.users[user is self.users[0]]
        got = self.wait(run_on_cluster(connection, drawn))
        # A statement that may write needs the writer, even if it then fails or does nothing.
        if got[0] == BUSY and other.file.in_transaction:
            return
        if got[0] == BUSY_SNAPSHOT and user.has_missed_writes:
            return
        if verb_of(drawn.text) == "VACUUM" and isinstance(got, Success) and not file.in_transaction:
            return  # it keeps the rowids
        if verb_of(drawn.text) == "BEGIN" and file.in_transaction:
            drawn = Drawn("BEGIN")  # SQLite would take the lock, and then refuse
        expected = run_on_file(file, drawn)
        # SQLite goes on with the columns cached for a temporary view of a dropped table.
        is_cached = got != expected and "no such" in str(got) and user.has_broken_view
        if is_cached or is_no_reference(file, drawn, expected):
            reject()
        if expected[0] == BUSY_SNAPSHOT:  # the other's writes have left everything as it was
            self.wait(connection.roll_back())
            file.execute("ROLLBACK")
        elif isinstance(expected, Failure) and isinstance(got, Failure):
            assert is_same_failure(got, expected), (got, expected)
        else:
            may_flush = user.has_virtual_tables and isinstance(got, Success)
            is_flush = may_flush and (
                not got.changed or verb_of(drawn.text) in ("UPDATE", "DELETE")
            )
            if is_flush and isinstance(expected, Success):
                got = got._replace(last_row=expected.last_row)  # of an index's own tables
            assert got == expected, (got, expected)
        assert connection.in_transaction == file.in_transaction
        # Counters after a failure, and of what SQLite and virtual tables write for themselves.
        is_indirect = user.has_virtual_tables or any(w in drawn.text for w in ("VIRTUAL", "DROP"))
        if isinstance(expected, Failure) or is_indirect:
            user.take_counters()
        assert (connection.changed, connection.changed_in_all) == user.counters
        user.has_missed_writes &= file.in_transaction
        other.has_missed_writes |= other.file.in_transaction

    def compare_copies(self) -> None:
        expected = without_segments(content(self.path))
        for pause in (0.01, 0.1, 1, 10):  # of virtual time, for the followers
            self.wait(asyncio.sleep(pause))
            copies = [content(each) for each in copies_of(self.cluster)]
            if copies == copies[:1] * 3:
                break
        assert len(copies) == 3
        assert not differences(*copies), "the copies differ"
        assert not [each.getMessage() for each in self.complaints.buffer]
        found = without_segments(copies[0])
        if differences(found, expected):
            assert not differences(*map(without_drawn_rowids, (found, expected)))
            reject()  # the two can't be compared any further

    @initialize(number=SEEDS)
    def begin(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        self.run(self.users[0], Drawn(f"PRAGMA foreign_keys = {grammar.one(0, 1, 1)}"))
        for _ in range(3):
            user, grammar = self.begin_step(number)
            self.run(user, Drawn(grammar.create_table()))

    @rule(number=SEEDS)
    def define(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        self.run(user, grammar.definition())

    @rule(number=SEEDS)
    def write(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        self.run(user, *(grammar.write() for _ in range(grammar.one(1, 2, 4))))

    @rule(number=SEEDS)
    def write_and_read(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        self.run(user, grammar.query(), grammar.write(), grammar.query())

    @rule(number=SEEDS)
    def control(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        control = grammar.control(in_transaction=user.file.in_transaction)
        self.run(user, grammar.one(control, control, grammar.pragma()))

    @rule(number=SEEDS)
    def migrate(self, number: int) -> None:
        """Change the schema and rows in one transaction, and take a part of it back."""
        user, grammar = self.begin_step(number)
        before, within, after = (
            [grammar.one(grammar.write, grammar.definition)() for _ in range(2)] for _ in range(3)
        )
        within += grammar.one([], [], grammar.rebuild())
        middle = Drawn(grammar.one("ROLLBACK TO step", "RELEASE step"))
        steps = (*before, Drawn("SAVEPOINT step"), *within, middle, *after)
        self.run(user, Drawn("BEGIN"), *steps, Drawn("COMMIT"))

    @rule(number=SEEDS)
    def repeat(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        self.run(user, grammar.one(*self.history), grammar.one(*self.history[-8:]))

    @rule(number=SEEDS)
    def disturb(self, number: int) -> None:
        user, grammar = self.begin_step(number)
        event = grammar.one(self.fail_over, self.restart, self.save_and_load, *[None] * 5)
        if event is not None and not hides_rowids(self.observer):
            note(event.__name__)
            self.wait(event())
            self.wait(self.cluster.replicated(self.client))
            for each in self.users:
                self.give_up_transaction(each)
        self.run(user, grammar.write())

    async def fail_over(self) -> None:
        await self.database.execute("SELECT 1")
        about = await self.database.about()
        leader = next(each for each in self.cluster.nodes if about and each.address == about.leader)
        leader.kill()
        await self.database.execute("SELECT 1")
        leader.start()

    async def restart(self) -> None:
        for node in self.cluster.nodes:
            node.kill()
        for node in self.cluster.nodes:
            node.start()
        await self.database.execute("SELECT 1")

    async def save_and_load(self) -> None:
        saved = self.path.with_name("saved.db")
        # `load` refuses what SQLite calls damaged, as an index that a pragma has misled.
        if is_intact(self.observer):
            await self.database.save(saved)
            assert not differences(
                *(without_segments(content(each)) for each in (saved, self.path))
            )
            await self.database.load(saved, replace=True)

    def give_up_transaction(self, user: User) -> None:
        """End the transaction that a fault may have taken. Then it must refuse to go on."""
        if user.file.in_transaction:
            got = self.wait(run_on_cluster(user.connection, Drawn("SELECT 1")))
            if isinstance(got, Failure):
                assert got.code == ROLLED_BACK
                again = self.wait(run_on_cluster(user.connection, Drawn("CREATE TABLE alone(x)")))
                assert again[0] == ROLLED_BACK
            self.wait(user.connection.roll_back())
            user.file.execute("ROLLBACK")
        user.take_counters()


class WithLocalReplicas(ClusterAndFile):
    """Each statement runs in a read scope, and both users read after each step."""

    has_replica = True

    def wait[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        async def in_scope() -> Result:
            with read_scope():
                return await work

        return super().wait(in_scope())

    def run(self, user: User, *statements: Drawn) -> None:
        super().run(user, *statements)
        for each in self.users:
            if not each.file.in_transaction:
                grammar = Grammar(Random(f"{self.salt} {len(self.history)}"), each.relations())
                for _ in range(3):
                    note(f"{each.name}: {(query := grammar.query())}")
                    self.run_on_both(each, query)

    @rule(number=SEEDS)
    def drop(self, number: int) -> None:
        """Drop the database, and load it again."""
        if number % 4 or hides_rowids(self.observer) or not is_intact(self.observer):
            return
        saved = self.path.with_name("saved.db")
        self.wait(self.database.save(saved))
        self.wait(self.database.drop())
        self.wait(self.database.load(saved))
        self.wait(self.cluster.replicated(self.client))
        for each in self.users:
            self.give_up_transaction(each)
        self.run(self.users[0])

    def teardown(self) -> None:
        for user in self.users:
            user.connection.database._replica.close()
        super().teardown()


def is_same_failure(got: Failure, expected: Failure) -> bool:
    """Ours may go on with advice. Of two faults, SQLite may name the other."""
    if got.code == expected.code and got.message.startswith(expected.message):
        return True
    messages = f"{got.message}\n{expected.message}"
    return "no such" in messages and ("it is a view" in messages or "has no column" in messages)


def is_no_reference(file: apsw.Connection, drawn: Drawn, outcome: Success | Failure) -> bool:
    """Return whether SQLite has met a fault of its own, or has drawn a rowid after the highest."""
    if isinstance(outcome, Success):
        return outcome.last_row > 1 << 32 and not 0 <= outcome.last_row - (1 << 62) < 1 << 32
    if outcome.code == apsw.SQLITE_CONSTRAINT_FOREIGNKEY:
        return is_miscounted(file, drawn)
    if outcome.code == apsw.SQLITE_READONLY:
        # At the commit, `query_only` has stopped a full-text index from writing its memory.
        return verb_of(drawn.text) in ("COMMIT", "END", "RELEASE")
    return "malformed database schema" in outcome.message


def is_miscounted(file: apsw.Connection, drawn: Drawn) -> bool:
    """Return whether SQLite refuses a commit for having counted fewer violations than none."""
    if file.in_transaction:
        is_end = verb_of(drawn.text) in CONTROLS
        return is_end and not file.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]
    if verb_of(drawn.text) != "DROP":
        return False
    file.execute("BEGIN")
    is_done = isinstance(run_on_file(file, drawn), Success)
    violations, _ = file.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)
    file.execute("ROLLBACK")
    return is_done and not violations


def hides_rowids(file: apsw.Connection) -> bool:
    """Return whether columns take all names of a table's rowid. Followers number such rows anew."""
    query = (
        "SELECT 1 FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c WHERE t.type = 'table' "
        "AND t.rootpage AND lower(c.name) IN (?, ?, ?) GROUP BY t.name HAVING count(*) = 3"
    )
    return bool(file.execute(query, ROWID_NAMES).fetchall())


def is_intact(file: apsw.Connection) -> bool:
    try:
        return bool(file.pragma("integrity_check") == "ok")
    except apsw.Error:
        return False


def run_steps(
    count: int, number: int, *, at_most: int = STEPS, machine: type[ClusterAndFile] = ClusterAndFile
) -> None:
    """Run examples until they have taken `count` steps together, each `at_most` so many."""
    goal = ClusterAndFile.steps + count
    chosen = settings(
        max_examples=count // at_most,
        stateful_step_count=at_most,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    while ClusterAndFile.steps < goal:
        salt = f"{number} {goal - ClusterAndFile.steps}"
        run_state_machine_as_test(seed(salt)(partial(machine, salt)), settings=chosen)


@pytest.mark.parametrize(
    ("change", "is_noticed"),
    [
        ("", False),
        ("UPDATE t SET a = 'wrong' WHERE a = 'drawn'", True),
        ("DELETE FROM t WHERE a = 'drawn'", True),
        ("UPDATE t SET id = 2 WHERE id = 1", True),
        ("UPDATE copied SET id = id + 1", True),
        ("INSERT INTO copied VALUES (1)", True),
        ("CREATE INDEX more ON t(a)", True),
    ],
)
def test_only_random_rowids_are_left_out_of_the_comparison(
    tmp_path: Path, change: str, *, is_noticed: bool
) -> None:
    common = f"""
        PRAGMA synchronous = off;
        CREATE TABLE t(id INTEGER PRIMARY KEY, a);
        INSERT INTO t VALUES (1, 'first'), ({HIGHEST_ROWID}, 'highest'), (NULL, 'drawn');
        CREATE TABLE copied AS SELECT id FROM t WHERE a = 'drawn';
    """
    contents = []
    for name, statements in (("one", common), ("other", common + change)):
        with closing(apsw.Connection(str(tmp_path / name))) as file:
            file.execute(statements).fetchall()
        contents.append(content(tmp_path / name))
    assert differences(*contents)
    assert bool(differences(*map(without_drawn_rowids, contents))) == is_noticed


@pytest.mark.slow
def test_a_database_behaves_like_a_sqlite_file() -> None:
    run_steps(150, seeds_of_run(1)[0], at_most=30)


@pytest.mark.slow
def test_local_replicas_behave_like_a_sqlite_file(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    local = count_local_reads(monkeypatch)
    run_steps(90, 1, at_most=30, machine=WithLocalReplicas)
    assert len(local) > 50
    assert "local replica" not in caplog.text


@pytest.mark.soak
@pytest.mark.parametrize("number", seeds_of_run(2, first=2))
def test_local_replicas_behave_like_a_sqlite_file_for_long(number: int) -> None:
    run_steps(300, number, machine=WithLocalReplicas)


@pytest.mark.soak
@pytest.mark.parametrize("number", seeds_of_run(20, first=1))
def test_a_database_behaves_like_a_sqlite_file_for_long(number: int) -> None:
    run_steps(1_000, number)
