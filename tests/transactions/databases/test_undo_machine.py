"""After an undo, a dump of the database equals the one before, whatever the statements were.

A statement may be refused instead. An undo may be refused only after others have written, and then
changes nothing. The rows of others always stay.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, Final, TypeAlias

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    rule,
    run_state_machine_as_test,
)
from sqlalchemy import Connection, Engine, create_engine, event, select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.seeds import SEED
from tests.transactions.databases import undo_grammar as grammar

from quorate.errors import InvalidRequest, RowChanged
from quorate.transactions.databases.undo import branch as branches

STEPS: Final = 40
DRIVERS: Final = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": ""}
NAMES: Final = count()
Dump: TypeAlias = set[tuple[str, tuple[tuple[str, str], ...]]]
"""Each row with its table, and the text of each column."""


class Base(DeclarativeBase):
    """The models of this module."""


class Item(Base):
    """Some columns of the drawn table."""

    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    code: Mapped[int | None]
    n: Mapped[int | None]


def add_items(session: Session) -> None:
    session.add_all([Item(id=None, n=1), Item(n=2), Item(id=30 + next(NAMES) % 9, n=3)])


def change_items(session: Session) -> None:
    for item in session.scalars(select(Item).where(Item.id < 9)):
        item.n = (item.n or 0) + 1


def delete_an_item(session: Session) -> None:
    for item in session.scalars(select(Item).where(Item.id > 0).order_by(-Item.id).limit(1)):
        session.delete(item)


def swap_codes(session: Session) -> None:
    items = session.scalars(select(Item).where(Item.id > 0).order_by(Item.id).limit(2)).all()
    if len(items) == 2:
        first, second = items
        for item, code in ((first, None), (second, first.code), (first, second.code)):
            item.code = code
            session.flush()


async def allow(_number: int, _rows: Sequence[str]) -> None:
    """Claim rows that nobody else has."""


def only(dump: Dump, other: Dump) -> Dump:
    """Return a dump with the columns that another one has too."""
    columns = {(table, name) for table, row in other for name, _ in row}
    return {
        (table, tuple(each for each in row if (table, each[0]) in columns)) for table, row in dump
    }


class Undoing(RuleBasedStateMachine):
    """One connection with undo, beside migrations and other writers."""

    def __init__(self, engine: Engine, runner: asyncio.Runner, counts: Counter[str]) -> None:
        super().__init__()
        self.engine, self.runner, self.counts = engine, runner, counts
        self.dialect = engine.dialect.name
        self.mark = "?" if self.dialect == "sqlite" else "%s"
        self.branch: Any = None
        self.commits: list[tuple[int, Dump, Dump]] = []
        """The number of each local commit, and the dumps before and after it."""
        self.others_wrote = False

    @initialize(data=st.data(), with_triggers=st.booleans())
    def create(self, data: st.DataObject, *, with_triggers: bool) -> None:
        self.schema = data.draw(grammar.schemas(self.dialect))
        drops = [f"VIEW IF EXISTS {name}" for name in ("plain", "noting")]
        drops += [f"TABLE IF EXISTS {name}" for name in grammar.TABLES]
        if self.dialect != "sqlite":
            drops += [
                f"FUNCTION IF EXISTS {name}" for name in ("calm", "noted", "audited", "stamped")
            ]
        cascade = " CASCADE" if self.dialect == "postgresql" else ""
        with self.engine.begin() as connection:
            for text in (*(f"DROP {each}{cascade}" for each in drops), *self.schema.statements):
                connection.connection.cursor().execute(text)
        if with_triggers:
            self.runner.run(branches.set_triggers(self.engine))
        self.begin()

    def begin(self) -> None:
        self.name = f"machine {os.getpid()} {next(NAMES)}"
        self.branch = self.runner.run(branches.open_undoable(self.engine, self.name, allow))
        self.commits, self.others_wrote, self.last = [], False, self.dump()

    @rule(data=st.data(), way=st.sampled_from(("plain", "nested", "nested", "many", "raw", "back")))
    def execute(self, data: st.DataObject, way: str) -> None:
        text, values = data.draw(grammar.statements(self.dialect, self.schema, self.mark))

        def work(connection: Connection) -> None:
            if way == "raw":
                connection.exec_driver_sql("SELECT 1")
                connection.connection.cursor().execute(text, values)
            elif way in {"plain", "many"}:
                is_many = way == "many" and values and not text.startswith("SELECT")
                connection.exec_driver_sql(text, [values, values] if is_many else values).close()
            else:
                with connection.begin_nested() as savepoint:
                    connection.exec_driver_sql(text, values).close()
                    if way == "back":
                        savepoint.rollback()

        self.attempt(work, can_go_on=way in {"nested", "back"} or self.dialect != "postgresql")

    @rule(data=st.data())
    def execute_and_commit(self, data: st.DataObject) -> None:
        self.execute(data, "plain")
        self.commit()

    @rule(operation=st.sampled_from((add_items, change_items, delete_an_item, swap_codes)))
    def use_the_orm(self, operation: Callable[[Session], None]) -> None:
        def work(connection: Connection) -> None:
            connection.exec_driver_sql("SELECT 1")
            with Session(connection, join_transaction_mode="create_savepoint") as session:
                operation(session)
                session.commit()

        self.attempt(work, can_go_on=True)

    def attempt(self, work: Callable[[Connection], None], *, can_go_on: bool) -> None:
        self.counts["steps"] += 1
        try:
            work(self.branch.connection)
        except (InvalidRequest, DBAPIError, self.engine.dialect.loaded_dbapi.Error) as error:
            self.counts["refused" if isinstance(error, InvalidRequest) else "failed"] += 1
            if not can_go_on:
                self.branch.connection.rollback()
        else:
            self.counts["accepted"] += 1

    def commit(self) -> None:
        number = self.branch.number
        try:
            self.runner.run(asyncio.to_thread(self.branch.connection.commit))
        except InvalidRequest:
            self.branch.connection.rollback()
        now = self.dump()
        if self.branch.number == number:
            assert now == self.last, "changes were committed without a record"
        else:
            self.commits.append((self.branch.number, self.last, now))
        self.last = now

    @rule(data=st.data(), migrates=st.booleans(), after_undo=st.booleans())
    def let_others_write(self, data: st.DataObject, *, migrates: bool, after_undo: bool) -> None:
        self.undo() if after_undo else self.commit()
        self.counts["steps"] += not after_undo
        drawn = grammar.statements(self.dialect, self.schema, self.mark)
        text, values = (
            (data.draw(grammar.migrations(self.dialect)), ()) if migrates else data.draw(drawn)
        )
        with suppress(DBAPIError), self.engine.begin() as connection:
            connection.exec_driver_sql(text, values).close()
        before, self.last = self.last, self.dump()
        self.others_wrote |= bool(self.commits) and (migrates or before != self.last)

    @rule()
    def undo(self) -> None:
        self.counts["steps"] += 1
        self.commit()
        self.runner.run(self.branch.rollback())
        for number, before, after in reversed(self.commits):
            now = self.dump()
            try:
                self.runner.run(branches.undo(self.engine, self.name, number))
            except RowChanged:
                assert self.others_wrote
                assert self.dump() == now
                self.counts["parked"] += 1
                break
            self.counts["undone"] += 1
            if not self.others_wrote:
                assert self.dump() == before
                continue
            # Columns may have come or gone since, in the rows that the transaction has left alone.
            known = before | after
            made, removed = only(after - before, now | before), before - after
            tables = {table for table, _ in made | removed}
            expected = (only(now, known) - made) | removed
            assert {row for row in only(self.dump(), known) if row[0] in tables} == {
                row for row in expected if row[0] in tables
            }
            assert {row for row in self.dump() ^ now if row[0] not in tables} == set()
        self.runner.run(branches.forget_undo(self.engine, [self.name]))
        self.begin()

    def dump(self) -> Dump:
        found: Dump = set()
        with self.engine.connect() as connection:
            for table in grammar.TABLES:
                result = connection.exec_driver_sql(f"SELECT * FROM {table}")
                names = list(result.keys())
                found |= {(table, tuple(zip(names, map(repr, row), strict=True))) for row in result}
        return found

    def teardown(self) -> None:
        if self.branch is not None:
            self.runner.run(self.branch.rollback())


def engine_of(dialect: str, databases: Callable[[str], str], directory: Path) -> Engine:
    """Return an engine whose dumps show values as the database has them."""
    if dialect != "sqlite":
        # Without prepared statements, which would fail after a migration.
        options = {"prepare_threshold": None} if dialect == "postgresql" else {}
        engine = create_engine(databases(DRIVERS[dialect]), connect_args=options)
        if dialect == "postgresql":
            event.listen(engine, "connect", _times_as_text)
        return engine
    engine = create_engine(f"sqlite:///{directory}/database")
    pragmas = "PRAGMA foreign_keys = ON; PRAGMA synchronous = OFF"
    event.listen(engine, "connect", lambda driver, _: driver.executescript(pragmas))
    return engine


def _times_as_text(driver: Any, _: object) -> None:
    for kind in ("timestamptz", "interval"):
        driver.adapters.register_loader(kind, driver.adapters.get_loader(25, 0))


@pytest.mark.parametrize("dialect", [*DRIVERS, "mysql without RETURNING"])
@pytest.mark.parametrize(
    "steps",
    [
        pytest.param(500, marks=pytest.mark.slow),
        pytest.param(10_000, marks=[pytest.mark.soak, pytest.mark.timeout(1800)]),
    ],
)
def test_an_undo_is_exact_or_the_statement_was_refused(
    dialect: str, steps: int, own_databases: Callable[[str], str], tmp_path: Path
) -> None:
    engine = engine_of(dialect.partition(" ")[0], own_databases, tmp_path)
    if "without" in dialect:  # MariaDB, by the means that MySQL has
        engine.connect().close()
        vars(engine.dialect).update(is_mariadb=False, insert_returning=False)
    counts: Counter[str] = Counter()
    options = settings(
        max_examples=10,
        stateful_step_count=STEPS,
        deadline=None,
        database=None,
        suppress_health_check=list(HealthCheck),
        phases=[Phase.generate],  # some statements draw random rows, so that shrinking misleads
    )
    try:
        with asyncio.Runner() as runner:
            rounds = count(SEED * 1_000)
            while counts["steps"] < steps:
                machine = seed(next(rounds))(lambda: Undoing(engine, runner, counts))
                run_state_machine_as_test(machine, settings=options)
    finally:
        engine.dispose()
    print(dialect, dict(counts))  # noqa: T201  for `pytest -rP`
    # About a third of the steps are accepted statements, and a tenth are undos.
    assert counts["accepted"] > max(counts["refused"] / 2, steps / 8)
    assert counts["undone"] > max(counts["parked"], steps / 100)
