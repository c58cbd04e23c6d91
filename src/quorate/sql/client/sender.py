"""Sends the numbered writes of a client to one database, so that an answered one never runs again.

A client that has given up a connection sends its request again, but the first copy may still
arrive, at any time. Two things make it harmless:

- Its number is in the log before the call returns. A write that has changed rows left a receipt.
  After any other answer, the client *settles* the number: the leader logs that it will never run.
- It names the database's group, so a later database of the same name rejects it.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

from msgspec.structs import replace

from quorate.engines.cluster.direct_call import resumed_call
from quorate.engines.cluster.direct_line import OpenLine
from quorate.engines.cluster.pool import Retry
from quorate.errors import (
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    StatementFailed,
    Unavailable,
)
from quorate.runtime.ports import Randomness
from quorate.sql.client.abandoned_calls import ABANDONED, has_abandoned, wait_for_abandoned
from quorate.sql.client.router import BEFORE_RECALL, SqlRouter
from quorate.sql.client.sessions import SESSION_SECONDS, Session, sessions_of
from quorate.sql.client.syntax import QUERIES, verb_of
from quorate.sql.lexer import statements_of
from quorate.sql.requests import (
    LOST,
    OTHER_GROUP,
    ROLLED_BACK,
    End,
    RunInTransaction,
    RunStatements,
    StatementsRan,
)
from quorate.store.types import ReadConsistency

Numbered: TypeAlias = RunStatements | RunInTransaction
DECIDING: Final = (End.COMMIT_PREPARED, End.ROLL_BACK_PREPARED)


class Sender:
    """The writes of one handle. All handles of a client for a database share their sessions."""

    def __init__(self, router: SqlRouter, randomness: Randomness, database: str) -> None:
        self.router = router
        self.randomness = randomness
        self._database = database
        self._sessions = sessions_of(router, database)

    @property
    def group(self) -> int:
        """The group to name in a request: see `RunStatements.group`."""
        return self._sessions.group

    def forget_session(self) -> None:
        """Begin a new session with the next call, because the database is another one."""
        self._sessions.current = None

    def take_line(self) -> tuple[OpenLine, tuple[int, int, int, int]] | None:
        """Return the direct line, with the four numbers of its next request. For any thread.

        The line has a session of its own, since only the loop can take numbers of the others.
        """
        sessions, current = self._sessions, self._sessions.current
        if current is None or time.monotonic() > sessions.ends_at or has_abandoned(self._database):
            return None
        if (line := self.router.take_line(self._database)) is None:
            return None
        ticket, began_with, session, last = sessions.direct
        if ticket != line.ticket or began_with is not current:
            session, last = secrets.randbits(62) + 1, 0
        sessions.direct = line.ticket, current, session, last + 1
        return line, (session, current.start_index, last + 1, last)

    async def session(self, until: float, *, patient: bool = False) -> Session:
        """Return the session for the next write. Raises as `SqlRouter.ask`."""
        if (resumed := resumed_call()) is not None:
            sent = resumed.request
            return Session(sent.session, sent.birth - 1, sent.acked_upto)
        if ABANDONED:
            await wait_for_abandoned(self._database, self, until)
        sessions, now = self._sessions, asyncio.get_running_loop().time()
        if sessions.current is None or now > sessions.ends_at:
            # Callers get the lock in the order of their deadlines, so none waits past its own.
            async with sessions.beginning:
                if sessions.current is None or now > sessions.ends_at:
                    index = await self._look_up(until, patient=patient)
                    sessions.current = Session(self.randomness.bits(62) + 1, index)
                    sessions.ends_at = now + SESSION_SECONDS
        if sessions.current.is_full:
            number, index = self.randomness.bits(62) + 1, sessions.current.start_index - 1
            sessions.current = Session(number, index)
        return sessions.current

    async def send(
        self,
        make: Callable[[int], Numbered],
        *,
        until: float = 0.0,
        patient: bool = False,
        in_doubt: bool = False,
    ) -> StatementsRan:
        """Send a request until it is answered. Returns and raises as `SqlRouter.ask`.

        `make` has to name the current `group` each time. With `in_doubt`, an earlier call has sent
        the same number.
        """
        sent: list[Numbered] = []

        def make_and_keep(number: int) -> Numbered:
            sent[:] = (make(number),)
            return sent[0]

        def on_doubt() -> None:
            nonlocal in_doubt
            in_doubt = True

        try:
            answer = await self._ask_current_group(make_and_keep, on_doubt, until, patient=patient)
        except OutcomeUnknown:
            raise
        except QuorateError as error:
            if not (in_doubt and sent and _may_take_effect(sent[0])):
                raise
            if earlier := await self._settle(sent[0], until, error):
                return earlier
            raise
        if in_doubt and not answer.has_receipt and _may_take_effect(sent[0]):
            return await self._settle(sent[0], until) or answer
        return answer

    async def fence(self, write: Numbered) -> None:
        """Try to make sure that no copy of a write runs from now on. Raises nothing."""
        with suppress(OutcomeUnknown):
            await self._settle(write, 0.0)

    async def _ask_current_group(
        self,
        make: Callable[[int], Numbered],
        on_doubt: Callable[[], None],
        until: float,
        *,
        patient: bool,
    ) -> StatementsRan:
        deadline = until or asyncio.get_running_loop().time() + self.router.timeout
        while True:
            try:
                return await self.router.ask(
                    self._database, make, until=until, patient=patient, on_doubt=on_doubt
                )
            except StatementFailed as error:
                if error.code != OTHER_GROUP:
                    raise
            await self._look_up(deadline, patient=patient)

    async def _look_up(self, until: float, *, patient: bool) -> int:
        """Learn the database's group, and return a recent index of its log."""

        def make(request: int) -> RunStatements:
            linearizable, seconds = ReadConsistency.LINEARIZABLE, self.router.timeout
            return RunStatements(request, self._database, (), linearizable, seconds, 0, 0, 0, 0)

        answer = await self.router.ask(
            self._database, make, retry=Retry.READ, until=until, patient=patient
        )
        self._sessions.group = answer.group
        return answer.index

    async def _settle(
        self, write: Numbered, until: float, error: QuorateError | None = None
    ) -> StatementsRan | None:
        """Make sure that no copy of a write runs from now on. Return the results if one has run.

        Raises OutcomeUnknown if that fails. `error` is what the last copy was refused with.
        """
        doubt = f"an earlier attempt may have succeeded: {error}" if error else ""
        if isinstance(error, StatementFailed) and error.code in BEFORE_RECALL:
            # Settling would wait for the same lock, or the caller tries again with this number.
            raise OutcomeUnknown(doubt) from error
        # Nodes of all releases answer this way to the commit of a transaction that they lack.
        commit = RunInTransaction(
            id=0,
            database=self._database,
            transaction=0,
            begins=False,
            statements=(),
            end=End.COMMIT,
            seconds=write.seconds,
            session=write.session,
            birth=write.birth,
            sequence=write.sequence,
            acked_upto=write.acked_upto,
        )
        try:
            answer = await self.router.ask(
                self._database, lambda number: replace(commit, id=number), until=until
            )
        except QuorateError as failure:
            # Without the permission, or in a database that is gone, no copy can run either.
            is_gone = isinstance(failure, StatementFailed) and failure.code == ROLLED_BACK
            if isinstance(failure, PermissionDenied) or is_gone:
                return None
            message = doubt or f"a copy of the write may still arrive and take effect: {failure}"
            raise OutcomeUnknown(message) from error or failure
        return None if answer.results == LOST else answer


def _may_take_effect(request: Numbered) -> bool:
    """Return whether a late copy of a request could change the database by itself.

    Other requests of a transaction need its commit, which always leaves a receipt if it is resent.
    """
    if isinstance(request, RunInTransaction):
        return request.end in DECIDING
    texts = (text for each in request.statements for text in statements_of(each.text))
    return any(verb_of(text) not in QUERIES for text in texts)


def waited_too_long(error: StatementFailed, timeout: float) -> Unavailable:
    """Return the error of a call that has not got the write lock within its timeout."""
    return Unavailable(
        f"the write did not run: other transactions held the database for {timeout:g} s ({error})"
    )
