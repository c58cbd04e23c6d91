"""Branches that a database commits in two phases.

After `prepare`, the database can commit the branch and can roll it back, also after a restart. Any
process can then end it, by its name. Names are unique: no two branches ever have the same one.

A branch ends on its own connection, or else on a new one outside the engine's pool. At a deadline
the socket is shut down, since drivers have no timeout for a single call.

A preparing branch holds a named lock. A rollback terminates the session with that lock, so the
branch can't become prepared afterwards.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import ModuleType
from typing import Any, Final

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncEngine

from quorate.errors import (
    BranchInUse,
    BranchRefused,
    ConfigurationError,
    InvalidRequest,
    QuorateError,
)
from quorate.transactions.databases import mysql, postgresql, quorate_driver
from quorate.transactions.databases.connections import (
    ANSWER_SECONDS,
    AnyConnection,
    AnyEngine,
    apart,
    connect,
    cut,
    discard,
    is_quorate,
    release,
    run_within,
    set_autocommit,
    sync_engine,
    turn,
)
from quorate.transactions.databases.participant import Participant, Setup, State, Vote, listen

NAME: Final = re.compile(r"[0-9a-zA-Z:._-]{1,63}")
PAUSES: Final = (0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4)
"""Seconds between attempts to end a branch whose connection is just being closed."""
GRACE_SECONDS: Final = 2.0
"""How long after a deadline the server may take to report it, before the connection is cut."""
KEPT_DAYS: Final = 90
"""How long the proof of a commit stays, if the process that has ended it does not delete it."""
COPY: Final = "quorate_two_phase"
"""Where an engine keeps its copy with our events."""
SETUP: Final = "quorate_setup"
PATIENCE: Final = "quorate_patience"
"""Where the dialect, which all copies of an engine share, keeps the `Setup`, and a deadline."""


class Branch:
    """An open branch. Run its statements with `connection`, and never commit that."""

    def __init__(
        self, engine: AnyEngine, connection: AnyConnection, work: Participant, setup: Setup
    ) -> None:
        self.connection = connection
        self.setup = setup
        self._engine = engine
        self._work = work
        self._mark = ""

    async def prepare(self, seconds: float) -> Vote:
        """Make the branch ready for either end, in so many seconds.

        Raises BranchRefused if the database can't commit the branch, or not in time. Call
        `rollback` then: after a lost connection, it can be prepared all the same.
        """
        vote = await self._make_ready(self._work.prepare, seconds)
        self._mark = vote.mark
        if not vote.prepared:
            await release(self.connection)
        return vote

    async def add_proof(self, seconds: float) -> str:
        """Let `has_committed` tell any process what became of `commit_alone`.

        Return its mark, or an empty text if the database can't. Raises BranchRefused.
        """
        return await self._make_ready(self._work.add_proof, seconds)

    async def _make_ready[Result](
        self, vote: Callable[[Connection, float], Result], seconds: float
    ) -> Result:
        try:
            return await self._vote(vote, seconds)
        except BranchRefused:
            raise
        except Exception as error:
            raise BranchRefused(
                f"the database can't commit the branch {self._work.name}: {error}"
            ) from error

    async def commit_alone(self, seconds: float) -> None:
        """Commit the open branch in one phase.

        Raises BranchRefused, and OutcomeUnknown if the connection is lost or the server is silent.
        """
        await self._vote(self._work.commit_alone, seconds)
        await release(self.connection)

    async def _vote[Result](
        self, vote: Callable[[Connection, float], Result], seconds: float
    ) -> Result:
        try:
            return await run_within(max(seconds, 0) + GRACE_SECONDS, self.connection, vote, seconds)
        except BaseException:
            await self.abandon()
            raise

    async def commit(self) -> None:
        """Commit the prepared branch. Raises what `commit_branch` raises."""
        try:
            await run_within(ANSWER_SECONDS, self.connection, self._work.commit)
        except BaseException as error:
            await self.abandon()
            if not isinstance(error, Exception):
                raise
            await commit_branch(self._engine, self._work.name, self._mark)
        else:
            await release(self.connection)

    async def rollback(self) -> None:
        """Roll the branch back, however far it is."""
        if not self.connection.closed:
            try:
                await run_within(ANSWER_SECONDS, self.connection, self._work.roll_back)
            except BaseException as error:
                await self.abandon()
                if not isinstance(error, Exception):
                    raise
            else:
                await release(self.connection)
        await self._work.session.end_if_given_up(self._engine)
        if self._work.may_be_prepared and self._work.state is not State.ENDED:
            await rollback_branch(self._engine, self._work.name)

    def limit_lock_waits(self) -> None:
        """Let its further statements give up waiting for a lock, unless the server has a limit."""
        self._work.limits_lock_waits = True

    def cut_if_open(self) -> None:
        """Cut the connection, unless the branch is being prepared or was."""
        if self._work.state is State.ACTIVE:
            cut(self.connection)

    async def abandon(self) -> None:
        """Close the connection. The server keeps a prepared branch, and rolls back any other."""
        with suppress(Exception):
            await discard(self.connection)
        if self._work.state is not State.PREPARED:
            await self._work.session.end_if_given_up(self._engine)


async def open_branch(engine: AnyEngine, name: str) -> Branch:
    """Begin a branch of a transaction.

    `name` is unique, and has at most 63 characters: letters, digits and any of : . _ -
    The first branch of an engine also raises what `check_two_phase` raises.
    """
    _check_name(name)
    setup = await check_two_phase(engine)
    if COPY not in vars(sync_engine(engine)):
        vars(sync_engine(engine))[COPY] = _guarded_copy(sync_engine(engine))
    copy: Engine = vars(sync_engine(engine))[COPY]
    guarded = AsyncEngine(copy) if isinstance(engine, AsyncEngine) else copy
    is_retried = False
    while True:
        work = setup.participant(name)
        connection = await connect(guarded, min(setup.begin_seconds, postgresql.POOLED_SECONDS))
        try:
            await run_within(setup.begin_seconds, connection, work.open)
        except BaseException as error:
            await discard(connection)
            # The pool does not know yet that the server was restarted. It does now.
            is_stale = isinstance(error, DBAPIError) and error.connection_invalidated
            if is_retried or not is_stale:
                raise
            is_retried = True
        else:
            return Branch(engine, connection, work, setup)


async def commit_branch(engine: AnyEngine, name: str, mark: str) -> None:
    """Commit a prepared branch, from any process and any number of times.

    `mark` is that of its vote. Raises BranchLost if the branch is gone and was not committed, and
    BranchInUse if another connection still uses it.
    """
    _check_name(name)
    await _end(engine, _module(engine).commit_prepared, name, mark)


async def rollback_branch(engine: AnyEngine, name: str) -> None:
    """Roll back a prepared branch, from any process. Without such a branch, nothing happens.

    A branch that is still open can be prepared later: look for it again with `branches_in_doubt`.
    Raises BranchInUse if another connection still uses it.
    """
    _check_name(name)
    await _end(engine, _module(engine).roll_back_prepared, name)


async def has_committed(engine: AnyEngine, name: str, mark: str) -> bool:
    """Return whether a branch with a proof has committed, from any process.

    If it is still open, its connection is ended, so the answer is final. Raises BranchInUse.
    """
    _check_name(name)
    is_committed: bool = await _end(engine, _module(engine).has_committed, name, mark)
    return is_committed


async def branches_in_doubt(engine: AnyEngine, prefix: str) -> list[str]:
    """Return the names of the prepared branches in this database that begin with a prefix."""
    names: list[str] = await _apart(engine, "end", _module(engine).prepared_names)
    return [name for name in names if name.startswith(prefix)]


async def forget_branches(engine: AnyEngine, branches: Sequence[tuple[str, str]]) -> None:
    """Delete what proves these commits, by their names and marks. Nobody may ask for them again."""
    await _apart(engine, "clean", _module(engine).forget, branches)


async def forget_old_branches(engine: AnyEngine) -> None:
    """Delete what proves the commits of long ago, as far as the user may."""
    await _apart(engine, "clean", _module(engine).forget_old, KEPT_DAYS)


async def check_two_phase(engine: AnyEngine) -> Setup:
    """Ask a database once how it does two-phase commits, and create the table `quorate_branches`.

    Raises ConfigurationError if it can't have branches.
    """
    known: dict[str, Any] = vars(engine.dialect)
    if SETUP not in known or known[SETUP].is_outdated:
        async with turn(engine, SETUP, 1):
            if SETUP not in known or known[SETUP].is_outdated:
                known[SETUP] = await _apart(engine, "check", _module(engine).check_server)
    setup: Setup = known[SETUP]
    return setup


def _module(engine: AnyEngine) -> ModuleType:
    """Return what knows the database of an engine."""
    dialect = engine.dialect.name
    if dialect == "postgresql":
        return postgresql
    if dialect in {"mysql", "mariadb"}:
        return mysql
    if is_quorate(engine):
        return quorate_driver
    raise ConfigurationError(
        f"{dialect} has no two-phase commit: enlist it with undo=True, or use PostgreSQL, MariaDB "
        "or MySQL"
    )


def _guarded_copy(engine: Engine) -> Engine:
    """Return an engine with the same pool, whose connections know that they have branches."""
    copy = engine.execution_options()
    listen(copy)
    return copy


async def _end[Result](engine: AnyEngine, end: Callable[..., Result], *arguments: str) -> Result:
    """End a branch by its name. Try again while its own connection is just being closed."""
    pauses = iter(PAUSES)
    while True:
        try:
            return await _apart(engine, "end", end, *arguments)
        except BranchInUse:
            pause = next(pauses, None)
            if pause is None:
                raise
            await asyncio.sleep(pause)


async def _apart[Result](
    engine: AnyEngine, purpose: str, function: Callable[..., Result], *arguments: object
) -> Result:
    """Run a function on a new connection in autocommit. Raises TimeoutError."""

    def work(connection: Connection) -> Result:
        set_autocommit(connection)
        return function(connection, *arguments)

    known, now = vars(engine.dialect), asyncio.get_running_loop().time
    seconds, began = known.get(PATIENCE, ANSWER_SECONDS), now()
    try:
        async with apart(engine, purpose, seconds) as connection:
            began = now()
            result = await run_within(seconds, connection, work)
    except Exception as error:
        if now() - began < seconds - GRACE_SECONDS or isinstance(error, QuorateError):
            raise
        # It may stand in the queue of a pooler, where giving up costs its place.
        known[PATIENCE] = postgresql.POOLED_SECONDS
        raise TimeoutError(f"the database did not answer in {seconds:g} seconds") from error
    known.pop(PATIENCE, None)
    return result


def _check_name(name: str) -> None:
    # The databases take these names in quotes only, never as parameters.
    if not NAME.fullmatch(name):
        raise InvalidRequest(
            f"invalid branch name {name!r}: use 1 to 63 letters, digits and any of : . _ -"
        )
