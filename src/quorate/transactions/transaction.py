"""`async with client.transaction()`: everything that is done through it happens, or nothing.

Each part is on record before it acts. Leaving the body decides: one commit of the store says that
the parts take effect, and also writes the keys that the transaction has gathered. If the process
dies before, another one undoes the parts; if it dies later, another one completes them.
"""

from __future__ import annotations

import asyncio
import enum
import itertools
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, ParamSpec, TypeAlias, TypeVar, overload

import msgspec

from quorate.errors import (
    BranchRefused,
    InvalidRequest,
    LimitExceeded,
    QuorateError,
    TransactionConflict,
    TransactionExists,
    TransactionLost,
)
from quorate.ledger.action import Action
from quorate.ledger.records import Part, PartKind, lane_key
from quorate.ledger.redaction import described
from quorate.protocol.commit import PartState, Phase, latest
from quorate.recipes.counters import Counter
from quorate.recipes.queues import Queue
from quorate.runtime.concurrency.tasks import TaskScope, ended, shielded
from quorate.runtime.ports import Clock
from quorate.store.arguments import checked
from quorate.store.port import Store
from quorate.store.types import Compare, Delete, Operation, Put
from quorate.streams.client import in_hand
from quorate.streams.client.destination import GivenHeaders
from quorate.streams.client.message import Message
from quorate.streams.client.topic import Topic
from quorate.transactions import lazy
from quorate.transactions.call import Call
from quorate.transactions.call import Operation as Purpose
from quorate.transactions.coordination import results
from quorate.transactions.coordination.coordinator import Coordinator
from quorate.transactions.coordination.last_participant import LastParticipant, doubt_about
from quorate.transactions.coordination.store_writes import StoreWrites, as_bytes
from quorate.transactions.current import enter, open_transaction
from quorate.transactions.dependencies import check_not_in_dependency
from quorate.transactions.encoding import values
from quorate.transactions.enlisting.branches import Branches
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.enlisting.enlistments import CUT_SECONDS, Enlistments
from quorate.transactions.enlisting.undoable import UndoableBranches
from quorate.transactions.messages.consumed import Consumed
from quorate.transactions.messages.messages import Messages, message_to
from quorate.transactions.messages.outbox import Outbox
from quorate.transactions.savepoints import Effects
from quorate.transactions.steps.caller import (
    DEFAULT_RETRY,
    Caller,
    check_timeout,
    find_call,
    target_of,
)
from quorate.transactions.steps.functions import Function, check_calls, parameters_of
from quorate.transactions.steps.retries import ONCE, Retry
from quorate.transactions.steps.services import as_sent
from quorate.transactions.time_limit import TimeLimit

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncEngine,
        AsyncSession,
        async_scoped_session,
        async_sessionmaker,
    )
    from sqlalchemy.orm import Session, scoped_session, sessionmaker

    from quorate.sql.client.database import Database, Transaction

SessionT = TypeVar("SessionT", bound="Session")

Arguments = ParamSpec("Arguments")
TaskWrites: TypeAlias = Callable[[], Awaitable[list[Operation]]]
StageTask: TypeAlias = Callable[..., tuple[str, TaskWrites]]
"""Takes a task, its arguments and its keywords. Returns its id, and what makes its writes."""

PARTS_MAX: Final = 10_000
VOTE_SECONDS: Final = 60.0
"""How long databases may take to prepare or to commit, in a transaction without a timeout."""
COMPLETION_TIMEOUT_SECONDS: Final = 10.0
"""How long the end of the body waits until all parts are committed or undone. Then it goes on in
the background."""
CANCELLED_MESSAGE: Final = Part(PartKind.MESSAGE, PartState.ENDED)

logger: logging.Logger = logging.getLogger("quorate.transactions")


class _State(enum.Enum):
    NEW = enum.auto()
    OPEN = enum.auto()
    CLOSED = enum.auto()


class TransactionContext(NamedTuple):
    """The objects that all transactions of one client share."""

    store: Store
    coordinator: Coordinator
    caller: Caller
    engines: Engines
    branches: Branches
    undoable: UndoableBranches
    messages: Messages
    last_participant: LastParticipant
    files: Callable[[], lazy.Files]
    scope: TaskScope
    clock: Clock
    stage_task: StageTask


@checked
class DistributedTransaction:
    """A transaction over services, databases and the store. Use it with `async with`.

    It commits when the block ends, and is undone if the block raises. With a `name`, it commits at
    most once: entering another transaction with that name raises `TransactionExists`, and its block
    does not run. Methods that only note something for the commit, such as `put` and `send`, return
    at once and are not awaited.
    """

    def __init__(
        self,
        context: TransactionContext,
        name: str = "",
        *,
        timeout: float | None = None,
        keep: float | None = None,
        outer: DistributedTransaction | None = None,
    ) -> None:
        check_timeout(timeout)
        self._context = context
        self._store = context.store
        self._scope = context.scope
        self._coordinator = context.coordinator
        self._ledger = context.coordinator.new(name, keep=keep)
        self._numbers = itertools.count(1)
        self._latest: tuple[int, ...] = ()
        self._conditions: list[Compare] = []
        self._changes: list[Operation] = []
        self._tasks: dict[str, TaskWrites] = {}
        self._keys: set[bytes] = set()
        self._files: lazy.FileTransaction | None = None
        self._opened_files: list[lazy.FileTransaction] = []
        """Several threads may open one at the same time. They all use the first."""
        self._counters: dict[Counter, int] = {}
        self._outbox = Outbox(context.store, self._ledger, context.messages.topics.producers)
        self._consumed = Consumed()
        self._timeout = timeout
        self._has_connections = False
        self._recording: list[asyncio.Task[None]] = []
        self._limit: TimeLimit | None = None
        self._expired = 0.0
        """The timeout that has passed, if any."""
        self._interrupting: asyncio.Task[None] | None = None
        self._steps: dict[asyncio.Timeout, None] = {}
        """What ends each running step or `enlist` when the transaction's time is over."""
        self._call: Call | None = None
        """The step of another transaction in which the body runs."""
        self._unfinished = 0
        """How many blocks that have joined it run now."""
        self._outer = outer
        self._refused = False
        """Whether a nested block has failed."""
        self._before: DistributedTransaction | None = None
        self._state = _State.NEW
        self._enlistments: Enlistments = Enlistments(
            context.engines,
            context.scope,
            self._open_branch,
            partial(context.undoable.share, self.id),
        )
        self._effects = Effects(self._enlistments.savepoints)
        self._stranded = ""
        """What was used inside a savepoint that was rolled back, and can't be cancelled alone."""
        self._failed: list[int] = []
        """The steps that are undone however the transaction ends."""
        self._undoing = asyncio.Lock()

    @property
    def id(self) -> str:
        """The transaction's unique id."""
        return self._ledger.id

    @property
    def name(self) -> str:
        """The transaction's name, or an empty string."""
        return self._ledger.transaction.name

    def is_in(self, store: Store) -> bool:
        """Return whether the store keeps its records."""
        return store is self._store

    def is_in_body(self) -> bool:
        """Return whether the caller is the body itself, and not one of its steps."""
        return find_call() == self._call

    @property
    def is_open(self) -> bool:
        """Whether more parts can still be added."""
        return self._state is _State.OPEN

    async def run(
        self,
        action: Function | str,
        *arguments: object,
        undo: Function | str | None = None,
        confirm: Function | str | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  as with a lock
        retry: Retry | None = None,
    ) -> Any:
        """Call a function, or POST to a service's URL, and return the result.

        If the transaction does not commit, `undo` is called with the same arguments, even if the
        action failed or its outcome is unknown. If the transaction commits, `confirm` is called.
        After a failure or a crash, either may be called again, possibly by another process. If they
        have a parameter named `result`, it receives the action's return value. `timeout` (seconds)
        limits each attempt of all three. Without `retry`, a function is tried once, and a service
        for one to two minutes.

        If you catch the action's error, its undo runs before the next step with the same action or
        undo, or else after the commit. The undo and `client.close()` wait for the thread of a
        blocking action that has timed out, but not for threads that an async one has started. The
        retry of an undo, a confirmation or a message waits five seconds for such a thread.

        Raises InvalidRequest, before the action runs, for functions and arguments that another
        process could not use. If the result can't be stored, the step fails and is undone.
        """
        self._check_open()
        check_timeout(timeout)
        ends = [each for each in (undo, confirm) if each is not None]
        sent = as_sent((action, *ends), arguments)
        path = target_of(action) if ends or isinstance(action, str) else ""
        part = Part(
            PartKind.CALL,
            PartState.BEGUN,
            self._latest,
            path,
            target_of(confirm) if confirm is not None else "",
            target_of(undo) if undo is not None else "",
            values.encode(list(sent), "an argument of the function") if ends else b"",
            exact=True,
            timeout=timeout,
            parameters=parameters_of((None, confirm, undo), arguments),
        )
        keeps_result = bool(ends) and check_calls(action, ends, len(arguments))
        running = Action(keeps_result=keeps_result, check=self._ledger.check_owned)
        retry = retry or (DEFAULT_RETRY if isinstance(action, str) else ONCE)
        call = Call(self.id, self._next_number(), Purpose.ACT)

        async def act() -> object:
            with nullcontext() if undo is None else self._enlistments.step_with_undo(self.id):
                return await self._context.caller.act(
                    action, lambda: arguments, call, timeout, retry, running
                )

        with running.counted():
            async with self._in_time():
                if ends:
                    await self._undo_failed_before(part)
                    self._effects.tie(partial(self._fail_step, call.part))
                    return await self._recorded(call.part, part, running, act)
                await self._ledger.check_owned()  # nothing could take this step back
                return await act()

    async def _undo_failed_before(self, part: Part) -> None:
        """Undo the failed steps that a new one repeats: later, their undos could revert it."""
        self._effects.cancel_rolled_back()
        async with self._undoing:
            for number in sorted(self._failed, reverse=True):
                failed = self._ledger.parts[number]
                if not failed.undo or (failed.undo != part.undo and failed.action != part.action):
                    continue
                if failed.arguments == part.arguments:
                    await self._coordinator.undo_early(self._ledger, number)
                elif not self._ledger.actions[number].is_running:
                    with suppress(Exception):  # it is about something else, and is tried at the end
                        async with asyncio.timeout(COMPLETION_TIMEOUT_SECONDS):
                            await self._coordinator.undo_early(self._ledger, number)
                if self._ledger.parts[number].state is PartState.ENDED:
                    self._failed.remove(number)

    def _fail_step(self, number: int) -> None:
        part = self._ledger.parts.get(number)
        if part is not None and part.state is PartState.DONE:
            reason = "its savepoint was rolled back"
            failed = msgspec.structs.replace(part, state=PartState.FAILED, error=reason)
            self._ledger.note(number, failed)
            self._failed.append(number)

    @asynccontextmanager
    async def _in_time(self) -> AsyncIterator[None]:
        """End what waits here when the transaction's time is over, also for a blocking body."""
        try:
            async with asyncio.timeout(None) as limit:
                self._steps[limit] = None
                yield
        except TimeoutError:
            self._check_time()
            raise
        finally:
            del self._steps[limit]

    async def _recorded(
        self, number: int, part: Part, running: Action, act: Callable[[], Awaitable[object]]
    ) -> object:
        """Run an action that has to be undone or confirmed, and keep its record."""
        part = self._ledger.checked(self._context.caller.services.marked(part))
        self._ledger.actions[number] = running
        await self._record(number, part)
        try:
            result = await act()
            part = msgspec.structs.replace(part, state=PartState.DONE)
            if running.keeps_result:
                running.unrecorded[:] = [result]
                stored = values.encode(result, f"the result of step {number}")
                part = self._ledger.checked(msgspec.structs.replace(part, result=stored))
                self._ledger.note(number, part)
                if self.is_open:
                    # Whenever the process dies from now on, the undo has it.
                    await self._coordinator.record(self._ledger)
        except BaseException as error:
            reason = described(error, *part.targets)
            self._ran(number, msgspec.structs.replace(part, state=PartState.FAILED, error=reason))
            self._failed.append(number)
            raise
        if self._ledger.parts[number] is not part:
            self._ledger.note(number, part)
        self._latest = latest(self._latest, number, part.after)
        return result

    @overload
    async def enlist(self, engine: Database, *, undo: bool = False) -> Transaction: ...
    @overload
    async def enlist(self, engine: AsyncEngine, *, undo: bool = False) -> AsyncConnection: ...
    @overload
    async def enlist(self, engine: Engine, *, undo: bool = False) -> Connection: ...
    @overload
    async def enlist[AsyncSessionT: AsyncSession](
        self,
        engine: async_sessionmaker[AsyncSessionT] | async_scoped_session[AsyncSessionT],
        *,
        undo: bool = False,
    ) -> AsyncSessionT: ...
    @overload
    async def enlist[AsyncSessionT: AsyncSession](
        self, engine: AsyncSessionT, *, undo: bool = False
    ) -> AsyncSessionT: ...
    @overload
    async def enlist[SessionT: Session](
        self, engine: sessionmaker[SessionT] | scoped_session[SessionT], *, undo: bool = False
    ) -> SessionT: ...
    @overload
    async def enlist[SessionT: Session](
        self, engine: SessionT, *, undo: bool = False
    ) -> SessionT: ...
    @overload
    async def enlist(self, engine: str, *, undo: bool = False) -> Any: ...

    async def enlist(self, engine: Any, *, undo: bool = False) -> Any:
        """Add a database to the transaction, and return a connection or session for it.

        | `engine` | returns |
        |---|---|
        | a SQLAlchemy engine | a connection |
        | a session or a `sessionmaker` | a session, which is flushed at the end of the block |
        | a Django database alias | its connection, on which the block's queries run |
        | `client.database(...)` | a transaction on that database |

        PostgreSQL, MariaDB and MySQL commit with the transaction, so don't commit yourself. Raises
        ConfigurationError for other databases.

        With `undo`, which also works for SQLite, local commits take effect immediately, so the
        database holds no locks while the block runs. If the transaction is undone, these changes
        are undone too. Until it finishes, other transactions with `undo` can't change the same
        rows.
        """
        self._check_open()
        async with self._in_time():
            return await self._enlistments.enlist(engine, undo=undo)

    async def _open_branch(self, engine: Any, database: str, undo: bool) -> Any:  # noqa: FBT001  as `Enlistments` calls it
        self._check_open()
        self._has_connections = True
        self._context.branches.on_interrupt(self.id, self._enlistments)
        return await (self._open_undoable(engine) if undo else self._open(engine, database))

    async def _open_undoable(self, engine: Any) -> Any:
        connection = await self._context.undoable.open(
            self._coordinator, self._ledger, engine, self._next_number, self._follow
        )
        if not self.is_open:  # another task has ended the body meanwhile, so it is undone
            await self._context.undoable.roll_back(self.id)
            self._check_open()
        return connection

    async def _open(self, engine: Any, database: str) -> Any:
        number = self._next_number()
        branch = await self._context.branches.open(self.id, number, engine)
        part = Part(PartKind.TWO_PHASE, PartState.BEGUN, action=database)
        if not self.is_open:  # as above
            await self._context.branches.end(Call(self.id, number, Purpose.UNDO), part)
            self._check_open()
        self._ledger.note(number, part)
        if self._timeout is None:
            self._context.branches.limit_lock_waits(self.id)
        if len(self._ledger.parts) > 1:
            # It must be on record before it is prepared, and the program need not wait until then.
            recording = self._scope.spawn(self._record_soon(), name=f"transaction-{self.id}")
            self._recording.append(recording)
        return branch.connection

    def _django_connection(self, alias: str) -> Any:
        """Return Django's enlisted connection, of this transaction or of one around it.

        What is left of a failed body gets it too, and is refused there. On Django's own connection
        it would commit the second half of the body's work.
        """
        is_routed = self.is_open or self._enlistments.has_failed
        found = self._enlistments.django_connection(alias) if is_routed else None
        if found is None and self._before is not None:
            return self._before._django_connection(alias)  # noqa: SLF001  the same class
        return found

    def set_result(self, result: object) -> None:
        """Store a result with the commit. A retry gets it as `TransactionExists.result`.

        Raises InvalidRequest if it can't be stored, and if the transaction has no name.
        """
        self._check_open()
        if not self.name:
            raise InvalidRequest("only a named transaction can have a result: give it a name")
        self._effects.cancel_rolled_back()
        self._effects.tie(partial(self._ledger.summarize, result=self._ledger.summary.result))
        self._ledger.summarize(result=results.encode_body(result))

    def send(
        self,
        target: Function | str | Queue | Topic[Any],
        *arguments: object,
        key: bytes | str | None = None,
        headers: GivenHeaders | None = None,
        order: str = "",
        timeout: float | None = None,
    ) -> None:
        """After the commit, call a function or a service, or send to a queue or a topic.

        The block does not wait for delivery. Delivery is retried like an undo, so a function or
        service may get a message twice, with the same key. Messages with the same `order` are sent
        one after the other, in commit order, and also wait for an earlier one's thread that has
        timed out. `timeout` (seconds) limits each attempt of a call.

        A topic gets its value exactly once, with `key` and `headers`.
        """
        self._check_open()
        if isinstance(target, Topic):
            if timeout is not None:
                raise InvalidRequest("a message for a topic can't have its own timeout")
            number = self._next_number()
            self._outbox.add(number, target.destination, arguments, (key, headers), order)
            self._effects.tie(partial(self._outbox.remove, number))
            return
        if key is not None or headers is not None:
            raise InvalidRequest("only a message for a topic can have a key and headers")
        message = self._ledger.checked(message_to(target, arguments, order, timeout))
        self._outbox.note_receiver(order)
        number = self._next_number()
        self._note_message(number, self._context.caller.services.marked(message))
        self._effects.tie(partial(self._ledger.note, number, CANCELLED_MESSAGE))

    def start[**Arguments](
        self,
        task: Callable[Arguments, object],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> str:
        """Start a background task atomically with the commit, and return the task's id.

        This program's clock may decide its order among the tasks of the same priority. Raises
        InvalidRequest for arguments that can't be stored.
        """
        self._check_open()
        self._effects.cancel_rolled_back()
        task_id, writes = self._context.stage_task(task, arguments, keywords)
        if task_id not in self._tasks:  # else it has the name of an earlier one
            self._tasks[task_id] = writes
            self._effects.tie(partial(self._tasks.pop, task_id))
        return task_id

    def _note_message(self, number: int, message: Part) -> None:
        self._ledger.note(number, message)
        if message.order:
            self._change(Put(lane_key(message.order, self.id, number), b""))

    def _change(self, change: Operation) -> None:
        def cancel() -> None:
            self._changes = [each for each in self._changes if each is not change]

        self._changes.append(change)
        self._effects.tie(cancel)

    def _tie_whole(self, what: str) -> None:
        """Keep the transaction from committing if one of the caller's savepoints is rolled back."""
        self._effects.tie(partial(setattr, self, "_stranded", what))

    def consume(self, messages: Message[Any] | Sequence[Message[Any]]) -> None:
        """Mark a message, or a list from `batches()`, as consumed, atomically with the commit.

        Pass the message or the list that you got last; lists are much faster. If the transaction is
        undone, the messages are delivered again. You get TransactionConflict if the consumer has
        lost their partition, or if the transaction for an earlier message did not commit.
        """
        self._check_open()
        self._consumed.add(messages)
        self._tie_whole("tx.consume")

    def put(self, key: bytes | str, value: bytes | str) -> None:
        """Write a key of `client.kv`, atomically with the commit."""
        self._check_open()
        self._keys.add(as_bytes(key))
        self._change(Put(as_bytes(key), as_bytes(value)))

    def delete(self, key: bytes | str) -> None:
        """Delete a key of `client.kv`, atomically with the commit."""
        self._check_open()
        self._keys.add(as_bytes(key))
        self._change(Delete(as_bytes(key)))

    @property
    def files(self) -> lazy.FileTransaction:
        """Files that are published atomically with the commit.

        Raises UnsupportedByEngine if the client has neither nodes nor `files=`.
        """
        self._check_open()
        if self._files is None:
            opened = self._context.files().open_transaction()
            opened._on_change = partial(self._tie_whole, "tx.files")  # noqa: SLF001  programs never need it
            self._opened_files.append(opened)
            self._files = self._opened_files[0]
        return self._files

    def add(self, counter: Counter, amount: int = 1) -> None:
        """Add to a shared counter, atomically with the commit."""
        self._check_open()
        self._add(counter, amount)
        self._effects.tie(partial(self._add, counter, -amount))

    def _add(self, counter: Counter, amount: int) -> None:
        key = counter._key  # noqa: SLF001  two objects may stand for one counter
        counter = next((each for each in self._counters if each._key == key), counter)  # noqa: SLF001  the same
        self._counters[counter] = self._counters.get(counter, 0) + amount

    def require(self, *conditions: Compare) -> None:
        """Commit only if these conditions hold, such as `mod_revision("stock") == 7`.

        Otherwise the transaction is undone, and leaving the body raises TransactionConflict.
        """
        self._check_open()
        self._conditions += conditions

    async def __aenter__(self) -> DistributedTransaction:  # noqa: PYI034  perhaps an outer one
        if self._state is not _State.NEW:
            raise InvalidRequest("a transaction can only run once: create a new one")
        check_not_in_dependency()
        joined = self._outer or self
        if self._outer is not None:
            self._outer._check_open()  # noqa: SLF001  the same class
            self._outer._unfinished += 1  # noqa: SLF001  the same class
        elif self.name:
            await self._reserve_name()
        if self._timeout is not None:
            self._limit = TimeLimit(self._timeout, joined._expire)  # noqa: SLF001  the same class
            await self._limit.start()
        if self._outer is None:
            self._before, self._call = enter(self), find_call()
        self._state = _State.OPEN
        return joined

    async def _reserve_name(self) -> None:
        self._state = _State.CLOSED
        try:
            await self._coordinator.record(self._ledger)
        except TransactionExists:
            raise
        except BaseException as error:
            in_hand.deliver_again()
            if isinstance(error, asyncio.CancelledError):
                await self._conclude(error)
            raise

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._enlistments.leave(error, self._leave)

    async def _leave(
        self,
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        self._state = _State.CLOSED
        joined = self._outer or self
        timed_out = self._limit is not None and await self._limit.stop(error)
        # An interrupted statement raises an error of its driver.
        timed_out |= bool(joined._expired) and isinstance(error, Exception)  # noqa: SLF001  the same class
        if self._outer is not None:
            self._outer._refused |= error is not None  # noqa: SLF001  the same class
            self._outer._unfinished -= 1  # noqa: SLF001  the same class
        else:
            enter(self._before)
            await self._conclude(self._timeout_error() if timed_out else error)
        if (timed_out and not isinstance(error, TimeoutError)) or (self._outer and error is None):
            joined._check_time(error)  # noqa: SLF001  the same class

    def _expire(self, seconds: float) -> None:
        """End what the body waits for, since its time is over."""
        if self._expired:
            return
        self._expired = seconds
        for limit in self._steps:
            limit.reschedule(0)
        if self._has_connections and self.is_open:
            interrupting = self._context.branches.interrupt(self.id)
            self._interrupting = self._scope.spawn(interrupting, name="transaction-interrupt")

    def _timeout_error(self) -> TimeoutError:
        shown = self._ledger.shown
        return TimeoutError(f"the transaction {shown} took more than {self._expired} seconds")

    def _check_time(self, cause: BaseException | None = None) -> None:
        if self._expired:
            raise self._timeout_error() from cause

    async def _conclude(self, cause: BaseException | None) -> None:
        """Commit, or undo for a cause. Raise what prevents a commit.

        If the caller is cancelled, or its timeout ends after the decision, it goes on in the
        background. So nothing is awaited before that task exists.
        """
        if cause is not None and not (
            self._ledger.parts or self._has_connections or self._files or self.name
        ):
            return
        decided: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        ending = self._end(decided, cause, self._unfinished_work() if cause is None else None)
        task = self._coordinator.in_background(ending, f"transaction-{self.id}")
        task.add_done_callback(lambda _: decided.done() or decided.cancel())
        if self._limit is not None and self._has_connections:
            # A store that does not answer must not keep rows locked beyond the timeout.
            cutting = partial(self._context.branches.cut_unprepared, self.id)
            late = max(self._limit.seconds_left, 0) + CUT_SECONDS
            timer = asyncio.get_running_loop().call_later(late, cutting)
            task.add_done_callback(lambda _: timer.cancel())
        error = await shielded(decided)
        if not task.done():
            try:
                async with asyncio.timeout(COMPLETION_TIMEOUT_SECONDS):
                    await ended(task)
            except TimeoutError:
                logger.warning(
                    "the transaction %s will finish in the background", self._ledger.shown
                )
        if error is not None:
            raise error
        if cause is None and self._enlistments.has_commit_hooks:
            await self._wait_for_databases(task)

    async def _wait_for_databases(self, ending: asyncio.Task[None]) -> None:
        """Wait until the rows can be seen, since hooks hand their ids to other processes."""

        def is_any_open() -> bool:
            branches = (x for x in self._ledger.parts.values() if x.kind is PartKind.TWO_PHASE)
            return any(each.state is not PartState.ENDED for each in branches)

        while is_any_open() and not ending.done():
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await ended(ending)
        if is_any_open():
            self._enlistments.has_commit_hooks = False
            logger.error(
                "skipped the commit hooks of transaction %s, because one of its databases has not "
                "committed",
                self._ledger.shown,
            )

    async def _end(
        self,
        decided: asyncio.Future[Exception | None],
        cause: BaseException | None,
        error: Exception | None,
    ) -> None:
        ledger = self._ledger
        enter(None)  # an undo must not join a transaction around this one
        for task in filter(None, (*self._recording, self._interrupting)):
            await ended(task)
        await self._coordinator.settle(ledger)
        if (cause := cause or error) is None:
            cause = error = await self._coordinator.decide(ledger, self._commit) or doubt_about(
                ledger
            )
        else:
            await self._coordinator.refuse(ledger, cause)
        if not decided.done():
            decided.set_result(error)
        if isinstance(error, TransactionLost) or ledger.was_lost_open:
            await self._context.branches.abandon(self.id)
        if cause is not None:
            await self._context.undoable.roll_back(self.id)
            if self._files is not None and not getattr(error, "may_have_happened", False):
                await self._files.give_up()
        await self._context.last_participant.settle(ledger)
        await self._coordinator.end(ledger, messages=False)
        await self._context.branches.leave(ledger)
        if cause is None or ledger.transaction.phase is Phase.COMMITTING:
            self._context.undoable.forget(ledger)
            if not ledger.is_over:  # only messages are left
                self._coordinator.in_background(self._coordinator.end(ledger), "messages")

    def _ran(self, number: int, part: Part) -> None:
        self._ledger.note(number, part)
        self._latest = latest(self._latest, number, part.after)

    def _follow(self, number: int) -> tuple[int, ...]:
        """Let a part come after all that ran, and return these."""
        before = self._latest
        self._latest = latest(before, number, before)
        return before

    def _next_number(self) -> int:
        number = next(self._numbers)
        if number > PARTS_MAX:
            raise InvalidRequest(f"a transaction can have at most {PARTS_MAX:,} parts")
        return number

    def _check_open(self) -> None:
        if self._state is not _State.OPEN:
            raise InvalidRequest(
                f"the transaction {self._ledger.shown} is not open: use it inside its `async with`"
            )
        self._check_time()

    async def _record(self, number: int, part: Part) -> None:
        """Record a part before it acts. If this fails, it never does, and has nothing to undo."""
        self._ledger.note(number, part)
        try:
            await self._coordinator.record(self._ledger)
            self._check_open()
        except BaseException:
            ended_part = msgspec.structs.replace(part, state=PartState.ENDED)
            self._ledger.note(number, ended_part)
            raise

    async def _record_soon(self) -> None:
        with suppress(QuorateError):  # it is tried again at the end of the body
            await self._coordinator.record(self._ledger)

    async def _commit(self) -> None:
        ledger = self._ledger
        for number, batch in (await self._outbox.parts()).items():
            self._note_message(number, batch)
        # A commit may write a key only once, so the last write wins.
        final = {each.key: each for each in self._changes if isinstance(each, Put | Delete)}
        self._changes = [
            x for x in self._changes if not isinstance(x, Put | Delete) or final[x.key] is x
        ]
        for task_writes in self._tasks.values():
            self._changes += await task_writes()
        conditions, offsets = self._consumed.commit()
        self._conditions += conditions
        self._changes += offsets
        seconds = math.inf if self._limit is None else self._limit.seconds_left
        await self._context.undoable.commit(self.id, seconds)
        wants_store = (
            ledger.begun
            or self._conditions
            or self._changes
            or self._counters
            or self._files is not None
        )
        kinds = [part.kind for part in ledger.parts.values()]
        if not wants_store and kinds == [PartKind.TWO_PHASE]:
            number, _ = ledger.parts.popitem()
            await self._vote(
                self._context.branches.commit_alone(self.id, number, self._seconds_left)
            )
            return
        last, writes = self._context.last_participant, self._store_writes()
        deciding = await self._vote(last.choose(ledger, writes, self._seconds_left))
        await self._vote(self._prepare(but=deciding))
        if deciding is not None:
            await last.record(ledger, deciding, writes)
            await self._vote(last.commit(ledger, deciding, self._seconds_left))
            return
        try:
            if ledger.parts or wants_store:
                await self._decide()
        except TransactionConflict:
            if cause := await self._consumed.conflict(self._store):
                shown = ledger.shown
                raise TransactionConflict(f"the transaction {shown} was undone: {cause}") from None
            raise
        except LimitExceeded as error:
            self._consumed.explain(error)
            raise

    @property
    def _seconds_left(self) -> float:
        return VOTE_SECONDS if self._limit is None else self._limit.seconds_left

    async def _vote[Answer](self, voting: Awaitable[Answer]) -> Answer:
        """Raise TimeoutError for a refusal that the transaction's timeout has caused."""
        try:
            return await voting
        except BranchRefused as refusal:
            self._expire_if_late(refusal)
            raise

    def _expire_if_late(self, cause: BaseException | None = None) -> None:
        if self._timeout is not None and self._seconds_left <= 0:
            self._expire(self._timeout)
        self._check_time(cause)

    async def _decide(self) -> None:
        began, losses = asyncio.get_running_loop().time(), itertools.count(1)

        async def publish(when: Sequence[Compare], then: Sequence[Operation]) -> int:
            if not (revision := await self._publish(when, then)):
                # Prepared branches keep their rows locked for as long as this goes on.
                self._expire_if_late()
                for counter in itertools.islice(self._counters, 1):
                    counter._turns.check_losses(counter._key, next(losses), began)  # noqa: SLF001  as in its `add`
            return revision

        if self._files is not None:
            await self._files.publish(publish)
            return
        while not await publish((), ()):
            pass  # others have changed a counter

    async def _publish(self, when: Sequence[Compare], then: Sequence[Operation]) -> int:
        """Commit with further changes, and with the numbers that counters have now.

        Return the revision, or 0 if others have changed what these depend on.
        """
        added = [await counter.change(amount) for counter, amount in self._counters.items()]
        checks = self._context.messages.permission_checks(self._ledger.parts.values())
        try:
            await self._coordinator.commit(
                self._ledger,
                [*self._conditions, *when, *(condition for condition, _ in added)],
                [*self._changes, *checks, *then, *(change for _, change in added)],
            )
        except TransactionConflict:
            hopeful = when or added
            if not hopeful or not (await self._store.commit(when=self._conditions)).succeeded:
                raise
            return 0
        return self._ledger.written_at

    async def _prepare(self, *, but: int | None) -> None:
        """Ask the databases whether they can commit. Raises what prevents it."""
        parts = self._ledger.parts.items()
        if branches := [n for n, part in parts if part.kind is PartKind.TWO_PHASE and n != but]:
            await self._coordinator.record(self._ledger)
            await self._context.branches.prepare(self._ledger, branches, self._seconds_left)

    def _store_writes(self) -> StoreWrites:
        checks = self._context.messages.permission_checks(self._ledger.parts.values())
        conditional = bool(self._conditions), bool(self._counters), self._files is not None
        return StoreWrites(self._changes, self._keys, checks, *conditional)

    def _unfinished_work(self) -> Exception | None:
        """Return why a body that has raised no error can't commit, or None."""
        shown = self._ledger.shown
        if self._expired:
            return self._timeout_error()
        if self._refused:
            return TransactionConflict(f"the transaction {shown} was undone: a nested block failed")
        self._effects.cancel_rolled_back()
        if self._stranded:
            return InvalidRequest(
                f"the transaction {shown} was undone: it has used {self._stranded} inside a "
                "savepoint that was rolled back. Use it outside of that block"
            )
        if self._steps or self._unfinished:
            return InvalidRequest(
                f"a part of the transaction {shown} is still running at the end of the block: "
                "await it inside the block"
            )
        return None


def current_transaction() -> DistributedTransaction | None:
    """Return the open transaction that this code is running in, or None.

    Tasks and threads that its block starts also see it, until it ends.
    """
    transaction: DistributedTransaction | None = open_transaction()
    return transaction
