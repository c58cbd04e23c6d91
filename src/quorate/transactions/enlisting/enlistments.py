"""The databases of one transaction's body: their connections, and the ORMs that use these.

Code that enlists a database again gets the same connection. On a second one it would not see its
own changes, and would wait for its own locks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from quorate.errors import InvalidRequest
from quorate.runtime.concurrency.tasks import TaskScope, current_owner
from quorate.sql.client.database import Database
from quorate.transactions.current import as_step_with_undo
from quorate.transactions.enlisting.engines import Engines, django_support
from quorate.transactions.savepoints import Savepoint, around_caller, savepoints_of
from quorate.transactions.steps.caller import find_call

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from quorate.transactions.databases.sessions import Sessions

Open = Callable[[Any, str, bool], Awaitable[Any]]
"""Opens a branch for an engine, its database's name and `undo`, and returns its connection."""
DEADLOCK_SECONDS: Final = 1.0
"""How often a body with several connections to one PostgreSQL is checked for a deadlock."""
CUT_SECONDS: Final = 2.0
"""How long a body keeps its connections after its time is over."""
KEEP_ALIVE_SECONDS: Final = 1.5
"""How often Quorate's databases hear that the body runs. They end a branch that is idle for 5 s."""
KEEP_ALIVE: Final = "transaction-keep-alive"

logger: logging.Logger = logging.getLogger("quorate.transactions")


@dataclass
class _Enlisted:
    database: str
    engine: Any
    undo: bool
    owner: object
    """The task or thread that has enlisted it. Others may run at the same time."""
    connection: Any
    sessions: Sessions | None = None
    options: object = None
    """The execution options that its sessions set on the connection."""
    by_target: dict[object, object] = field(default_factory=dict)
    """The sessions that were returned for sessions and for their factories."""
    django: Any = None
    """The `LentConnection`, whose module imports transactions."""
    django_wrapper: Any = None
    """Django's own object for it. It stays after the end, and refuses all queries then."""

    def flush(self, _: object = None) -> None:
        """Write what the ORMs still hold. Raises what keeps them from committing."""
        if self.sessions:
            self.sessions.flush()
        if self.django is not None:
            self.django.check()

    async def keep_alive(self) -> None:
        """Keep its branch from counting as idle."""
        if isinstance(self.engine, Database):
            await self.connection._keep_alive()  # noqa: SLF001  programs never need it
            return
        from quorate.transactions.databases.connections import sync_connection
        from quorate.transactions.databases.participant import find_participant

        if (participant := find_participant(sync_connection(self.connection))) is not None:
            participant.keep_alive()

    def detach(self) -> None:
        """Take the connection from the ORMs, since the body has ended."""
        if self.sessions:
            self.sessions.detach()
        if self.django is not None:
            self.django.detach()

    @property
    def has_commit_hooks(self) -> bool:
        """Whether the ORMs have something to call after the commit. Ask after `detach`."""
        in_django = self.django is not None and self.django.has_commit_hooks
        return in_django or bool(self.sessions and self.sessions.has_commit_hooks)

    def conclude(self, *, is_committed: bool, with_hooks: bool) -> None:
        """Tell the sessions the outcome."""
        if self.sessions:
            self.sessions.conclude(is_committed=is_committed, with_hooks=with_hooks)

    def without_orms(self) -> _Enlisted:
        """Forget the ORMs, and return a copy that has them."""
        taken = replace(self)
        self.sessions = self.django = None
        return taken


class Enlistments:
    """What the body of one transaction has enlisted."""

    def __init__(
        self, engines: Engines, scope: TaskScope, open_branch: Open, share: Callable[[object], bool]
    ) -> None:
        self._share = share
        """Says whether a further caller may use a connection with undo."""
        self._engines = engines
        self._scope = scope
        self._open_branch = open_branch
        self._all: list[_Enlisted] = []
        self._aliases: dict[tuple[str, object], _Enlisted] = {}
        """Django's databases, by their alias and the step that has enlisted them, if any."""
        self._watchers: dict[str, asyncio.Task[None]] = {}
        self._enlisting = asyncio.Lock()
        """Tasks that enlist one of Quorate's databases share its only branch."""
        self._opening = 0
        """How many branches are being opened."""
        self._is_left = False
        self.has_failed: bool = False
        """Whether the body has ended without a commit."""
        self.has_commit_hooks: bool = False
        """Whether hooks of the ORMs are to be called. The end of the transaction may clear it."""

    @property
    def has_undo(self) -> bool:
        """Whether a database commits before the transaction does, and may be undone later."""
        return any(each.undo for each in self._all)

    async def enlist(self, target: Any, *, undo: bool) -> Any:
        """Return what the program works with: a connection, a session, or Django's connection."""
        if isinstance(target, Database):
            return await self._own_database(target, undo=undo)
        if isinstance(target, str):
            return await self._django(target, undo=undo)
        for each in self._all if isinstance(target, Hashable) else ():
            if target in each.by_target and each.undo == undo:
                session: Any = each.by_target[target]
                if each.owner is current_owner() or session is target:
                    return session
        if not any(each.__module__.startswith("sqlalchemy") for each in type(target).__mro__):
            self._engines.add(target)  # it says what can be enlisted
        from quorate.transactions.databases.sessions import engine_of, session_of

        found = session_of(target)
        if found is None:
            return (await self._connect(target, undo=undo)).connection
        session, is_new = found
        if session is not target and not is_new:  # that of a scoped_session
            return await self.enlist(session, undo=undo)
        options = getattr(getattr(session, "sync_session", session), "execution_options", None)
        enlisted = await self._connect(
            engine_of(session), undo=undo, is_shared=not undo, options=options or None
        )
        assert enlisted.sessions is not None
        enlisted.sessions.bind(session, is_made_here=is_new)
        enlisted.by_target.update({target: session, session: session})
        return session

    def django_connection(self, alias: str) -> Any:
        """Return the connection on which Django's queries run, or None if it is not enlisted.

        A step has its own undo, so its queries are not part of the body's branch.
        """
        found = self._aliases.get((alias, find_call()))
        return None if found is None else found.django_wrapper

    def savepoints(self) -> Iterator[Savepoint]:
        """Give the caller's innermost one of each connection and session. Tasks have their own."""
        for each in self._all:
            blocking = getattr(each.connection, "sync_connection", each.connection)
            for found in (
                savepoints_of(blocking),
                *(each.sessions.savepoints if each.sessions else ()),
            ):
                is_owner = each.owner is current_owner()
                yield from (found.open if is_owner else around_caller(found))[-1:]

    @contextmanager
    def step_with_undo(self, transaction: str) -> Iterator[None]:
        """Keep the body, which is a step with an undo, from writing to the enlisted databases."""
        with as_step_with_undo(transaction), ExitStack() as stack:
            for each in self._all:
                # Other tasks may change their sessions meanwhile.
                if each.sessions is not None and each.owner is current_owner():
                    stack.enter_context(each.sessions.during_step())
            yield

    async def leave(self, error: BaseException | None, end: Callable[..., Awaitable[None]]) -> None:
        """Flush the ORMs, `end` the transaction as `__aexit__` does, and tell them the outcome.

        Raises what a flush, `end` or a commit hook raises.
        """
        is_committed, failure = False, None
        try:
            for each in list(self._all) if error is None else ():
                if each.sessions or each.django:
                    from quorate.transactions.databases.connections import run

                    await run(each.connection, each.flush)
        except BaseException as raised:  # noqa: BLE001  raised again after the undo
            error = failure = raised
        self._stop_watching()
        self.has_failed = error is not None
        try:
            for each in reversed(self._all):
                each.detach()
            self.has_commit_hooks |= any(each.has_commit_hooks for each in self._all)
            await end(None if error is None else type(error), error, None)
            is_committed = error is None
        finally:
            self.has_failed = not is_committed
            for each in self._all:
                each.conclude(is_committed=is_committed, with_hooks=self.has_commit_hooks)
        if failure is not None:
            raise failure
        for each in self._all if is_committed and self.has_commit_hooks else ():
            if each.django is not None:
                await django_support().sync_to_async(each.django.run_commit_hooks)()

    def leave_blocking(self, error: BaseException | None, end: Callable[..., None]) -> None:
        """Do what `leave` does, with the program's listeners and hooks in the body's thread."""
        is_committed, failure = False, None
        try:
            for each in list(self._all) if error is None else ():
                each.flush()
        except BaseException as raised:  # noqa: BLE001  raised again after the undo
            error = failure = raised
        orms = [each.without_orms() for each in self._all]
        try:
            for each in orms:
                each.detach()
            self.has_commit_hooks = any(each.has_commit_hooks for each in orms)
            end(None if error is None else type(error), error, None)
            is_committed = error is None
        finally:
            for each in orms:
                each.conclude(is_committed=is_committed, with_hooks=self.has_commit_hooks)
        if failure is not None:
            raise failure
        for each in orms if is_committed and self.has_commit_hooks else ():
            if each.django is not None:
                each.django.run_commit_hooks()

    def _stop_watching(self) -> None:
        self._is_left = True
        for watcher in self._watchers.values():
            watcher.cancel()

    async def interrupt(self) -> None:
        """Cancel the statements that the body waits for. Errors are logged.

        If the body does not end then, its connections are cut: their answers may never come.
        """
        asyncio.get_running_loop().call_later(CUT_SECONDS, self._cut)
        if (keeping_alive := self._watchers.get(KEEP_ALIVE)) is not None:
            keeping_alive.cancel()
        cancellations = []
        for each in self._all:
            if not isinstance(each.engine, Database) and _needs_cancelling(each.connection.dialect):
                from quorate.transactions.databases.interrupts import cancel_statement

                cancellations.append((each.database, cancel_statement(each.connection)))
        errors = await asyncio.gather(*(each for _, each in cancellations), return_exceptions=True)
        for (database, _), error in zip(cancellations, errors, strict=True):
            if error is not None:
                logger.warning("can't cancel a statement in %s: %s", database, error)

    def _cut(self) -> None:
        for each in () if self._is_left else self._all:
            if not isinstance(each.engine, Database):
                from quorate.transactions.databases.connections import cut

                cut(each.connection)

    async def _open(self, engine: Any, database: str, *, undo: bool) -> Any:
        self._opening += 1
        try:
            connection = await self._open_branch(engine, database, undo)
        finally:
            self._opening -= 1
        is_ours = isinstance(engine, Database) or engine.dialect.driver.startswith("quorate")
        if is_ours and not undo and KEEP_ALIVE not in self._watchers:
            self._watchers[KEEP_ALIVE] = self._scope.spawn(self._keep_alive(), name=KEEP_ALIVE)
        return connection

    async def _keep_alive(self) -> None:
        """Keep the branches in Quorate's databases open while the body does something else."""
        while not self._is_left:
            await asyncio.sleep(KEEP_ALIVE_SECONDS)
            # Bodies that wait for each other's databases have to lose theirs.
            if not self._opening:
                await asyncio.gather(*(each.keep_alive() for each in self._all if not each.undo))

    async def _own_database(self, database: Database, *, undo: bool) -> Any:
        name = await self._engines.identify(database, undo=undo)
        async with self._enlisting:
            for each in self._all:
                if each.database != name or each.undo != undo:
                    continue
                if not isinstance(each.engine, Database):
                    raise InvalidRequest(
                        f"{name} is already enlisted through an engine or Django, and holds its "
                        "write lock there: use that connection"
                    )
                return each.connection
            connection = await self._open(database, name, undo=undo)
            self._all.append(_Enlisted(name, database, undo, current_owner(), connection))
            return connection

    async def _django(self, alias: str, *, undo: bool) -> Any:
        enlisted = self._aliases.get((alias, find_call()))
        if enlisted is None:
            django = django_support()
            is_async = isinstance(current_owner(), asyncio.Task)
            own = await django.own_connection_async(alias) if is_async else None
            enlisted = await self._connect(django.engine_of(alias), undo=undo, is_shared=False)
            enlisted.django = django.LentConnection(alias, enlisted.connection, undo=undo)
            enlisted.django_wrapper = enlisted.django.wrapper
            self._aliases[alias, find_call()] = enlisted
            if is_async:
                django.inherit(enlisted.django.wrapper, own)
                enlisted.django.use_own_thread()
        elif enlisted.undo != undo:
            raise InvalidRequest(
                f"Django's database {alias!r} is already enlisted with undo={enlisted.undo}"
            )
        return self.django_connection(alias)

    async def _connect(
        self, engine: Any, *, undo: bool, is_shared: bool = True, options: object = None
    ) -> _Enlisted:
        database, owner = await self._engines.identify(engine, undo=undo), current_owner()
        for each in self._all if is_shared else ():
            is_same = each.engine is engine and each.owner is owner and each.undo == undo
            is_same &= each.options == options
            # With undo the program ends local transactions itself, so these can't be shared.
            if is_same and not (undo and (each.sessions or not self._share(each.connection))):
                return each
        connection = await self._open(engine, database, undo=undo)
        from quorate.transactions.databases.sessions import Sessions

        sessions = Sessions(engine, connection, is_two_phase=not undo)
        enlisted = _Enlisted(database, engine, undo, owner, connection, sessions, options)
        self._all.append(enlisted)
        server = database.partition("?")[0]
        is_watched = server in self._watchers or engine.dialect.name != "postgresql"
        if not is_watched and len(list(self._in(server))) > 1:
            watching = self._break_deadlocks(server)
            self._watchers[server] = self._scope.spawn(watching, name="transaction-deadlocks")
        return enlisted

    def _in(self, database: str) -> Iterator[_Enlisted]:
        return (each for each in self._all if each.database.partition("?")[0] == database)

    async def _break_deadlocks(self, database: str) -> None:
        """Cancel statements that wait for a lock that this transaction holds until its end.

        PostgreSQL sees no deadlock in that, and has no lock timeout by default.
        """
        from quorate.transactions.databases.interrupts import cancel_statement, waiting_pairs

        while True:
            await asyncio.sleep(DEADLOCK_SECONDS)
            found = list(self._in(database))
            try:
                pairs = await waiting_pairs([each.connection for each in found])
                for waiter, holder in ((found[one], found[other]) for one, other in pairs):
                    if not holder.undo or holder.owner is waiter.owner:
                        logger.error(
                            "deadlock in %s: a transaction is waiting for a lock that another of "
                            "its own connections holds, so its statement is cancelled. Use one "
                            "connection",
                            database,
                        )
                        await cancel_statement(waiter.connection)
            except Exception as error:  # noqa: BLE001  drivers have errors of their own
                logger.warning("can't look for deadlocks in %s: %s", database, error)


def _needs_cancelling(dialect: Any) -> bool:
    """The async drivers of PostgreSQL cancel a statement with its task. Those of MySQL don't."""
    return not dialect.is_async or dialect.name in {"mysql", "mariadb"}
