"""Runs the writes of users on the leader's copy of a database, and makes log entries of them.

Many writes share an entry, as one SQLite transaction. It stays open until the entry is committed:
`commit` then ends it, and `roll_back` takes everything back if the entry is lost. A large
transaction takes several entries, each made by `go_on` when the one before is committed.

Meanwhile the next transactions may run *ahead*, in a savepoint that the commit takes back. They run
again afterwards, and go on only if all their results are the same.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, Final

import apsw
import msgspec

from quorate.errors import DiskFull, InvalidRequest, QuorateError, StatementFailed
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import error_of
from quorate.sql.entry import (
    ENTRY_FORMAT,
    Check,
    Chunk,
    Decided,
    Digest,
    Effect,
    Entry,
    Part,
    Prepared,
    Receipt,
    SequenceRows,
    Upgrade,
    decode_effect,
    encode_entry,
    entry_format,
)
from quorate.sql.requests import (
    FORGOTTEN,
    LOST,
    End,
    Rows,
    RunInTransaction,
    Statement,
    decode_results,
    encode_results,
)
from quorate.sql.server.applying.effects import read_sequences
from quorate.sql.server.applying.replica import COMMITTED_KEPT, Replica, explained
from quorate.sql.server.capture.capture import Capture, StateCapture, statistics
from quorate.sql.server.capture.tables import Layouts
from quorate.sql.server.copies.checksums import PageDamaged
from quorate.sql.server.legacy import rowids
from quorate.sql.server.statements.brief import has_rows
from quorate.sql.server.statements.connection import UserConnection
from quorate.sql.server.statements.errors import is_of_the_file, refusal_of_sql
from quorate.sql.server.statements.interruption import NEVER, Stop
from quorate.sql.server.statements.private import PrivateConnection
from quorate.sql.server.statements.rules import STATE_TABLE
from quorate.sql.server.writing.entry_maker import first_effects, in_chunks, too_large
from quorate.sql.settings import PRIVATE_MARK

OUTCOME_BYTES_KEPT: Final = 1_024
"""A retried write gets its result only if that is not larger."""
LOCK: Final = f"DELETE FROM main.{STATE_TABLE} WHERE false"  # noqa: S608  a constant
"""Turns a transaction into one that writes, unless others have written since it began to read."""
CAREFUL_BATCHES: Final = 100
"""After a write has failed, each write of this many batches gets a savepoint. Else none does, which
is faster, and the batch of one that fails runs again without it."""
BATCH_STEPS: Final = 2_000_000
"""After so many steps of SQLite's machine a batch ends early, so that other clients get a turn."""
NO_RESULTS: Final = encode_results([])


class Served(msgspec.Struct, frozen=True):
    """A request of a transaction, with the results that its client has got."""

    statements: tuple[Statement, ...]
    results: bytes


class Write(msgspec.Struct, frozen=True):
    """A client's numbered transaction. The outcome of `number` is still empty.

    Without statements it settles the fate of that number: if it was not committed, it never will.
    """

    statements: tuple[Statement, ...]
    number: Receipt
    stop: Stop = NEVER
    private: PrivateConnection | None = None
    """Its client's own connection. Such a write is alone in its batch."""
    served: Sequence[Served] = ()
    """The requests with these statements, if the transaction has run ahead."""


class BatchResult(msgspec.Struct, frozen=True):
    """What a batch of writes led to: each one's results or refusal, in order.

    The last writes have none if they have not run, because those before them were slow.
    `entry` is encoded, and empty if nothing was changed.
    """

    outcomes: list[bytes | Refusal]
    entry: bytes
    is_open: bool = True
    """Whether the file has an open transaction with the changes of the entry."""
    goes_on: bool = False
    """Whether the entry is a chunk. The outcomes come with the last entry."""


class _Large(msgspec.Struct, frozen=True):
    """A transaction whose entries are being made."""

    parts: Iterator[Part]
    outcomes: list[bytes | Refusal]
    receipts: tuple[Receipt, ...]


class _WithoutError(Exception):
    """A write has spoiled the transaction of its batch, which has to run again without it."""

    def __init__(self, place: int, refusal: Refusal) -> None:
        super().__init__(refusal.message)
        self.place = place
        self.refusal = refusal


class Writer:
    """The connection that writes. Its methods block, and one thread at a time uses them."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._connection = self._shared = UserConnection(replica.path, foreign_keys=True)
        self._private: PrivateConnection | None = None
        """What `_connection` is from, if it is not the shared one."""
        self._entry: Entry | None = None
        """The entry whose transaction is open."""
        self._effects: Generator[Effect] | None = None
        self._large: _Large | None = None
        self._upgrades = False
        self._careful_batches = 0
        self._is_ahead = False
        """Whether the savepoint of the transactions that run ahead is open."""
        self.is_light = True
        """Whether no thread has worked in the open transaction, so that its end is brief, too."""

    def are_brief(self, statements: Sequence[Statement]) -> bool:
        """Return whether statements are worth a try with `briefly`."""
        return self.is_upgraded and self._private is None and self._shared.are_brief(statements)

    def briefly[Result](self, method: Callable[..., Result], *arguments: object) -> Result:
        """Call a method on the event loop. Raises NotBriefError: roll back then."""
        return self._shared.interruption.briefly(method, *arguments)

    @property
    def effort(self) -> int:
        """How many statements the last call on the event loop counts as, at least."""
        return self._shared.interruption.effort

    @property
    def commits_briefly(self) -> bool:
        """Whether `commit` may run on the event loop."""
        return self.is_light and self._replica.commits_without_sync

    @property
    def may_run_ahead(self) -> bool:
        """Whether the open transaction waits for its only entry, and others may build on it."""
        capture = self._shared.recorder.capture
        waits = self._entry is not None and self._large is None
        return waits and isinstance(capture, StateCapture) and not capture.schema_changes

    def run_ahead(self, statements: Sequence[Statement], served: Sequence[Served]) -> bytes:
        """Run statements after all that have run ahead of the commit, and return their results.

        `served` is what their transaction has run before, perhaps ahead of an earlier entry.
        """
        connection = self._shared
        if not self._is_ahead:
            assert isinstance(connection.recorder.capture, StateCapture)
            connection.end_deferral()
            connection.own("SAVEPOINT ahead")
            connection.recorder.capture.listen(listens=False)
            self._is_ahead = connection.has_savepoints = True
            self._repeat(served)
        return connection.run_all(statements)

    def read_ahead(self, queries: Sequence[Statement], served: Sequence[Served]) -> bytes | None:
        """Do the same for queries. Return None unless the committed rows give the same results."""
        results, committed = self.run_ahead(queries, served), self._replica.sqlite
        pairs = zip(queries, decode_results(results), strict=True)
        return results if all(has_rows(committed, each, got.rows) for each, got in pairs) else None

    def finish_ahead(self, served: Sequence[Served]) -> bytes:
        """Check that a transaction which has run ahead could commit. The next one builds on it."""
        self.run_ahead((), served)
        self._check_foreign_keys()
        return NO_RESULTS

    def _take_back_ahead(self) -> None:
        if self._is_ahead:
            self._is_ahead = False
            assert isinstance(self._shared.recorder.capture, StateCapture)
            self._shared.own("ROLLBACK TO ahead")
            self._shared.recorder.capture.listen(listens=True)

    def _repeat(self, served: Sequence[Served], stop: Stop = NEVER) -> bytes:
        """Run requests again. Raises StatementFailed unless their results are the same."""
        try:
            if all(self._connection.run_all(e.statements, stop) == e.results for e in served):
                return NO_RESULTS
        except (apsw.Error, QuorateError) as error:
            if is_of_the_file(error):
                raise
        raise error_of(rolled_back("the data that it read has changed"))

    @property
    def is_upgraded(self) -> bool:
        """Whether the log has had its `Upgrade`. Any thread may ask."""
        return self._replica.is_upgraded

    def upgrade(self, after: int, wall_ms: int) -> BatchResult:
        """Begin the transaction that brings all copies to the current format. Raises as `run`."""
        self._check_writable(after)
        if self.is_upgraded:
            return BatchResult([], b"")
        self._connection.own("BEGIN IMMEDIATE")
        self._upgrades, self.is_light = True, False
        return self._make_entry(self._upgrade_effects(), [], [], wall_ms)

    def _upgrade_effects(self) -> Generator[Effect]:
        sqlite = self._connection.sqlite
        if not self._connection.own(rowids.FIND):
            yield from rowids.all_rowids(sqlite)
        yield from statistics(Layouts(sqlite))
        yield SequenceRows(tuple(read_sequences(sqlite).values()), clears=True)
        yield Upgrade()

    def note(self, part: Check | Digest, after: int, wall_ms: int) -> BatchResult:
        """Return the entry for a step of a comparison. Raises DiskFull as `run`."""
        self._check_position(after)
        return BatchResult([], self._encoded((part,), (), wall_ms)[1], is_open=False)

    def go_on(self, after: int, wall_ms: int) -> BatchResult:
        """Return the next entry of the large transaction. Raises as `run`."""
        large = self._large
        if large is None or self._replica.index != after:
            raise DiskFull(
                "the leader's disk had no space for a large write: free some space on it"
            )
        try:
            with self._connection.trusted():
                part = next(large.parts)
        except apsw.Error as error:
            raise explained(error, self._replica.path) from error
        goes_on = isinstance(part, Chunk)
        self._entry, encoded = self._encoded((part,), () if goes_on else large.receipts, wall_ms)
        return BatchResult(large.outcomes, encoded, goes_on=goes_on)

    def run(self, writes: Sequence[Write], after: int, wall_ms: int) -> BatchResult:
        """Run a batch of writes. The ones that fail change nothing, and the others don't notice.

        The transaction stays open if there is an entry. Raises DiskFull, StorageFailed, and
        LimitExceeded if they change too much for older nodes. Raises DiskFull, too, if the file
        has not reached the entry `after`.
        """
        self._check_writable(after)
        self._careful_batches -= self._careful_batches > 0
        refused: dict[int, Refusal] = {}
        while True:
            try:
                return self._run(writes, refused, wall_ms)
            except _WithoutError as without:
                self.roll_back()
                refused[without.place] = without.refusal
            except (apsw.Error, QuorateError) as error:
                self.roll_back()
                raise explained(error, self._replica.path) from error

    def serve(  # noqa: PLR0913, PLR0917  a thread passes them by place
        self,
        request: RunInTransaction,
        number: Receipt,
        after: int,
        wall_ms: int,
        stop: Stop = NEVER,
        private: PrivateConnection | None = None,
        served: Sequence[Served] = (),
    ) -> bytes | Refusal | BatchResult:
        """Run one request in the open transaction. A `BatchResult` means that it is to commit.

        The first request begins the transaction on the entry `after`, with what was `served` before
        and taken back; the others have -1 there. As in SQLite, a statement that fails changes
        nothing, and the transaction stays open.

        Raises LimitExceeded if the transaction changes too much, StorageFailed for a damaged page,
        StatementFailed if what was served has other results now, and DiskFull, also if the file has
        not reached `after`. Then it has to be rolled back.
        """
        if after >= 0:
            self._check_writable(after)
            self._begin(private, goes_on=bool(request.private and request.private.in_transaction))
            self._connection.has_savepoints = True
            self._repeat(served, stop)
        self.is_light &= self._shared.interruption.is_on_loop
        try:
            if private is not None and self._private is None:
                self._give_to(private)
            results = self._connection.run_all(request.statements, stop)
            if request.end in (End.COMMIT, End.PREPARE):
                self._check_foreign_keys()
        except (apsw.Error, QuorateError) as error:
            # Another node may do better.
            if isinstance(error, apsw.FullError | apsw.IOError | PageDamaged):
                raise explained(error, self._replica.path) from error
            return refusal_of_sql(error)
        if request.end is End.ROLL_BACK:
            self.roll_back()
        if request.end not in (End.COMMIT, End.PREPARE):
            return results
        if self._private is None:
            self._connection.temporary.drop()
        capture = self._connection.recorder.capture
        assert capture is not None
        if request.end is End.PREPARE:
            return self._prepare(request, capture, number, wall_ms)
        return self._make_entry(capture.finish(), [results], [_receipt(number, results)], wall_ms)

    def _prepare(
        self, request: RunInTransaction, capture: Capture, number: Receipt, wall_ms: int
    ) -> BatchResult:
        """Let the open transaction wait for its decision in the log instead of in the file.

        The result has a row if there is anything to decide.
        """
        name, self._effects = request.name, capture.finish()
        with self._connection.trusted():
            taken, is_all = first_effects(self._effects)
        self.roll_back()
        if not is_all:
            raise too_large("for one over several databases")
        if not taken and not request.keeps_lock:
            # Like a commit that changes nothing, it has to wait until the leadership is confirmed.
            return BatchResult([prepared_names([])], b"")
        # All copies apply these effects later, this one too. None would have a way around them.
        effects = tuple(map(decode_effect, taken))
        self._replica.try_out(effects)
        return self._closed_entry(
            Prepared(name, effects), (), prepared_names([name]), number, wall_ms
        )

    def decide(
        self, request: RunInTransaction, number: Receipt, after: int, wall_ms: int
    ) -> BatchResult:
        """Commit a prepared transaction, roll it back, or return its name. This may be repeated.

        A refusal means that it had to be committed, and is neither prepared nor committed.
        """
        prepared, name = self._replica.prepared, request.name
        if request.end is End.LIST_PREPARED:
            return BatchResult([prepared_names([] if prepared is None else [prepared.name])], b"")
        self._check_position(after)
        if (known := self._replica.recall(number)) is not None:
            return BatchResult([known], b"")
        commits = request.end is End.COMMIT_PREPARED
        if prepared is not None and prepared.name == name:
            effects = prepared.parts if commits else ()
            return self._closed_entry(
                Decided(name, commits), effects, prepared_names([]), number, wall_ms
            )
        if commits and name not in self._replica.committed:
            has_forgotten = len(self._replica.committed) >= COMMITTED_KEPT
            return BatchResult([_forgotten(name) if has_forgotten else not_prepared(name)], b"")
        return BatchResult([prepared_names([])], b"")

    def _closed_entry(
        self,
        last: Prepared | Decided,
        effects: tuple[Effect, ...],
        outcome: bytes,
        number: Receipt,
        wall_ms: int,
    ) -> BatchResult:
        """Return an entry that this node applies like all others."""
        _, encoded = self._encoded((*effects, last), (_receipt(number, outcome),), wall_ms)
        return BatchResult([outcome], encoded, is_open=False)

    def has_receipt(self, number: Receipt) -> bool:
        """Return whether the file remembers a write. Any thread may ask."""
        return self._replica.has_receipt(number)

    def is_prepared(self, after: int) -> bool:
        """Return whether the file has reached an entry, and a transaction is prepared there."""
        return self._replica.prepared is not None and self._replica.index == after

    def _check_writable(self, after: int) -> None:
        self._check_position(after)
        assert self._replica.prepared is None, "nobody writes until it is decided"

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. Some conflict clauses of SQL end it."""
        return self._connection.sqlite.in_transaction

    def interrupt(self) -> None:
        """Make the user's statement that runs now fail. Any thread may call this."""
        self._connection.interruption.interrupt()

    def end(self) -> None:
        """Make this statement and all long ones that follow fail. Any thread may call this."""
        self._shared.interruption.end()
        self._connection.interruption.end()

    def commit(self, index: int) -> None:
        """Note that the entry was committed at `index`. Unless it is a chunk, the transaction ends.

        Raises DiskFull and StorageFailed. Nothing was changed then.
        """
        assert self._entry is not None
        entry, self._entry = self._entry, None
        try:
            if entry.parts and isinstance(chunk := entry.parts[0], Chunk):
                self._replica.spool(index, chunk)
                return
            self._take_back_ahead()
            self._replica.save(self._connection.own, index, entry, upgrades=self._upgrades)
            self._connection.own("COMMIT")
            self.roll_back()
            self._replica.shorten_log()
        except (apsw.Error, OSError, MemoryError) as error:
            if self._private is not None:
                self._private.is_spoiled = True  # the entry is applied without its temporary rows
            self.roll_back()
            self._replica.reload()
            raise explained(error, self._replica.path) from error

    def roll_back(self) -> None:
        """Take the open transaction back, if there is one."""
        self._entry = self._large = None
        self._upgrades = self._is_ahead = False
        self.is_light = True
        if self._effects is not None:
            self._effects.close()
            self._effects = None
        connection, self._connection, self._private = self._connection, self._shared, None
        connection.roll_back()
        if connection is self._shared and connection.settings.has_other_like:
            self._connection = self._shared = UserConnection(self._replica.path, foreign_keys=True)
            connection.close()

    def close(self) -> None:
        """Roll back, and close the connection."""
        self.roll_back()
        self._connection.close()

    def _begin(self, private: PrivateConnection | None, *, goes_on: bool = False) -> Capture:
        """Begin a transaction, or take over the one that a private connection `goes_on` with."""
        self.is_light = self._shared.interruption.is_on_loop
        if private is None:
            self._connection.own("BEGIN IMMEDIATE")
        else:
            self._check_private()
            connection = private.enter(in_transaction=goes_on)
            if not goes_on:
                self._connection, self._private = connection, private
                connection.own("BEGIN")
            connection.own(LOCK)
            self._connection, self._private = connection, private
        committed = self._replica.layouts if self.is_upgraded else None
        return self._connection.recorder.begin(committed, is_private=private is not None)

    def _give_to(self, private: PrivateConnection) -> None:
        """Let the connection of the open transaction stay with its client."""
        self._check_private()
        self._shared = UserConnection(self._replica.path, foreign_keys=True)
        private.adopt(self._connection)
        self._private = private

    def _check_private(self) -> None:
        if not self.is_upgraded:
            raise InvalidRequest(
                f"writes have no setting {PRIVATE_MARK!r}, which temporary tables need, until all "
                "nodes are upgraded"
            )

    def _run(
        self, writes: Sequence[Write], refused: dict[int, Refusal], wall_ms: int
    ) -> BatchResult:
        capture = self._begin(None if refused else writes[0].private)
        outcomes: list[bytes | Refusal] = []
        receipts: dict[tuple[int, int], Receipt] = {}
        last_step = self._connection.interruption.steps + BATCH_STEPS
        for place, write in enumerate(writes):
            if self._connection.interruption.steps > last_step:
                break
            number = (write.number.session, write.number.sequence)
            if place in refused:
                outcomes.append(refused[place])
            elif number in receipts:  # repeated within the batch
                outcomes.append(receipts[number].outcome)
            else:
                outcome = self._run_one(place, write, capture)
                outcomes.append(outcome)
                if isinstance(outcome, bytes):
                    kept = outcome if write.private is None else _without_temporary(outcome)
                    receipts[number] = _receipt(write.number, kept)
        return self._make_entry(capture.finish(), outcomes, list(receipts.values()), wall_ms)

    def _make_entry(
        self,
        effects: Generator[Effect],
        outcomes: list[bytes | Refusal],
        receipts: Sequence[Receipt],
        wall_ms: int,
    ) -> BatchResult:
        """Turn the open transaction into an entry, or end it if it has changed nothing."""
        self._effects = effects
        with self._connection.trusted():
            parts, is_all = first_effects(effects)
        if not is_all:
            if not self.is_upgraded and not self._upgrades:
                raise too_large("until all nodes are upgraded")
            self._large = _Large(in_chunks(parts, effects), outcomes, tuple(receipts))
            return self.go_on(self._replica.index, wall_ms)
        settles = any(receipt.outcome == LOST for receipt in receipts)
        if not parts and not settles:
            if self._private is not None:
                self._connection.own("COMMIT")  # for its temporary objects
            self.roll_back()
            return BatchResult(outcomes, b"")
        # Once the log is upgraded, nothing here needs to know what the effects are.
        decode: Callable[[bytes], Any] = msgspec.Raw if self.is_upgraded else decode_effect
        self._entry, encoded = self._encoded(tuple(map(decode, parts)), tuple(receipts), wall_ms)
        return BatchResult(outcomes, encoded)

    def _encoded(
        self, parts: tuple[Part, ...], receipts: tuple[Receipt, ...], wall_ms: int
    ) -> tuple[Entry, bytes]:
        """Return the next entry."""
        version = ENTRY_FORMAT if self.is_upgraded or self._upgrades else entry_format(parts)
        time_ms = max(wall_ms, self._replica.state.time_ms)
        entry = Entry(version, self._replica.index, time_ms, parts, receipts)
        return entry, encode_entry(entry)

    def _run_one(self, place: int, write: Write, capture: Capture) -> bytes | Refusal:
        """Run one write within the transaction of its batch."""
        connection = self._connection
        changes = capture.schema_changes
        saves = self._careful_batches > 0
        if saves:
            connection.own("SAVEPOINT one")
        try:
            known = self._replica.recall(write.number)
            if known is not None:
                return known
            results = self._results_of(write)
            self._check_foreign_keys()
        except (apsw.Error, QuorateError) as error:
            if is_of_the_file(error):
                raise
            refusal = refusal_of_sql(error)
            # Some conflict clauses end the whole transaction. And the capture can't take back
            # what it has recorded with a change of the schema.
            is_open = connection.sqlite.in_transaction
            self._careful_batches = CAREFUL_BATCHES
            if not (saves and is_open) or capture.schema_changes != changes:
                raise _WithoutError(place, refusal) from error
            connection.own("ROLLBACK TO one")
            return refusal
        finally:
            if saves and connection.sqlite.in_transaction:
                connection.own("RELEASE one")
            connection.end_deferral()
        return results

    def _results_of(self, write: Write) -> bytes:
        if write.served:
            return self._repeat(write.served, write.stop)
        # Without statements, it asks about a transaction that may have been lost.
        return self._connection.run_all(write.statements, write.stop) if write.statements else LOST

    def _check_foreign_keys(self) -> None:
        """Raise StatementFailed if a deferred foreign key has no parent."""
        unresolved, _ = self._connection.sqlite.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)
        if unresolved:
            raise StatementFailed(
                "FOREIGN KEY constraint failed", apsw.SQLITE_CONSTRAINT_FOREIGNKEY
            )

    def _check_position(self, after: int) -> None:
        if self._replica.index != after:
            raise DiskFull(
                "the leader's disk had no space for earlier writes: free some space on it"
            )


def prepared_names(names: list[str]) -> bytes:
    """Return names of prepared transactions as an encoded result."""
    return encode_results([Rows((("name", None),), [(name,) for name in names], 0, 0)])


def _receipt(number: Receipt, outcome: bytes) -> Receipt:
    kept = outcome if len(outcome) <= OUTCOME_BYTES_KEPT else b""
    return msgspec.structs.replace(number, outcome=kept)


def _without_temporary(outcome: bytes) -> bytes:
    """Return results without the copy of temporary objects, which is not for the log."""
    if len(outcome) <= OUTCOME_BYTES_KEPT:
        return outcome
    *others, last = decode_results(outcome)
    if last.aftermath is None:
        return outcome
    aftermath = msgspec.structs.replace(last.aftermath, temporary=None)
    return encode_results([*others, msgspec.structs.replace(last, aftermath=aftermath)])


def rolled_back(reason: str) -> Refusal:
    """Return the refusal for a transaction that is lost, and may be run again."""
    return Refusal(
        RefusalCode.STATEMENT_FAILED,
        f"the transaction was rolled back, because {reason}: run it again",
        apsw.SQLITE_ABORT_ROLLBACK,
    )


def _forgotten(name: str) -> Refusal:
    message = (
        f"no transaction {name!r} is prepared, and it is not among the last {COMMITTED_KEPT} that "
        "were committed: read to find out whether it was committed before those"
    )
    return Refusal(RefusalCode.STATEMENT_FAILED, message, FORGOTTEN)


def not_prepared(name: str) -> Refusal:
    """Return the refusal of a commit for a transaction that nobody has prepared."""
    error = StatementFailed(f"no transaction {name!r} is prepared", apsw.SQLITE_NOTFOUND)
    return refusal_of_sql(error)
