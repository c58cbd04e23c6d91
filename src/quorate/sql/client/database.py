"""`Database`: runs SQL statements and transactions on a database of the cluster."""

from __future__ import annotations

import asyncio
import math
import re
import warnings
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial
from os import PathLike, fspath
from types import TracebackType
from typing import Final, Self, TypeAlias

from msgspec.structs import replace

from quorate.engines.cluster.pool import Retry
from quorate.errors import (
    Compacted,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    QuorateError,
    StatementFailed,
    Unavailable,
)
from quorate.kv.refusals import error_of
from quorate.runtime.concurrency.changes import Changes, whole_or_error
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.interpreter.callbacks import awaited, plain_function
from quorate.runtime.interpreter.renamed import deprecated
from quorate.runtime.ports import Randomness
from quorate.sql.client.checking import CopyCheck, check_copies
from quorate.sql.client.listing import (
    DatabaseInfo,
    ask_about,
    can_load,
    list_databases,
    require_nodes_in_touch,
)
from quorate.sql.client.loading import (
    FOUND,
    Load,
    check_empty,
    scratch_file,
    staged_load,
)
from quorate.sql.client.parameters import Given, plain, storable
from quorate.sql.client.recovery import DatabaseRecovery
from quorate.sql.client.result import Result, Row
from quorate.sql.client.router import ConnectionBrokenError, SqlRouter
from quorate.sql.client.saving import save_file, trying_other_nodes
from quorate.sql.client.sender import Sender, waited_too_long
from quorate.sql.client.snapshot import DatabaseSnapshot
from quorate.sql.client.streams import read_parts
from quorate.sql.client.syntax import CHANGES, QUERIES, verb_of
from quorate.sql.local_replica.follower import LocalReplica
from quorate.sql.names import check_name, no_database
from quorate.sql.requests import (
    ANY_GROUP,
    BUSY,
    FORGOTTEN,
    LOST,
    PLACE_BITS,
    ROLLED_BACK,
    AskChangedRows,
    ChangedRow,
    DeleteDatabase,
    End,
    PinState,
    PrivateConnectionId,
    RunInTransaction,
    RunStatements,
    SetDatabaseCopies,
    Statement,
    StatementsRan,
    decode_results,
    decode_rows,
)
from quorate.store.arguments import checked
from quorate.store.types import ReadConsistency

OnProgress: TypeAlias = Callable[[int, int], object]
"""Gets how much is done, and how much there is in all."""

Position: TypeAlias = tuple[int, int]
"""A place among the changes of a database: an entry of its log, and a change of that entry."""
LAST: Final = 1 << 62
"""In a position without a group: after all changes of the entry."""
PLACES: Final = (1 << PLACE_BITS) - 1
CONSTRAINT: Final = 19
"""SQLITE_CONSTRAINT, the lowest byte of its extended codes."""
TRIES_AFTER_CONFLICT: Final = 3
"""How often `run` calls a function whose own statement may have rolled its transaction back."""
READS_COUNTER: Final = re.compile(r"(?:changes|last_insert_rowid)\W*\(", re.IGNORECASE)
CANCELLED: Final = (
    "a statement of the transaction was interrupted, and may have run or not: roll the transaction "
    "back, and run it again"
)
UNCONFIRMED: Final = (
    "the transaction was rolled back, and it read changes that may be lost with their node: run "
    "it again"
)
JOINED: Final = (
    "this result has the rows of several queries, because their columns have the same names. A "
    "later release will return only those of the last query: use batch(), or UNION ALL"
)
ROLLBACK_SECONDS: Final = 0.1
"""How long the rollback of a lost transaction is waited for: it must not take a second timeout.
A node rolls back by itself when the connection ends, or its client is silent."""
LOAD_SECONDS: Final = 900.0
"""How long one step of a load may take. An index of a large table needs some minutes."""
ENDLESS_SECONDS: Final = 1e9
"""A longer timeout, such as infinity, is no limit."""
ANSWER_SECONDS: Final = 0.5
"""How much of a call's time is left for the way to the node and back."""


@checked
class Database:
    """A SQL database in SQLite's dialect, replicated on several nodes of the cluster.

    It reads as empty until its first write or `transaction` creates it. Every call is its own
    transaction; use `transaction` or `batch` to group several statements.
    """

    _replica: LocalReplica | None = None

    def __init__(self, router: SqlRouter, randomness: Randomness, name: str) -> None:
        self.name: str = name
        self.timeout: float = router.timeout
        """How long a call may take, in seconds."""
        self._router = router
        self._randomness = randomness
        self._sender = Sender(router, randomness, name)

    async def execute(
        self,
        sql: str,
        parameters: Given = (),
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> Result:
        """Run a statement. Raises StatementFailed if SQLite refuses it.

        If `sql` has several queries, you get the rows of the last one; `batch` returns each result.
        Queries directly before it with the same columns add their rows, with a FutureWarning.
        Raises InvalidRequest for a parameter of a type that SQLite lacks.
        """
        statement = Statement(plain(sql), (storable(parameters),))
        replica = self._replica_for(consistency)
        if replica is not None and verb_of(statement.text) in QUERIES:
            rows = await replica.read(statement.text, statement.parameters[0], seconds=self.timeout)
            if rows is not None:
                return Result(rows)
        return (await self._run((statement,), consistency))[0]

    async def executemany(self, sql: str, rows: Iterable[Given]) -> Result:
        """Run a statement once for each set of parameters, atomically."""
        statement = Statement(plain(sql), tuple(map(storable, rows)))
        return (await self._run((statement,)))[0]

    async def batch(self, statements: Iterable[str | tuple[str, Given]]) -> list[Result]:
        """Run several statements as one transaction, with one request.

        Pass a statement with parameters as a `(statement, parameters)` tuple.
        """
        return await self._run(tuple(map(_statement, statements)))

    @whole_or_error
    async def stream(
        self,
        sql: str,
        parameters: Given = (),
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
        timeout: float | None = None,  # noqa: ASYNC109  for each part, not for the iteration
    ) -> AsyncGenerator[Row]:
        """Iterate over the rows of a query, however many there are.

        The rows are a snapshot from the start of the query, and others can keep reading and
        writing. Raises Unavailable if the node is lost, or if you keep it waiting for 5 minutes,
        and StatementFailed if the next rows take longer than `timeout` seconds.
        """
        async with aclosing(
            self.batches(sql, parameters, consistency=consistency, timeout=timeout)
        ) as batches:
            async for rows in batches:
                for row in rows:
                    yield row

    @whole_or_error
    async def batches(
        self,
        sql: str,
        parameters: Given = (),
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
        timeout: float | None = None,  # noqa: ASYNC109  for each part, not for the iteration
    ) -> AsyncGenerator[Result]:
        """Iterate over the rows of a query like `stream`, in batches of up to 2,000.

        There is always at least one batch, so you get the columns even if there are no rows.
        """
        statement = Statement(plain(sql), (storable(parameters),))
        parts = read_parts(self._router, self.name, statement, consistency, timeout)
        async with aclosing(parts):
            async for part in parts:
                yield Result(decode_rows(part.content))

    async def info(self) -> DatabaseInfo | None:
        """Return the database's nodes, leader and size, or None if it does not exist yet."""
        found = await list_databases(self._router, self.name)
        return found[0] if found else None

    @deprecated("use info", category=None)
    async def about(self) -> DatabaseInfo | None:
        """Call `info`."""
        return await self.info()

    async def drop(self) -> bool:
        """Permanently delete the database and all its rows. Return False if it did not exist.

        Open transactions are rolled back. This works even if the database is unavailable. Raises
        InvalidRequest while a node runs an older release, and Unavailable while most of its nodes
        run, but are cut off from the cluster.
        """
        group = await self._group("deleting a database")
        if group is None:
            return False
        await require_nodes_in_touch(self._router, self.name)
        await self._router.ask(self.name, partial(DeleteDatabase, database=self.name, group=group))
        # A node that has not applied this yet would still take writes into the old database.
        try:
            await ask_about(self._router, self.name)
        except Unavailable as error:
            raise OutcomeUnknown(
                f"the database {self.name!r} is deleted, but not all nodes may know yet: {error}"
            ) from error
        finally:
            self._sender.forget_session()
        return True

    async def set_copies(self, copies: int | None) -> None:
        """Set the database's number of copies; with None, use the cluster's setting.

        Raises InvalidRequest if it does not exist, and while a node runs an older release.
        """
        if copies is not None and copies < 1:
            raise InvalidRequest(f"a database needs at least 1 copy, not {copies}")
        if await self._group("changing the number of copies") is None:
            raise InvalidRequest(f"there is no database {self.name!r}: write to it first")
        request = partial(SetDatabaseCopies, database=self.name, copies=copies or 0)
        await self._router.ask(self.name, request)

    async def _group(self, what: str) -> int | None:
        """Return the database's number, or None if it does not exist."""
        check_name(self.name)
        groups = [
            each.group for each in (await ask_about(self._router, self.name)).get(self.name, ())
        ]
        if not all(groups):
            raise InvalidRequest(
                f"{what} requires all nodes to run the new release: upgrade them first"
            )
        return max(groups, default=None)

    async def save(
        self,
        path: str | PathLike[str],
        *,
        on_progress: OnProgress | None = None,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> int:
        """Write a snapshot of the database to a SQLite file, and return its size in bytes.

        Others can keep reading and writing. `on_progress` is called with the bytes written so far
        and the total. With STALE, any replica is used, even if the database has lost its majority.
        Raises DiskFull, StorageFailed, StatementFailed if there is no intact replica, and
        InvalidRequest if the database does not exist and the file does.
        """
        report = plain_function(on_progress or _ignore_progress, "save(): on_progress")

        async def save() -> int:
            parts = read_parts(self._router, self.name, None, consistency)
            async with aclosing(parts):
                return await save_file(self._router, parts, fspath(path), report)

        return await trying_other_nodes(save)

    async def snapshot(self) -> DatabaseSnapshot:
        """Pin the current state, to save it later. This copies nothing. Close it afterwards.

        Raises InvalidRequest if the database does not exist, or a node runs an older release.
        """
        await self._require_loads("a snapshot of a database")
        pin = self._randomness.bits(62)
        make = partial(PinState, database=self.name, pin=pin, shows_life=self._router.shows_life)
        node = await self._router.find_node(self.name, make)
        return DatabaseSnapshot(self._router, self.name, node, pin)

    async def load(
        self,
        path: str | PathLike[str],
        *,
        on_progress: OnProgress | None = None,
        replace: bool = False,
    ) -> int:
        """Atomically load a SQLite file as this database, and return the number of rows.

        The file may be in use. `on_progress` is called with the rows sent so far and the total. The
        database must be empty unless you pass `replace`, in which case it may even be in use or
        unavailable. A second load of the database cancels the first. Raises InvalidRequest if it is
        not empty, or if the file is corrupt or needs a collation, index function or virtual table
        that the nodes lack, and Unavailable like `drop`. After any error but OutcomeUnknown, the
        database is unchanged.
        """
        report = plain_function(on_progress or _ignore_progress, "load(): on_progress")
        check_name(self.name)
        if replace:
            await self._require_loads("replacing a database")
        elif await can_load(self._router, self.name):
            check_empty(self.name, await self.execute(FOUND))
        else:
            return await self._load_rows(fspath(path), report)
        # SQLite is needed only here and on nodes.
        from quorate.sql.client.source_file import copy_checked

        async with scratch_file(self._router) as (copy, thread):
            rows: int = await thread.run(copy_checked, fspath(path), copy)
            async with staged_load(self._router, self.name, self._randomness.bits(62)) as load:
                await load.upload(copy, thread, lambda at, size: report(rows * at // size, rows))
                await (load.publish(ANY_GROUP) if replace else self._publish_if_empty(load))
        self._sender.forget_session()
        return rows

    async def _publish_if_empty(self, load: Load) -> None:
        group = await self._group("loading a file")
        if group is None:
            await load.publish(0)
            return
        # The transaction keeps writers out. It ends with the group that is replaced.
        transaction = self.transaction()
        try:
            check_empty(self.name, await transaction.execute(FOUND))
            await load.publish(group)
        finally:
            with suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(ROLLBACK_SECONDS):
                    await transaction.rollback()

    async def _load_rows(self, path: str, on_progress: OnProgress) -> int:
        from quorate.sql.client.row_loading import load_file

        router = self._router.with_timeout(LOAD_SECONDS)
        patient = Database(router, self._randomness, self.name)
        try:
            return await load_file(self.name, patient._run, path, on_progress)
        finally:
            await router.close()

    async def check(self) -> list[CopyCheck]:
        """Compare the content of all replicas, and check their files.

        Others can keep writing. A replica that differs from the majority is replaced, and its old
        content is kept as a file. Raises InvalidRequest if the database does not exist or a node
        runs an older release.
        """
        check_name(self.name)
        return await check_copies(self._router, self.name)

    async def recover(self, *, force: bool = False) -> DatabaseRecovery:
        """Recover the database from its best replica, after it has lost its majority.

        Without `force`, it changes nothing, and only returns which replica it would use. Writes
        that only the lost replicas had are permanently lost. Raises InvalidRequest if the database
        still has a majority or does not exist, and Unavailable if no replica is reachable.
        """
        check_name(self.name)
        found = await self._router.recover(self.name, force=force)
        if found is None:
            if not await ask_about(self._router, self.name):
                raise no_database(self.name)
            raise InvalidRequest(
                f"the database {self.name} still has a majority: it needs no recovery"
            )
        self._sender.forget_session()
        return DatabaseRecovery(self.name, found.source, found.last_write_ms, found.lost, force)

    async def _require_loads(self, what: str) -> None:
        check_name(self.name)
        if not await can_load(self._router, self.name):
            raise InvalidRequest(
                f"{what} requires all nodes to run the new release: upgrade them first"
            )

    async def identity(self) -> int:
        """Return a number that changes when the database is dropped or replaced; 0 if absent."""
        return await self._group("following a table") or 0

    async def position(self) -> Position:
        """Return the position of the last change, for `watch`."""
        answer = await self._router.ask_changes(self.name, partial(self._ask_changed, "", -1))
        return _after_entry(answer.until, answer.group)

    def watch(
        self, table: str = "", *, since: Position | None = None, timeout: float | None = None
    ) -> AsyncGenerator[ChangedRow]:
        """Iterate over the row changes of one table or all tables, in order and exactly once.

        Without `since`, it starts with the changes after the first call. Pass the `position` of a
        change to resume after it. A loop ends after `timeout` seconds without a change, and the
        next loop resumes where it stopped. Changes that are committed together are reported as
        their net effect.

        Raises Compacted, after which you must read the tables again, if the nodes no longer have
        the changes, the table is dropped, renamed or altered, the database is replaced or dropped,
        a transaction changes more than 30 MiB, or a row has invalid Unicode.
        """
        return Changes(self.change_pages(table, since=since), timeout, self._router.is_moving)

    @deprecated("use watch", category=None)
    def changes(
        self, table: str = "", *, since: Position | None = None, timeout: float | None = None
    ) -> AsyncGenerator[ChangedRow]:
        """Call `watch`."""
        return self.watch(table, since=since, timeout=timeout)

    async def change_pages(
        self, table: str = "", *, since: Position | None = None
    ) -> AsyncGenerator[list[ChangedRow]]:
        """Iterate over the changes like `watch`, in lists of all that are available."""
        since = since or await self.position()
        while True:
            try:
                changes, since = await self._poll(table, since, adopts_group=True)
            except Unavailable, OutcomeUnknown:
                if self._router.is_closed:
                    raise
                continue  # there will be another leader
            if changes:
                yield changes

    async def poll_changes(self, table: str, since: Position) -> tuple[list[ChangedRow], Position]:
        """Wait briefly for changes. Return them, and the position up to which they are complete."""
        return await self._poll(table, since, adopts_group=False)

    async def _poll(
        self, table: str, since: Position, *, adopts_group: bool
    ) -> tuple[list[ChangedRow], Position]:
        """Do that. Positions name a group if `since` does, or if it `adopts_group`."""
        index, group, place = since[0], *divmod(since[1], PLACES + 1)
        if since[1] == LAST:
            group, place = 0, PLACES
        # A part of this entry may be known already.
        after = index if place == PLACES else max(index - 1, 0)
        answer = await self._router.ask_changes(self.name, partial(self._ask_changed, table, after))
        if group and answer.group not in (0, group):
            raise Compacted(
                f"the position is from an earlier database named {self.name!r}: read the tables "
                "that you need, and follow the changes from the current position on",
                answer.until,
            )
        group = group or (max(answer.group, 0) if adopts_group else 0)
        changes = [
            replace(each, group=group)
            for each in answer.changes
            if (each.index, each.place) > (index, place)
        ]
        return changes, since if answer.until < index else _after_entry(answer.until, group)

    def _ask_changed(self, table: str, after: int, request: int) -> AskChangedRows:
        return AskChangedRows(request, self.name, table, after, self.timeout / 2)

    def transaction(self) -> Transaction:
        """Return an interactive transaction, for use with `async with`.

        It commits when the block ends, and rolls back if the block raises. Other writers are
        blocked while it is open, so keep it short.
        """
        return Transaction(self, self._randomness.bits(62))

    async def run[Value](self, function: Callable[[Transaction], Awaitable[Value]]) -> Value:
        """Call a function with a transaction, and commit it. Return the function's result.

        If the transaction is lost, for example because its node failed, the function is called
        again.
        """
        tries = Tries(asyncio.get_running_loop().time, self.timeout)
        while True:
            try:
                async with self.transaction() as transaction:
                    return await awaited(function(transaction), "run(): function")
            except StatementFailed as error:
                if not tries.allows_another(error):
                    raise

    async def commit_prepared(self, name: str) -> None:
        """Commit a transaction that was prepared with this name. Any client may do so, repeatedly.

        Raises StatementFailed if it is neither prepared nor committed, and OutcomeUnknown if it is
        not prepared, and may be older than the last 1,000 commits that the database remembers.
        """
        try:
            await self._ask_in_transaction(0, (), End.COMMIT_PREPARED, begins=False, name=name)
        except StatementFailed as error:
            if error.code == FORGOTTEN:
                raise OutcomeUnknown(str(error)) from error
            raise

    async def rollback_prepared(self, name: str) -> None:
        """Roll back a transaction that was prepared with this name, if there is one."""
        await self._ask_in_transaction(0, (), End.ROLL_BACK_PREPARED, begins=False, name=name)

    async def prepared(self) -> str | None:
        """Return the name of the prepared transaction that awaits its decision, or None."""
        (found,) = await self._ask_in_transaction(0, (), End.LIST_PREPARED, begins=False)
        name: str | None = found.scalar()
        return name

    async def _run(
        self,
        statements: tuple[Statement, ...],
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> list[Result]:
        if not statements:
            return []
        until = self._deadline()
        session = await self._sender.session(until)
        sequence = session.take()

        def make(request: int) -> RunStatements:
            return RunStatements(
                request,
                self.name,
                statements,
                consistency,
                self._statement_seconds,
                session.id,
                session.start_index,
                sequence,
                session.acked_upto,
                group=self._sender.group,
                queue_ms=self._queue_ms(until),
            )

        try:
            answer = await self._sender.send(make, until=until)
        except StatementFailed as error:
            if error.code == BUSY:
                raise waited_too_long(error, self.timeout) from error
            raise
        finally:
            session.acknowledge(sequence)
        return results_of(answer)

    @property
    def _statement_seconds(self) -> float:
        """How long a statement may run, so that the node can say in time that it has stopped it."""
        return self.timeout - min(self.timeout / 5, ANSWER_SECONDS)

    def _replica_for(self, consistency: ReadConsistency) -> LocalReplica | None:
        """A stale read must work without a leader, which the replica would have to ask."""
        if self._replica is None or consistency == ReadConsistency.STALE:
            return None
        return self._replica

    def _deadline(self) -> float:
        return asyncio.get_running_loop().time() + self.timeout

    def _queue_ms(self, until: float) -> int | None:
        """Return how long a write may wait for the lock, so that the node's refusal is in time.

        Without `until`, it has the whole timeout, and any thread may ask.
        """
        left = until - asyncio.get_running_loop().time() if until else self.timeout
        seconds = max(left - (self.timeout - self._statement_seconds), 0.0)
        return int(seconds * 1000) if seconds < ENDLESS_SECONDS else None

    async def _ask_in_transaction(  # noqa: PLR0913  the fields of its request
        self,
        number: int,
        statements: tuple[Statement, ...],
        end: End,
        *,
        begins: bool,
        name: str = "",
        wait: float | None = None,
        private: PrivateConnectionId | None = None,
        on_provisional: Callable[[bool], None] | None = None,
        keeps_lock: bool = False,
    ) -> list[Result]:
        """Send a request of a transaction. Only a commit may be sent again.

        With `on_provisional`, the results may be provisional: it is told whether they are.
        """
        until = self._deadline()
        session = await self._sender.session(until)
        sequence = session.take()

        def make(request: int) -> RunInTransaction:
            return RunInTransaction(
                request,
                self.name,
                number,
                begins,
                statements,
                end,
                self._statement_seconds,
                session.id,
                session.start_index,
                sequence,
                session.acked_upto,
                name,
                wait,
                private,
                on_provisional is not None,
                self._sender.group,
                self._queue_ms(until),
                keeps_lock,
            )

        is_safe = begins or end not in (End.NOT, End.ROLL_BACK, End.PREPARE)
        send = (
            self._sender.send
            if is_safe
            else partial(self._router.ask, self.name, retry=Retry.NEVER)
        )
        try:
            answer = await send(make, until=until, patient=wait is not None)
        except StatementFailed as error:
            if error.code == BUSY and begins and wait is None:
                raise waited_too_long(error, self.timeout) from error
            raise
        except ConnectionBrokenError as error:
            if end is End.PREPARE:
                await self._revoke_prepare(name, error)
            raise StatementFailed(
                f"the transaction was rolled back, as its node is gone: run it again ({error})",
                ROLLED_BACK,
            ) from error
        finally:
            session.acknowledge(sequence)
        if answer.results == LOST:
            raise StatementFailed("the transaction was rolled back: run it again", ROLLED_BACK)
        if on_provisional is not None:
            on_provisional(answer.is_provisional)
        return results_of(answer)

    async def _keep_alive(self, number: int) -> None:
        """Tell the leader that a transaction's client is still there. Raises nothing."""
        with suppress(QuorateError, TimeoutError):  # its next statement finds out what is wrong
            async with asyncio.timeout(self.timeout):
                await self._ask_in_transaction(number, (), End.NOT, begins=False)

    async def _revoke_prepare(self, name: str, cause: Exception) -> None:
        """Roll back a transaction whose `prepare` got no answer. Raises OutcomeUnknown.

        The leader decides only when no transaction is open, so a late request finds none.
        """
        try:
            await self.rollback_prepared(name)
        except QuorateError as error:
            raise OutcomeUnknown(
                f"the transaction {name!r} may be prepared: roll it back by its name ({cause})"
            ) from error


class Tries:
    """Decides whether `run` calls its function again."""

    def __init__(self, now: Callable[[], float], timeout: float) -> None:
        self._now = now
        self._timeout = timeout
        self._deadline = math.inf
        """One timeout after the first failure: a transaction itself may take any time."""
        self._conflicts = 0

    def allows_another(self, error: StatementFailed) -> bool:
        """Return whether a try that has failed with this error is repeated."""
        self._deadline = min(self._deadline, self._now() + self._timeout)
        self._conflicts += _is_conflict(error.__cause__)
        is_hopeless = self._conflicts >= TRIES_AFTER_CONFLICT or self._now() >= self._deadline
        return error.code == ROLLED_BACK and not is_hopeless


@checked
class Transaction:
    """An interactive transaction, which can span several calls. Use it with `async with`."""

    def __init__(self, database: Database, number: int) -> None:
        self._database = database
        self._number = number
        self._begun = False
        self._has_lock = False
        """Whether a request has been answered, and no other is on its way."""
        self._ended = False
        self._is_lost = False
        """Whether its node has failed to answer, or has rolled it back."""
        self._on_provisional: Callable[[bool], None] | None = None
        self._is_provisional = False
        """Whether it has seen transactions that may still be lost."""
        self._conflict: StatementFailed | None = None
        """The error of the last statement, if that has violated a constraint."""
        self._failed_commit: QuorateError | None = None
        self._is_cut = False
        """Whether a statement was cancelled. It may have run or not, so no commit may follow."""
        self._ending: asyncio.Task[None] | None = None
        """The commit or rollback, until a caller has seen its outcome."""
        self._last_row = self._changed = self._changed_in_all = 0
        """What `last_insert_rowid()`, `changes()` and `total_changes()` return."""

    async def execute(self, sql: str, parameters: Given = ()) -> Result:
        """Run a statement. If SQLite refuses it, the transaction stays open."""
        return (await self._run((Statement(plain(sql), (storable(parameters),)),)))[0]

    async def executemany(self, sql: str, rows: Iterable[Given]) -> Result:
        """Run a statement once for each set of parameters."""
        return (await self._run((Statement(plain(sql), tuple(map(storable, rows))),)))[0]

    async def batch(self, statements: Iterable[str | tuple[str, Given]]) -> list[Result]:
        """Run several statements in one request. If one fails, those before it have run."""
        return await self._run(tuple(map(_statement, statements)))

    async def commit(self) -> None:
        """Commit the transaction. This also happens at the end of the `async with`.

        If it fails, the transaction has ended, and another call raises the same error.
        """
        if self._failed_commit is not None:
            raise self._failed_commit
        await self._end(End.COMMIT)

    async def prepare(self, name: str, *, keep_lock: bool = False) -> bool:
        """Prepare the transaction for a two-phase commit, under this `name`.

        Nobody else can write until it is committed or rolled back by that name. Returns False if
        the transaction changed nothing, in which case it has ended. With `keep_lock`, one that has
        only read is prepared too, so that what it has read stays true until the decision.
        """
        if self._ended:
            raise InvalidRequest("the transaction has ended, and can no longer be prepared")
        if self._is_cut:
            await self._end(End.COMMIT)  # which rolls back, and says why
        self._ended, self._is_provisional = True, False  # as for a commit
        if not self._begun:
            return False
        try:
            (found,) = await self._database._ask_in_transaction(  # noqa: SLF001  two classes, one idea
                self._number, (), End.PREPARE, begins=False, name=name, keeps_lock=keep_lock
            )
        except StatementFailed as error:
            if _is_conflict(error):  # after a deferred foreign key has failed, it is still open
                with suppress(QuorateError):
                    await self._ask((), End.ROLL_BACK)
            raise
        return found.scalar() is not None

    async def rollback(self) -> None:
        """Roll back the transaction. An exception in the `async with` also does this."""
        await self._end(End.ROLL_BACK)

    async def __aenter__(self) -> Self:
        self._enter()
        return self

    def _enter(self) -> None:
        """Take provisional results, since the end of a `with` asks what became of them."""
        self._on_provisional = self._note_provisional

    def _note_provisional(self, is_provisional: bool) -> None:  # noqa: FBT001  a callback
        self._is_provisional = is_provisional

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            await self._end(End.COMMIT)
        elif not self._ended:
            with suppress(QuorateError, TimeoutError):  # the body's error is more important
                async with asyncio.timeout(ROLLBACK_SECONDS if self._is_lost else None):
                    await self._end(End.ROLL_BACK)
        if self._is_provisional and (error is None or _is_conclusion(error)):
            raise StatementFailed(UNCONFIRMED, ROLLED_BACK) from error

    async def _keep_alive(self) -> None:
        """Let it not count as idle, if it has the write lock."""
        if self._has_lock and not self._ended:
            await self._database._keep_alive(self._number)  # noqa: SLF001  two classes, one idea

    async def _run(self, statements: tuple[Statement, ...]) -> list[Result]:
        if self._ended:
            raise InvalidRequest("the transaction has ended: begin another one")
        if self._is_cut:
            raise StatementFailed(CANCELLED, ROLLED_BACK)
        begins, self._begun = not self._begun, True
        try:
            return await self._ask(self._with_counters(statements), End.NOT, begins=begins)
        except (Unavailable, OutcomeUnknown) as error:
            self._is_lost = True
            if begins:
                await self._start_over()
                if isinstance(error, OutcomeUnknown):
                    raise Unavailable(str(error)) from error
            raise
        except StatementFailed as error:
            self._is_lost = error.code == ROLLED_BACK
            self._is_provisional &= self._is_lost  # only committed rows make a statement fail
            raise
        except UnicodeError, LimitExceeded:
            if begins and len(statements) == 1:  # it may not even have been sent
                await self._start_over()
            raise

    async def _start_over(self) -> None:
        """Take another number, so that a first request that has failed is never committed."""
        number, database = self._number, self._database
        self._number, self._begun = database._randomness.bits(62), False  # noqa: SLF001  two classes, one idea
        with suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(ROLLBACK_SECONDS):
                await database._ask_in_transaction(number, (), End.ROLL_BACK, begins=False)  # noqa: SLF001  the same

    def _with_counters(self, statements: tuple[Statement, ...]) -> tuple[Statement, ...]:
        """Add what SQLite would remember of the earlier statements. The nodes don't."""
        # Only on demand: otherwise `lastrowid` is None for a statement that inserts nothing.
        if not any(READS_COUNTER.search(each.text) for each in statements):
            return statements
        counters = self._changed, self._changed_in_all
        return tuple(
            replace(each, last_row=self._last_row, counters=counters) for each in statements
        )

    def _note_counters(self, statements: tuple[Statement, ...], results: list[Result]) -> None:
        """Take over the counters of results. Raises the error that a result has instead of rows."""
        for statement, result in zip(statements, results, strict=False):
            rows = result.content
            self._last_row = rows.last_row or self._last_row
            self._changed_in_all += rows.changed_in_all
            if verb_of(statement.text) in CHANGES:
                self._changed = rows.changed
            if rows.aftermath is not None and rows.aftermath.error is not None:
                raise error_of(rows.aftermath.error)

    async def _end(self, end: End) -> None:
        """End it. That goes on if the caller is cancelled, and the next caller waits for it."""
        was_ended, self._ended = self._ended, True
        if self._begun and not was_ended:
            ending = self._commit() if end is End.COMMIT else self._roll_back()
            self._ending = asyncio.create_task(ending)
            self._ending.add_done_callback(lambda task: task.cancelled() or task.exception())
        if (task := self._ending) is not None:
            await ended(task)
            self._ending = None
            if end is End.COMMIT or not was_ended:
                task.result()

    async def _roll_back(self) -> None:
        await self._ask((), End.ROLL_BACK)
        self._is_provisional = False

    async def _commit(self) -> None:
        self._is_provisional = False  # if the commit fails, its own error says what is known
        try:
            if self._is_cut:
                raise StatementFailed(CANCELLED, ROLLED_BACK)
            await self._ask((), End.COMMIT)
        except QuorateError as error:
            self._failed_commit = error
            # After a deferred foreign key has failed, SQLite keeps the transaction open.
            if self._is_cut or _is_conflict(error):
                with suppress(QuorateError):
                    await self._ask((), End.ROLL_BACK)
            raise

    async def _ask(
        self, statements: tuple[Statement, ...], end: End, *, begins: bool = False
    ) -> list[Result]:
        conflict, self._conflict = self._conflict, None
        on_provisional = self._on_provisional if end is End.NOT else None
        self._has_lock = False
        try:
            results = await self._database._ask_in_transaction(  # noqa: SLF001  two classes, one idea
                self._number, statements, end, begins=begins, on_provisional=on_provisional
            )
            self._has_lock = True
            self._note_counters(statements, results)
        except asyncio.CancelledError:
            self._is_cut = True
            raise
        except StatementFailed as error:
            self._has_lock = error.code != ROLLED_BACK
            if _is_conflict(error):
                self._conflict = error
            elif error.code == ROLLED_BACK and conflict is not None:
                raise error from conflict  # as by ON CONFLICT ROLLBACK, which no answer tells
            raise
        return results


def _after_entry(index: int, group: int) -> Position:
    """Return the position after all changes of an entry. It names the group, if there is one."""
    return index, group << PLACE_BITS | PLACES if group > 0 else LAST


def _is_conflict(error: BaseException | None) -> bool:
    return isinstance(error, StatementFailed) and error.code & 0xFF == CONSTRAINT


def _is_conclusion(error: BaseException) -> bool:
    """Return whether an error may follow from what a transaction has read."""
    if isinstance(error, StatementFailed):
        return error.code != ROLLED_BACK
    return isinstance(error, Exception) and not isinstance(error, Unavailable | OutcomeUnknown)


def _ignore_progress(_: int, __: int) -> None:
    """Do nothing."""


def _statement(given: str | tuple[str, Given]) -> Statement:
    if isinstance(given, str):
        return Statement(plain(given))
    text, parameters = given
    return Statement(plain(text), (storable(parameters),))


def results_of(answer: StatementsRan) -> list[Result]:
    """Return the results in an answer. Raises OutcomeUnknown if the nodes did not keep them."""
    if not answer.results:
        raise OutcomeUnknown("the write happened, but its large result was not kept: read the rows")
    results = decode_results(answer.results)
    if any(rows.is_joined for rows in results):
        warnings.warn(JOINED, FutureWarning, stacklevel=2)
    return list(map(Result, results))
