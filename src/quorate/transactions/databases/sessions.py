"""Sessions of SQLAlchemy's ORM in a transaction. They are flushed at the end of its body.

A session that a program binds to an enlisted connection is found by an event, since it tells the
connection nothing before its first flush.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, Engine, Function, TextClause, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.ext.asyncio import (
    AsyncConnection,
    AsyncEngine,
    AsyncSession,
    async_scoped_session,
    async_session,
    async_sessionmaker,
)
from sqlalchemy.orm import (
    Session,
    SessionTransaction,
    SessionTransactionOrigin,
    scoped_session,
    sessionmaker,
)
from sqlalchemy.sql import visitors

from quorate.errors import BranchRefused, InvalidRequest
from quorate.transactions.current import UNDONE_TWICE, as_step_with_undo, check_may_write
from quorate.transactions.databases.connections import (
    AnyConnection,
    AnyEngine,
    sync_connection,
    sync_engine,
)
from quorate.transactions.databases.participant import find_participant
from quorate.transactions.databases.unsaved import drop_unsaved, unsaved, unsaved_values
from quorate.transactions.savepoints import Savepoints, savepoints_of

OPTION: Final = "quorate_sessions"
"""The execution option by which a session finds the `Sessions` of its connection."""
OWNER: Final = "quorate_sessions"
"""The attribute by which a session finds them, while its body lasts."""
WITHOUT_EVENTS: Final = (
    "bulk_insert_mappings",
    "bulk_save_objects",
    "bulk_update_mappings",
    "connection",
)
"""The methods of a session by which a program can write unnoticed."""
BLOCK_FAILED: Final = (
    "a `with` block of a session failed after it had written: put what may fail into "
    "session.begin_nested()"
)
BLOCK_DROPS: Final = (
    "a `with` block of a session failed while the session held changes from before it: put what "
    "may fail into session.begin_nested()"
)
SAVEPOINT_DROPS: Final = (
    "a savepoint was rolled back, and a session had changes from before it that were flushed or "
    "changed inside it: flush the session before the savepoint"
)
AnySession: TypeAlias = Session | AsyncSession


class _MutedEvent:
    """Stands in for the listeners of a session's event, and calls none."""

    def __init__(self, listeners: Any) -> None:
        self.listeners = listeners

    def __call__(self, *_: object) -> None:
        pass

    def __getattr__(self, name: str) -> Any:
        return getattr(self.listeners, name)


def _mute(session: Session) -> Callable[[], None]:
    """Keep the listeners of `after_commit` from being called. Return what ends that."""
    dispatch: Any = session.dispatch
    listeners = dispatch.after_commit.for_modify(dispatch)
    dispatch.after_commit = _MutedEvent(listeners)
    return partial(setattr, dispatch, "after_commit", listeners)


class Sessions:
    """The sessions on one enlisted connection. All methods block."""

    def __init__(self, engine: AnyEngine, connection: AnyConnection, *, is_two_phase: bool) -> None:
        self._engine = sync_engine(engine)
        self._connection = connection
        self._is_two_phase = is_two_phase
        self._found: dict[Session, Savepoints] = {}
        """Each with its own savepoints: it tells the connection of one only with a statement."""
        self._restores: dict[Session, Callable[[], None]] = {}
        """For the sessions that were enlisted themselves, what binds them to their engine again."""
        self._made: list[Session] = []
        self._blocks: dict[Session, list[tuple[Savepoints, set[object]]]] = {}
        """The open `with` blocks: what was done in each, and what was not flushed before it."""
        self._written: set[Session] = set()
        self._queries: dict[Session, list[Any]] = {}
        self._before_step: set[object] | None = None
        """While a step with an undo runs in the body's task, what the body has not flushed."""
        self._cleanups: list[Callable[[], object]] = []
        self._failure: tuple[str, BaseException | None] | None = None
        self._brought: dict[Session, object] = {}
        """What the sessions had not flushed when they were enlisted."""
        sync_connection(connection).execution_options(**{OPTION: self})
        if is_two_phase:
            savepoints_of(sync_connection(connection)).on_begin = self._on_savepoint

    def __bool__(self) -> bool:
        return bool(self._found)

    def bind(self, session: AnySession, *, is_made_here: bool) -> None:
        """Let a session use the connection until the end of the body."""
        blocking = _blocking(session)
        before = session.bind, blocking.bind, blocking.join_transaction_mode

        def restore() -> None:
            session.bind, blocking.bind, blocking.join_transaction_mode = before

        session.bind = self._connection
        blocking.bind = sync_connection(self._connection)
        blocking.join_transaction_mode = "rollback_only" if self._is_two_phase else "control_fully"
        self._restores[blocking] = restore
        if is_made_here:
            blocking.expire_on_commit = False  # its objects are read after it is closed
            self._made.append(blocking)
        self._brought[blocking] = unsaved_values(blocking)
        self.add(blocking)

    def add(self, session: Session) -> None:
        """Flush a session at the end of the body, or when the program closes it before."""
        if session in self._found:
            return
        self._found[session] = Savepoints()
        if not self._is_two_phase and session not in self._restores:
            return  # it commits and rolls back as it always does
        vars(session)[OWNER] = self
        self._cleanups.append(lambda: vars(session).pop(OWNER))
        for each in filter(None, (session, async_session(session))):
            self._cleanups.append(partial(setattr, each, "__class__", type(each)))
            kind: Any = type(each)
            each.__class__ = _watched(kind)
        for name in ("after_flush", "do_orm_execute"):
            event.listen(session, name, self._note_write)
            self._cleanups.append(partial(event.remove, session, name, self._note_write))
        if session in self._restores:  # only the whole transaction's commit counts
            self._cleanups.append(_mute(session))

    @property
    def savepoints(self) -> list[Savepoints]:
        """Those of each session."""
        blocks = (block for each in self._blocks.values() for block, _ in each)
        return [*self._found.values(), *blocks]

    def on_begin(self, session: Session, transaction: SessionTransaction) -> None:
        """Note a session's transaction or savepoint."""
        self.add(session)
        if transaction.origin is SessionTransactionOrigin.AUTOBEGIN:
            self._found[session].begin(id(transaction), lambda: not session._is_clean())  # noqa: SLF001  `new` and `dirty` are copies
        elif transaction.nested or transaction.parent is None:
            self._found[session].begin(id(transaction))
        if transaction.nested and self._is_two_phase:
            # It would send SAVEPOINT with its first statement, and others may write before that.
            transaction._connection_for_bind(sync_connection(self._connection), None)  # noqa: SLF001  `connection` asks for a mapper

    def _on_savepoint(self) -> Callable[[], None]:
        """Return what takes sessions back to a savepoint of the connection that is not theirs."""
        owners = set(filter(_is_connecting, self._found))
        before = {each: unsaved_values(each) for each in self._found}

        def roll_back() -> None:
            for session in self._found.keys() - owners:
                if not (held := before.get(session, self._brought.get(session))):
                    drop_unsaved(session)
                elif held != unsaved_values(session):
                    self._failure = SAVEPOINT_DROPS, None

        return roll_back

    def on_end(self, session: Session, transaction: SessionTransaction) -> None:
        """Note that it has ended."""
        if session in self._found:
            self._found[session].release(id(transaction))

    def on_rollback(self, session: Session) -> None:
        """Note that the innermost one is rolled back."""
        transaction = session.get_nested_transaction() or session.get_transaction()
        if transaction is not None and session in self._found:
            self._found[session].roll_back_to(id(transaction))

    @contextmanager
    def during_step(self) -> Iterator[None]:
        """Raise InvalidRequest if a step with an undo leaves changes for the body to flush."""
        self._before_step = {each for session in self._found for each in unsaved(session)}
        try:
            yield
        finally:
            if any(map(self._has_changes_of_step, self._found)):
                self._failure = UNDONE_TWICE, None
            self._before_step = None
        if self._failure == (UNDONE_TWICE, None):
            raise InvalidRequest(UNDONE_TWICE)

    def _has_changes_of_step(self, session: Session) -> bool:
        return not unsaved(session) <= (self._before_step or set())

    @contextmanager
    def flushing(self, session: Session) -> Iterator[None]:
        """Let a step's query flush what the body has changed, but not what the step has."""
        if self._before_step is None:
            yield
            return
        if self._has_changes_of_step(session):
            raise InvalidRequest(UNDONE_TWICE)
        flushed = unsaved(session)
        with as_step_with_undo(""):
            yield
        self._before_step -= flushed

    def before_commit(self) -> None:
        """Refuse the commit of a step with an undo: its queries may have called what writes."""
        if (participant := find_participant(sync_connection(self._connection))) is not None:
            check_may_write(participant.name)

    def bind_for(self, session: Session, chosen: Engine | Connection) -> Engine | Connection:
        """Return the connection in place of the engine that a session's own `get_bind` chose."""
        if session not in self._restores or isinstance(chosen, Connection):
            return chosen
        if chosen is not self._engine:
            raise InvalidRequest(
                f"the session is enlisted for one database, and has chosen {chosen.url!r}: enlist "
                "that engine too, and bind a plain Session to its connection"
            )
        return sync_connection(self._connection)

    def before_close(self, session: Session) -> None:
        """Keep what a session holds: the program was told not to commit."""
        if session.is_active:
            session.flush()
            if not self._is_two_phase:
                session.commit()

    def enter_block(self, session: Session) -> None:
        """Note the beginning of a `with`."""
        (block := Savepoints()).begin(None)
        self._blocks.setdefault(session, []).append((block, unsaved(session)))

    def leave_block(self, session: Session, error: BaseException | None) -> None:
        """Drop what a failed block holds. With two phases, what it has written can't be dropped."""
        blocks = self._blocks.get(session)
        block, before = blocks.pop() if blocks else (Savepoints(), set())
        if error is None:
            return
        if dropped := unsaved(session):
            block.roll_back_to(None)
        if self._is_two_phase and (session in self._written or self._has_written_by_query(session)):
            self._failure = BLOCK_FAILED, error
        elif self._is_two_phase and dropped & before:
            self._failure = BLOCK_DROPS, error
        if self._is_two_phase:
            self.on_rollback(session)
            session.expunge_all()
        else:
            session.rollback()

    def _has_written_by_query(self, session: Session) -> bool:
        parts = (part for each in self._queries.get(session, ()) for part in visitors.iterate(each))
        # The functions that SQLAlchemy knows have subclasses, and only read.
        if not any(type(x) in {Function, TextClause} or getattr(x, "is_dml", 0) for x in parts):
            return False
        connection = sync_connection(self._connection)
        participant = find_participant(connection)
        try:
            return participant is not None and participant.has_written(connection)
        except Exception:  # noqa: BLE001  the branch has failed, with an error of its driver
            return True

    def may_write(self, session: Session) -> None:
        """Note that a session writes in a way that has no event."""
        self._written.add(session)

    def _note_write(self, about: Any, *_: object) -> None:
        if isinstance(about, Session):
            self._written.add(about)
        elif not about.is_select:
            self._written.add(about.session)
        elif about.session not in self._written:
            self._queries.setdefault(about.session, []).append(about.statement)

    def flush(self) -> None:
        """Write what the sessions still hold. Raises BranchRefused, and the database's errors."""
        if self._failure is not None:
            raise BranchRefused(self._failure[0]) from self._failure[1]
        for session in list(self._found):
            transaction: Any = session.get_transaction()
            if transaction is None:
                continue
            if session in self._restores:
                # The first half of a commit, with `before_commit`. Only XA sessions may call it.
                transaction._prepare_impl()  # noqa: SLF001  the public `prepare` refuses others
            else:
                session.flush()

    def detach(self) -> None:
        """Take the connection from the enlisted sessions, since it ends without them."""
        while self._cleanups:
            self._cleanups.pop()()
        for session, restore in self._restores.items():
            transaction: Any = session.get_nested_transaction() or session.get_transaction()
            while transaction is not None:
                transaction._connections.clear()  # noqa: SLF001  no method leaves it untouched
                transaction = transaction.parent
            restore()

    @property
    def has_commit_hooks(self) -> bool:
        """Whether an enlisted session has listeners of `after_commit`."""
        return any(len(session.dispatch.after_commit) for session in self._restores)

    def conclude(self, *, is_committed: bool, with_hooks: bool) -> None:
        """Tell the enlisted sessions the outcome, for their objects and their listeners."""
        for session in self._restores:
            if is_committed:
                with ExitStack() as stack:
                    if not with_hooks:
                        stack.callback(_mute(session))
                    session.commit()
            else:
                session.rollback()
        for session in self._made:
            session.close()


@cache
def _watched(kind: Any) -> Any:
    """Return a class of sessions that reports how a `with` ends, which no event does."""

    def enter(session: Session) -> Any:
        vars(session)[OWNER].enter_block(session)
        return kind.__enter__(session)

    async def enter_async(session: AsyncSession) -> Any:
        vars(session.sync_session)[OWNER].enter_block(session.sync_session)
        return await kind.__aenter__(session)

    def leave(session: Session, *raised: Any) -> None:
        if OWNER in vars(session):  # the block may outlast the transaction
            vars(session)[OWNER].leave_block(session, raised[1])
        kind.__exit__(session, *raised)

    async def leave_async(session: AsyncSession, *raised: Any) -> None:
        if OWNER in vars(session.sync_session):
            await session.run_sync(vars(session.sync_session)[OWNER].leave_block, raised[1])
        await kind.__aexit__(session, *raised)

    def get_bind(session: Session, *arguments: Any, **named: Any) -> Any:
        return vars(session)[OWNER].bind_for(session, kind.get_bind(session, *arguments, **named))

    def flush(session: Session, *arguments: Any, **named: Any) -> None:
        with vars(session)[OWNER].flushing(session):
            kind.flush(session, *arguments, **named)

    def commit(session: Session) -> None:
        vars(session)[OWNER].before_commit()
        kind.commit(session)

    blocking = {"__enter__": enter, "__exit__": leave, "get_bind": get_bind}
    blocking |= {"flush": flush, "commit": commit}
    blocking |= {name: _writing(kind, name) for name in WITHOUT_EVENTS}
    blocking |= {name: _closing(kind, name) for name in ("close", "reset")}
    awaiting = {"__aenter__": enter_async, "__aexit__": leave_async}
    methods = awaiting if issubclass(kind, AsyncSession) else blocking
    return type(kind.__name__, (kind,), {**methods, "__slots__": ()})


def _closing(kind: Any, name: str) -> Callable[..., Any]:
    def method(session: Session) -> None:
        try:
            vars(session)[OWNER].before_close(session)
        finally:
            getattr(kind, name)(session)

    return method


def _writing(kind: Any, name: str) -> Callable[..., Any]:
    def method(session: Session, *arguments: Any, **named: Any) -> Any:
        vars(session)[OWNER].may_write(session)
        return getattr(kind, name)(session, *arguments, **named)

    return method


def _keep_while_enlisted(scoped: Any) -> None:
    """Let `remove` only close an enlisted session: a new one would not take part."""

    def remove() -> Any:
        if scoped.registry.has() and OWNER in vars(_blocking(scoped())):
            return scoped().close()
        return type(scoped).remove(scoped)

    vars(scoped)["remove"] = remove


def session_of(target: object) -> tuple[AnySession, bool] | None:
    """Return the session that a target stands for, and whether it is new. None for an engine."""
    if isinstance(target, Session | AsyncSession):
        return target, False
    if isinstance(target, scoped_session | async_scoped_session):
        _keep_while_enlisted(target)
        return target(), False
    if isinstance(target, sessionmaker | async_sessionmaker):
        return target(), True
    return None


def engine_of(session: AnySession) -> AnyEngine:
    """Return the engine of a session. Raises InvalidRequest if the session can't take part."""
    blocking = _blocking(session)
    if _binds(blocking):
        raise InvalidRequest(
            "a session that chooses among engines can't be enlisted: enlist the engines, and bind "
            "a session to their connections"
        )
    engine: object = session.bind
    if engine is None and session is blocking:
        with suppress(UnboundExecutionError, TypeError):  # it can't choose without a model
            engine = blocking.get_bind()  # as that of Flask-SQLAlchemy does
    if not isinstance(engine, Engine | AsyncEngine):
        raise InvalidRequest(
            "only a session that is bound to an engine can be enlisted, in one transaction at a "
            "time"
        )
    transaction: Any = blocking.get_transaction()
    if transaction is not None and transaction._connections:  # noqa: SLF001  nothing public tells
        raise InvalidRequest(
            "the session is already in its own database transaction: commit it or roll it back "
            "before you enlist it"
        )
    return engine


def _blocking(session: AnySession) -> Session:
    return session.sync_session if isinstance(session, AsyncSession) else session


def _is_connecting(session: Session) -> bool:
    transaction: Any = session._transaction  # noqa: SLF001  nothing public tells
    return transaction is not None and transaction._state.name == "PROVISIONING_CONNECTION"  # noqa: SLF001  the same


def _binds(session: Session) -> Any:
    return getattr(session, "binds", None) or getattr(session, "_Session__binds", {})  # before 2.1


def _owners(session: Session) -> set[Sessions]:
    binds = (session.bind, *_binds(session).values())
    connections = (each for each in binds if isinstance(each, Connection | AsyncConnection))
    options = (sync_connection(each).get_execution_options() for each in connections)
    return {each[OPTION] for each in options if OPTION in each}


@event.listens_for(Session, "after_transaction_create")
def _on_begin(session: Session, transaction: SessionTransaction) -> None:
    for owner in _owners(session):
        owner.on_begin(session, transaction)


@event.listens_for(Session, "after_transaction_end")
def _on_end(session: Session, transaction: SessionTransaction) -> None:
    for owner in _owners(session):
        owner.on_end(session, transaction)


@event.listens_for(Session, "after_rollback")
def _on_rollback(session: Session) -> None:
    for owner in _owners(session):
        owner.on_rollback(session)


@event.listens_for(Session, "after_begin")
def _on_connection(session: Session, _: SessionTransaction, used: Connection) -> None:
    """Refuse a session whose own `get_bind` ignores the enlisted connection that it is bound to."""
    bind = session.bind
    if not isinstance(bind, Connection) or OPTION not in bind.get_execution_options():
        return
    is_same_database = used.dialect is bind.dialect  # copies of an engine share it
    if is_same_database and OPTION not in used.get_execution_options() and not _binds(session):
        raise InvalidRequest(
            "this session ignores the connection that it is bound to, so its changes would not be "
            "part of the transaction: enlist the session itself"
        )
