"""The writes that wait for a database's leader: one after the other.

Writes that arrive while others are on their way share the next entry. A transaction over several
requests has the file for itself until it ends. If its client is silent for too long, or gone, it is
taken back, so that it holds nobody up. Clients take turns: one that has had the file for a while
goes to the end with all its writes, which keep their order.

While an entry is on its way, the next transactions run *ahead* of its commit, as long as their
statements are brief. Those that finish meanwhile share the next entry. Invariant: a transaction
that is ahead gets only results that are true of the committed rows too, or provisional ones if its
client takes them. Its errors and its end wait until it has run again after the commit.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import apsw

from quorate.errors import DiskFull
from quorate.hosting.cluster_time import ClusterTime
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.host import ReadAnswer
from quorate.runtime.host.journal import REFUSE_AFTER_SECONDS
from quorate.runtime.ports import Done
from quorate.sql.client.syntax import verb_of
from quorate.sql.entry import Check, Digest
from quorate.sql.requests import (
    BUSY,
    CHECKS,
    End,
    RunInTransaction,
    RunStatements,
    Statement,
    StatementsRan,
)
from quorate.sql.server.statements.brief import STATEMENTS_MAX, NotBriefError
from quorate.sql.server.statements.connection import refusal_of_sql
from quorate.sql.server.statements.private import GONE, PrivateConnection
from quorate.sql.server.writing.log import ConfirmedAnswer, Log
from quorate.sql.server.writing.waiting import (
    Ahead,
    InteractiveTransaction,
    QueuedWrite,
    Tell,
    Waiting,
    receipt_of,
    statements_of,
)
from quorate.sql.server.writing.writer import (
    NO_RESULTS,
    Group,
    PreparedTransactionWaitsError,
    Writer,
    rolled_back,
)
from quorate.sql.server.writing.writer_thread import WriterThread

GROUP_MAX: Final = 256
"""How many writes share an entry at most."""
AHEAD_OF_BYTES_MAX: Final = 256 * 1024
"""Nothing runs ahead of a larger entry, which would have to be applied anew after a failure."""
POSTPONE_SECONDS: Final = 0.01
"""How long an entry may wait while transactions queue up behind it. More of them share the next
one then: an entry takes as much of the processors as a short transaction."""
DECISIONS: Final = (End.COMMIT_PREPARED, End.ROLL_BACK_PREPARED, End.LIST_PREPARED)
IDLE_SECONDS: Final = 5.0
"""How long the client of an open transaction may be silent while others wait."""
ABANDONED_SECONDS: Final = 60.0
"""The same, if none of them waits as long as that."""
BRIEF_SECONDS: Final = 1.0
"""A shorter write makes nobody give up waiting: it would have been quick on a file."""
POLL_SECONDS: Final = 0.02
SHARE_SECONDS: Final = 0.05
"""How often the client that has had the file lets the others go first."""
STILL_THERE: Final = Refusal(RefusalCode.UNAVAILABLE, "another transaction has held the database")
"""Makes a client send the beginning of its transaction again, which a frozen one does not."""
LOCKED: Final = Refusal(
    RefusalCode.STATEMENT_FAILED, "database is locked: another transaction is writing", BUSY
)
STOPPED: Final = Refusal(RefusalCode.STATEMENT_FAILED, "interrupted", apsw.SQLITE_INTERRUPT)
FULL: Final = Refusal(
    RefusalCode.STORAGE,
    "the disk of the database's leader is full, and no other node can take over: free some space "
    "on it",
)

SERVICE: Final = "databases"
PREPARES: Final = 1
"""The version of this service that knows prepared transactions."""
UPGRADE_RETRY_SECONDS: Final = 5.0


class WriteQueue:
    """The writes for one database. `thread` runs the writer, except for brief work if `uses_loop`.

    `last()` returns the index of the last committed entry, and `is_ready()` whether the thread has
    been given all up to that.
    """

    def __init__(  # noqa: PLR0913  two of them are callbacks
        self,
        writer: Writer,
        log: Log,
        time: ClusterTime,
        thread: WriterThread,
        last: Callable[[], int],
        is_ready: Callable[[], bool],
        *,
        uses_loop: bool,
    ) -> None:
        self._uses_loop = uses_loop
        self._writer = writer
        self._log = log
        self._time = time
        self._thread = thread
        self._last = last
        self._is_ready = is_ready
        self._loop = asyncio.get_running_loop()
        self._queue: deque[QueuedWrite | InteractiveTransaction] = deque()
        self._alone = 0
        """How many of the next writes run without others."""
        self._group: Sequence[QueuedWrite] = ()
        """The writes that have the file."""
        self._lent: PrivateConnection | None = None
        self._runs_since: float | None = None
        """When a waiting write first found the file with those that have it now."""
        self._runs = False
        """Whether a group or a transaction has the file, or its entry is on its way."""
        self._held = b""
        """The entry whose transaction is open in the file until it is committed."""
        self._turn: InteractiveTransaction | None = None
        """The transaction that has the file, or is ahead and gets it after the finished ones."""
        self._ahead = Ahead()
        self._decisions: deque[tuple[RunInTransaction, Tell]] = deque()
        """Requests about prepared transactions."""
        self._notes: deque[Check | Digest] = deque()
        """Steps of comparisons of the copies."""
        self._upgrade_at = 0.0
        """When the next attempt to upgrade may begin, by the loop's clock."""
        self._waits = False
        """Whether writes wait for the end of a prepared transaction."""
        self._turns: dict[tuple[object, int], InteractiveTransaction] = {}
        """All transactions that wait or have the file, by owner and number."""
        self._asked_again: dict[tuple[object, int], float] = {}
        """The transactions that were last sent `STILL_THERE`, and since when each had waited."""
        self._user: object = None
        """The client that has the file, or had it last."""
        self._shared_at = 0.0
        self.met_damage = False
        """Whether a write has failed because of the file's pages."""
        self._led = False
        self._full_since: float | None = None
        """When a write first found no space on the disk, by the loop's clock."""
        self._leadership = 0
        """Counts the times that this node has ceased to lead."""
        self._closed = False

    def write(
        self,
        request: RunStatements,
        tell: Tell,
        owner: object = None,
        private: PrivateConnection | None = None,
    ) -> None:
        """Run statements as one transaction."""
        if self._log.leads and self._log.is_full:
            self._refuse([(request.id, tell)], FULL)
        elif self._log.leads and not self._closed:
            self._enqueue(QueuedWrite(request, tell, owner, private))
        else:
            self.send_to_leader(request.id, tell)

    def write_in_transaction(
        self,
        request: RunInTransaction,
        tell: Tell,
        owner: object,
        private: PrivateConnection | None = None,
    ) -> None:
        """Run statements in the transaction of one client (`owner`)."""
        turn = self._turns.get((owner, request.transaction))
        stays = self._log.leads and not self._log.is_giving_way
        if (turn is None or request.end in DECISIONS) and not stays:
            self.send_to_leader(request.id, tell)
        elif request.end in DECISIONS:
            self._decisions.append((request, tell))
            self.go_on()
        elif turn is None and not request.begins:
            self._answer_lost(request, tell)
        elif turn is None:
            turn = self._turns[owner, request.transaction] = InteractiveTransaction(
                owner, request, private
            )
            if request.end is End.NOT:  # an end asks the majority by itself
                tell = ConfirmedAnswer(self._log, tell, partial(self._deposed, turn)).tell
            turn.requests.append((request, tell))
            turn.since = self._asked_again.pop((owner, turn.number), 0.0)
            self._enqueue(turn)
        elif turn is self._turn:
            turn.requests.append((request, tell))
            turn.private = turn.private or private
            if request.end is End.ROLL_BACK and turn.busy:
                turn.stop.is_set = True  # nobody waits any more for the statement that runs
            self._serve(turn)
        elif request.end is End.ROLL_BACK:
            self._withdraw(turn, rolled_back("its client asked for it"))
            tell(StatementsRan(request.id, self._last(), NO_RESULTS))
        else:
            turn.requests.append((request, tell))

    def _deposed(self, turn: InteractiveTransaction, request: int, tell: Tell) -> None:
        """Let a transaction begin again elsewhere, since no majority has confirmed this leader."""
        if turn is self._turn:
            self._end(turn, self._not_leader())
        self._refuse([(request, tell)], self._not_leader())

    def stop(self, owner: object, notice: RunStatements | None = None) -> None:
        """Stop the write of a client that a notice names, or all its writes."""
        for each in (*self._queue, *self._group):
            if isinstance(each, QueuedWrite) and each.owner is owner:
                number = each.write.number.session, each.write.number.sequence
                if notice is None or number == (notice.session, notice.sequence):
                    each.stop.is_set = True
                    if each not in self._group:
                        self._withdraw(each, STOPPED)

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits for the file, or has it."""
        waiting = (
            self._queue or self._ahead.finished or self._turns or self._decisions or self._notes
        )
        return not (self._runs or waiting)

    @property
    def has_transactions(self) -> bool:
        """Whether a transaction over several requests is open, or waits."""
        return bool(self._turns or self._ahead.finished)

    def note(self, part: Check | Digest) -> None:
        """Append a step of a comparison to the log, unless this node ceases to lead before."""
        if self._log.leads:
            self._notes.append(part)
            self.go_on()

    def left(self, owner: object) -> None:
        """Take back the transactions of a client that is gone, and stop its writes."""
        self.stop(owner)
        for turn in [turn for turn in self._turns.values() if turn.owner is owner]:
            if turn is self._turn:
                self._end(turn, rolled_back("its client disconnected"))
            elif turn in self._queue:
                self._withdraw(turn, rolled_back("its client disconnected"))

    def update(self) -> None:
        """Go on, or send all writes away if this node doesn't lead any more.

        Call it after each change of role, and after each applied entry.
        """
        leads = self._log.leads
        self._waits = self._waits and leads
        if self._led and not leads:
            self._leadership += 1
            self._upgrade_at = 0.0
            self._send_away(self._not_leader())
            if self._turn is not None:
                self._end(self._turn, rolled_back("another node leads the database now"))
        self._led = leads
        if leads and self._log.is_full:
            self._send_away(FULL)
        self.go_on()

    def close(self) -> None:
        """Refuse all writes that wait."""
        self._closed = True
        self._send_away(self._not_leader())
        if self._turn is not None and not self._turn.has_begun:
            self._end(self._turn, rolled_back("its node has closed the database"))
        self._hurry_entry()

    def commit(self, entry: bytes) -> bool:
        """Return whether a committed entry is the one whose transaction is open here."""
        if not self._held or entry != self._held:
            return False
        self._held = b""
        return True

    def go_on(self) -> None:
        """Run the next group of writes or the next transaction, unless the file is in use."""
        if self._runs:
            self._go_ahead()
            self._hurry()
        elif not self._may_begin():
            return
        elif self._ahead.finished:
            self._runs = True
            self._run_group(self._ahead.finished)
        elif self._turn is not None:
            self._runs, self._turn.is_ahead = True, False
            self._serve(self._turn)
        elif self._decisions:
            self._runs = True
            self._decide(*self._decisions.popleft())
        elif not self._run_own() and self._queue and not self._waits:
            self._run_next()

    def _may_begin(self) -> bool:
        """Return whether a write can run now. Until the thread is idle, it could not be brief."""
        is_free = self._thread.is_idle and not self._closed
        return is_free and self._log.may_write and self._is_ready()

    def _run_next(self) -> None:
        first = self._next()
        first.cancel_timer()
        self._runs, self._user = True, first.owner
        if not self._borrow(first.private):
            self._withdraw(first, GONE)
            self._free()
        elif isinstance(first, InteractiveTransaction):
            self._turn = first
            self._queue.popleft()
            self._serve(first)
        else:
            self._run_group(self._queue)

    def _next(self) -> QueuedWrite | InteractiveTransaction:
        """Return the one whose turn it is, which is the first of the queue then."""
        now = self._loop.time()
        if now - self._shared_at >= SHARE_SECONDS and not self._alone:
            self._shared_at = now
            self._queue = deque(sorted(self._queue, key=lambda each: each.owner is self._user))
        return self._queue[0]

    def _run_group(self, queue: deque[QueuedWrite | InteractiveTransaction]) -> None:
        first = queue.popleft()
        assert isinstance(first, QueuedWrite)
        group = [first]
        while queue and len(group) < GROUP_MAX and not self._alone and not first.private:
            following = queue[0]
            if isinstance(following, InteractiveTransaction) or following.private:
                break
            following.cancel_timer()
            group.append(following)
            queue.popleft()
        self._alone = max(self._alone - 1, 0)
        self._group = group
        done, writes = partial(self._ran, group, self._leadership), [each.write for each in group]
        run = partial(self._writer.run, writes, self._last(), self._time.now_ms)
        if not first.private and self._are_brief([e for each in writes for e in each.statements]):
            try:
                self._loop.call_soon(done, self._writer.briefly(run), None)
            except NotBriefError:
                self._roll_back()
            else:
                return
        self._start(done, group, max(each.seconds for each in group), run)

    def _are_brief(self, statements: Sequence[Statement]) -> bool:
        return self._uses_loop and self._thread.is_idle and self._writer.are_brief(statements)

    def _run_own(self) -> bool:
        """Begin the upgrade or a step of a comparison, and return whether there was one."""
        if self._writer.is_upgraded:
            if not self._notes:
                return False
            make = partial(self._writer.note, self._notes.popleft())
        elif self._waits or self._loop.time() < self._upgrade_at or not self._may_upgrade():
            return False
        else:
            self._upgrade_at = self._loop.time() + UPGRADE_RETRY_SECONDS
            make = partial(self._writer.upgrade)
        self._runs = True
        wall_ms = self._time.now_ms
        self._thread.start(partial(self._ran, (), self._leadership), make, self._last(), wall_ms)
        return True

    def _may_upgrade(self) -> bool:
        return self._log.may_upgrade(SERVICE, CHECKS)

    # Groups of writes.

    def _ran(
        self,
        asked: Sequence[QueuedWrite],
        leadership: int,
        group: Group | None,
        error: BaseException | None,
    ) -> None:
        if leadership != self._leadership:
            self._take_back(asked, self._not_leader())
        elif isinstance(error, PreparedTransactionWaitsError):
            self._put_back(asked)
            self._wait_for_decision()
        elif group is not None:
            asked, left = asked[: len(group.outcomes)], asked[len(group.outcomes) :]
            if left:  # the group was cut short, because its writes are slow
                self._group, self._user, self._shared_at = asked, asked[-1].owner, 0.0
                self._put_back(left)
            self._propose(asked, group)
        elif len(asked) <= 1:
            assert error is not None
            self._take_back(asked, self._refusal_of(error))
        else:
            # One of them may change too much for the disk. So try each alone.
            self._roll_back()
            self._alone = len(asked)
            self._put_back(asked)
            self._free()

    def _propose(self, asked: Sequence[QueuedWrite], group: Group) -> None:
        self._full_since = None
        if group.entry:
            self._held = group.entry if group.is_open else b""
            may_be_followed = not self._ahead.finished and len(group.entry) <= AHEAD_OF_BYTES_MAX
            self._ahead.room = STATEMENTS_MAX if may_be_followed else 0
            self._go_ahead()
            append = partial(self._append, asked, group, self._leadership)
            if self._is_crowded_ahead:
                timer = self._loop.call_later(POSTPONE_SECONDS, self._hurry_entry)
                self._ahead.postponed = timer, append
            else:
                append()
        else:
            # Nothing was changed. But what was seen may be old, if there is another leader.
            self._log.read(partial(self._confirmed, asked, group))
            self._free()

    def _append(self, asked: Sequence[QueuedWrite], group: Group, leadership: int) -> None:
        decided = partial(self._decided, asked, group, leadership)
        if leadership == self._leadership and not self._closed:
            self._log.propose(group.entry, decided)
        else:
            decided(self._not_leader())

    def _hurry_entry(self) -> None:
        """Propose the entry that was postponed, if there is one."""
        if self._ahead.postponed is not None:
            (timer, append), self._ahead.postponed = self._ahead.postponed, None
            timer.cancel()
            append()

    def _decided(
        self, asked: Sequence[QueuedWrite], group: Group, leadership: int, refusal: Refusal | None
    ) -> None:
        """Answer a group whose entry was committed or lost."""
        if refusal is not None:
            self._held = b""
            # Clients send the writes again. If the entry is committed after all, it is remembered.
            self._take_back(asked, refusal)
        elif group.goes_on and self._closed:
            self._take_back(asked, self._not_leader())
        elif group.goes_on:
            done, wall_ms = partial(self._ran, asked, leadership), self._time.now_ms
            self._thread.start(done, self._writer.go_on, self._last(), wall_ms)
        else:
            self._answer(asked, group)
            self._free()

    def _confirmed(self, asked: Sequence[QueuedWrite], group: Group, answer: ReadAnswer) -> None:
        if answer is ReadAnswer.READY:
            self._answer(asked, group)
            return
        for each in asked:
            if each.private is not None:
                each.private.close()  # it has committed what its client will send again
        self._refuse([(each.request, each.tell) for each in asked], self._not_leader())

    def _answer(self, asked: Sequence[QueuedWrite], group: Group) -> None:
        for each, outcome in zip(asked, group.outcomes, strict=True):
            if isinstance(outcome, Refusal):
                each.tell(Failed(each.request, outcome))
            else:
                each.tell(StatementsRan(each.request, self._last(), outcome))

    def _send_away(self, refusal: Refusal) -> None:
        """Refuse everything that has not begun."""
        self._notes.clear()
        decisions, self._decisions = self._decisions, deque()
        self._refuse([(request.id, tell) for request, tell in decisions], refusal)
        queue = (*self._ahead.finished, *self._queue)
        self._ahead.room, self._ahead.finished, self._queue = 0, deque(), deque()
        for each in queue:
            self._refuse_waiting(each, refusal)

    def _take_back(self, asked: Sequence[QueuedWrite], refusal: Refusal) -> None:
        """Roll back what has the file, and refuse its writes."""
        self._roll_back()
        self._refuse([(each.request, each.tell) for each in asked], refusal)
        self._free()

    def _roll_back(self) -> None:
        if self._closed:  # the thread has ended, and has done that
            return
        if self._uses_loop and self._thread.is_idle and self._writer.is_light:
            with suppress(apsw.Error):
                self._writer.roll_back()
        else:
            self._thread.start(ignore, self._writer.roll_back)

    def send_to_leader(self, request: int, tell: Tell) -> None:
        """Refuse a write because another node leads, and make sure that one does.

        The group may be resting, while its leader is gone.
        """
        self._log.read(lambda _: None)
        self._refuse([(request, tell)], self._not_leader())

    def _refuse(self, asked: Sequence[tuple[int, Tell]], refusal: Refusal) -> None:
        for request, tell in asked:
            tell(Failed(request, refusal, self._log.leader_address))

    def _refusal_of(self, error: BaseException) -> Refusal:
        """Return the refusal for an error. If it is the disk's, another node may do the write."""
        if isinstance(cause := error.__cause__ or error, apsw.CorruptError):
            self.met_damage = True
            return refusal_of_sql(cause)
        if isinstance(cause, apsw.IOError):
            self._log.hand_over()
            return Refusal(RefusalCode.UNAVAILABLE, str(error))
        if not isinstance(error, DiskFull):
            return refusal_of_sql(error)
        self._log.hand_over()
        now = self._loop.time()
        self._full_since = self._full_since or now
        if now - self._full_since < REFUSE_AFTER_SECONDS:
            return Refusal(RefusalCode.UNAVAILABLE, str(error))
        return FULL

    def _free(self) -> None:
        self._runs, self._runs_since, self._group = False, None, ()
        lent, self._lent = self._lent, None
        if lent is not None and not self._closed:
            self._thread.start(lent.take_back, int)  # after the commit or the rollback
        self.go_on()

    def _borrow(self, private: PrivateConnection | None) -> bool:
        """Take a private connection until the file is free. Return False if it is gone."""
        if private is not None and private is not self._lent:
            if not private.lend():
                return False
            self._lent = private
        return True

    def _not_leader(self) -> Refusal:
        return Refusal(RefusalCode.NOT_LEADER, "this node does not lead the database")

    # Transactions over several requests.

    def _serve(self, turn: InteractiveTransaction) -> None:
        """Run the next request of the transaction that has the file."""
        if turn.busy:
            return
        if not turn.requests:
            turn.silent_since = self._loop.time()
            self._hurry()
            return
        if turn.is_ahead:
            self._go_ahead()
            return
        request, tell = turn.requests.popleft()
        if request.end is End.PREPARE and (older := self._log.older_member(SERVICE, PREPARES)):
            # That member could not read the entry, and its copy of the database would stop.
            refusal = _too_early(older)
            tell(Failed(request.id, refusal))
            self._end(turn, refusal)
            return
        if not self._borrow(turn.private):
            turn.requests.appendleft((request, tell))
            self._end(turn, rolled_back("its connection was closed"))
            return
        turn.busy, done = True, partial(self._served, turn, request, tell)
        if self._is_brief(turn, request):
            try:
                outcome = self._writer.briefly(self._serving(turn, request))
            except NotBriefError:
                self._roll_back()
                turn.has_begun = False
            else:
                if isinstance(outcome, bytes):
                    turn.note(request, outcome)
                self._loop.call_soon(done, outcome, None)
                return
        turn.was_in_thread = True
        self._start(done, [turn], request.seconds, self._serving(turn, request))

    def _is_brief(self, turn: InteractiveTransaction, request: RunInTransaction) -> bool:
        """Return whether a request is, together with those that may have to run again."""
        is_plain = not (turn.was_in_thread or turn.private or request.end is End.PREPARE)
        return is_plain and self._are_brief((*statements_of(turn.served), *request.statements))

    def _serving(
        self, turn: InteractiveTransaction, request: RunInTransaction
    ) -> Callable[[], bytes | Refusal | Group]:
        """Return the call of the writer for a request. It begins the transaction, if need be."""
        after, turn.has_begun = (-1 if turn.has_begun else self._last()), True
        return partial(
            self._writer.serve,
            request,
            receipt_of(request),
            after,
            self._time.now_ms,
            turn.stop,
            turn.private,
            turn.served,
        )

    def _served(
        self,
        turn: InteractiveTransaction,
        request: RunInTransaction,
        tell: Tell,
        outcome: bytes | Refusal | Group | None,
        error: BaseException | None,
    ) -> None:
        turn.busy = False
        if turn is not self._turn:  # it was taken back meanwhile
            self._refuse([(request.id, tell)], rolled_back("it had to make room"))
            return
        if self._closed:
            turn.requests.appendleft((request, tell))
            self._end(turn, rolled_back("its node has closed the database"))
        elif isinstance(error, PreparedTransactionWaitsError):
            turn.requests.appendleft((request, tell))
            turn.has_begun, self._turn = False, None
            self._put_back([turn])
            self._wait_for_decision()
        elif outcome is None:
            assert error is not None
            outcome = self._refusal_of(error)
            tell(Failed(request.id, outcome))
            self._end(turn, outcome)
        elif isinstance(outcome, Group):
            self._forget(turn)
            self._propose([QueuedWrite(request, tell, private=turn.private)], outcome)
        else:
            if isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            else:
                tell(StatementsRan(request.id, self._last(), outcome))
            if self._writer.in_transaction:
                self._serve(turn)
            else:
                self._end(turn, rolled_back("a statement asked for it"))

    # Transactions that run ahead of the commit of an entry.

    @property
    def _is_crowded_ahead(self) -> bool:
        """Whether a transaction is busy ahead, and others wait to follow it."""
        turn = self._turn
        is_busy = turn is not None and bool(turn.served) and not turn.requests
        return is_busy and self._ahead.room > 0 and bool(self._held and self._queue)

    def _go_ahead(self) -> None:
        self._serve_ahead()
        if self._ahead.postponed is not None and not self._is_crowded_ahead:
            self._hurry_entry()

    def _serve_ahead(self) -> None:
        """Serve the transaction that is ahead, or let the next one begin, as far as they can."""
        while self._held and self._ahead.room > 0 and self._thread.is_idle:
            turn = self._turn or self._next_ahead()
            if turn is None or not turn.requests or not self._may_run_ahead(turn):
                return
            request, tell = turn.requests[0]
            results = self._run_ahead(turn, request)
            if results is None:
                self._ahead.room = 0
                return
            turn.requests.popleft()
            if self._turn is None:
                self._queue.popleft().cancel_timer()
                self._turn, self._user, turn.is_ahead = turn, turn.owner, True
            self._ahead.room -= max(len(request.statements), self._writer.effort, 1)
            if request.end is End.COMMIT:
                self._forget(turn)
                self._ahead.finished.append(QueuedWrite(request, tell, served=turn.served))
            else:
                turn.note(request, results)
                turn.silent_since = self._loop.time()
                tell(StatementsRan(request.id, self._last(), results, bool(turn.served)))

    def _next_ahead(self) -> InteractiveTransaction | None:
        if not self._queue or self._decisions or self._notes or not self._log.may_write:
            return None
        first = self._next()
        return first if isinstance(first, InteractiveTransaction) else None

    def _may_run_ahead(self, turn: InteractiveTransaction) -> bool:
        """Return whether a transaction's next request need not wait for the commit before it."""
        request, _ = turn.requests[0]
        if request.end is End.NOT:
            only_reads = all(verb_of(each.text) == "SELECT" for each in request.statements)
            is_allowed = request.takes_provisional or only_reads
        else:
            is_allowed = request.end is End.COMMIT and bool(turn.served) and not request.statements
        return is_allowed and self._is_brief(turn, request) and self._writer.may_run_ahead

    def _run_ahead(self, turn: InteractiveTransaction, request: RunInTransaction) -> bytes | None:
        """Return the results of a request, or None if it has to wait after all."""
        writer = self._writer
        try:
            if request.end is End.COMMIT:
                return writer.briefly(writer.finish_ahead, turn.served)
            run = writer.run_ahead if request.takes_provisional else writer.read_ahead
            return writer.briefly(run, request.statements, turn.served)
        except NotBriefError:
            # SQLite may have taken all back. So this node applies its entry as the others do.
            self._held = b""
            self._roll_back()
            return None

    # Prepared transactions.

    def _wait_for_decision(self) -> None:
        """Let all writes wait until the prepared transaction has ended."""
        self._waits = True
        self._free()

    def _decide(self, request: RunInTransaction, tell: Tell) -> None:
        """End the prepared transaction, or report its name."""
        if request.end is End.LIST_PREPARED:
            self._thread.start(
                partial(self._was_decided, request, tell), self._writer.list_prepared
            )
            return
        self._thread.start(
            partial(self._was_decided, request, tell),
            partial(self._writer.decide, commit=request.end is End.COMMIT_PREPARED),
            request.name,
            receipt_of(request),
            self._last(),
            self._time.now_ms,
        )

    def _was_decided(
        self,
        request: RunInTransaction,
        tell: Tell,
        outcome: bytes | Refusal | Group | None,
        error: BaseException | None,
    ) -> None:
        asked = QueuedWrite(request, tell)
        if outcome is None:
            assert error is not None
            outcome = self._refusal_of(error)
        self._waits = False
        if isinstance(outcome, Group):
            self._propose([asked], outcome)
        else:
            # It may be old, if there is another leader.
            self._log.read(partial(self._confirmed, [asked], Group([outcome], b"")))
            self._free()

    def _answer_lost(self, request: RunInTransaction, tell: Tell) -> None:
        """Answer a request for a transaction that this node does not know any more."""
        if request.end is End.COMMIT:
            # It may have been committed before: find out, and make sure that it won't be later.
            self._enqueue(QueuedWrite(request, tell))
        else:
            self._refuse([(request.id, tell)], rolled_back("it was idle, or its node was lost"))

    # Waiting for the file.

    def _enqueue(self, waiting: QueuedWrite | InteractiveTransaction) -> None:
        self._queue.append(waiting)
        self.go_on()
        if self._queue and self._queue[-1] is waiting:
            self._limit_wait(waiting)

    def _put_back(self, again: Sequence[QueuedWrite | InteractiveTransaction]) -> None:
        has_run_ahead = any(isinstance(each, QueuedWrite) and each.write.served for each in again)
        (self._ahead.finished if has_run_ahead else self._queue).extendleft(reversed(again))
        for each in again:
            self._limit_wait(each)

    def _limit_wait(self, waiting: QueuedWrite | InteractiveTransaction) -> None:
        waiting.cancel_timer()
        now = self._loop.time()
        waiting.since = waiting.since or now
        if waiting.wait is not None:
            left = max(waiting.since + waiting.wait - now, 0.0)
            waiting.timer = self._loop.call_later(left, self._time_out, waiting)

    def _time_out(self, waiting: QueuedWrite | InteractiveTransaction) -> None:
        """Refuse what has waited long enough, unless only brief work is before it."""
        now = self._loop.time()
        if self._runs and self._runs_since is None:
            self._runs_since = now
        is_long = self._runs_since is not None and now - self._runs_since >= BRIEF_SECONDS
        if self._turn is not None or self._waits or is_long:
            self._withdraw(waiting, LOCKED)
        else:
            waiting.timer = self._loop.call_later(POLL_SECONDS, self._time_out, waiting)

    def _withdraw(self, waiting: QueuedWrite | InteractiveTransaction, refusal: Refusal) -> None:
        self._queue.remove(waiting)
        self._refuse_waiting(waiting, refusal)

    def _refuse_waiting(
        self, waiting: QueuedWrite | InteractiveTransaction, refusal: Refusal
    ) -> None:
        waiting.cancel_timer()
        if isinstance(waiting, QueuedWrite):
            self._refuse([(waiting.request, waiting.tell)], refusal)
        else:
            del self._turns[waiting.owner, waiting.number]
            self._refuse([(request.id, tell) for request, tell in waiting.requests], refusal)

    def _hurry(self) -> None:
        """Set a limit for a silent transaction, if others wait for the file."""
        turn = self._turn
        if turn is None or turn.busy or turn.requests or turn.timer is not None:
            return
        if self._queue or self._decisions:
            wait = max(turn.silent_since + IDLE_SECONDS - self._loop.time(), POLL_SECONDS)
            turn.timer = self._loop.call_later(wait, self._check_silence, turn)

    def _check_silence(self, turn: InteractiveTransaction) -> None:
        turn.timer = None
        if turn is not self._turn or turn.busy or turn.requests:
            return
        ends = [_end_of_silence(turn, each) for each in self._queue]
        if self._decisions:
            ends.append(turn.silent_since + IDLE_SECONDS)
        if self._loop.time() >= min(ends, default=math.inf):
            reason = f"it was idle for {IDLE_SECONDS:g} s while others waited"
            self._ask_again()
            self._end(turn, rolled_back(reason))
        else:
            self._hurry()

    def _ask_again(self) -> None:
        """Make the waiting transactions prove that their clients are alive.

        Otherwise each client that has frozen while it waited would hold the writer in turn.
        """
        queue, self._queue, self._asked_again = self._queue, deque(), {}
        for each in queue:
            if isinstance(each, InteractiveTransaction):
                self._asked_again[each.owner, each.number] = each.since
                self._refuse_waiting(each, STILL_THERE)
            else:
                self._queue.append(each)

    def _end(self, turn: InteractiveTransaction, refusal: Refusal) -> None:
        """Take back the transaction that has the file, and refuse its requests."""
        turn.stop.is_set = True
        self._forget(turn)
        requests = [(request.id, tell) for request, tell in turn.requests]
        if turn.is_ahead:
            self._ahead.room = 0  # others must not build on it. The commit takes it back
            self._refuse(requests, refusal)
            self._hurry_entry()
        else:
            self._roll_back()
            self._refuse(requests, refusal)
            self._free()

    def _forget(self, turn: InteractiveTransaction) -> None:
        self._turn = None
        del self._turns[turn.owner, turn.number]
        turn.cancel_timer()

    def _start(
        self,
        done: Done,
        users: Sequence[Waiting],
        seconds: float,
        function: Callable[[], object],
    ) -> None:
        """Run statements in the thread. Those without a `wait` are stopped after some seconds."""
        limited = [each for each in users if each.wait is None]
        if not limited:
            self._thread.start(done, function)
            return
        timer: asyncio.TimerHandle

        def stop() -> None:
            nonlocal timer
            if len(limited) == len(users):
                self._writer.interrupt()
                timer = self._loop.call_later(seconds, stop)
            else:
                for each in limited:
                    each.stop.is_set = True

        def ended(outcome: object, error: BaseException | None) -> None:
            timer.cancel()
            done(outcome, error)

        timer = self._loop.call_later(seconds, stop)
        self._thread.start(ended, function)


def ignore(_: object, __: BaseException | None) -> None:
    """Do nothing with the end of a call."""


def _end_of_silence(turn: InteractiveTransaction, waiting: Waiting) -> float:
    """Return when a silent transaction is rolled back for one that waits."""
    if waiting.wait is None:
        return turn.silent_since + IDLE_SECONDS
    if waiting.wait > IDLE_SECONDS:
        return max(turn.silent_since, waiting.since) + IDLE_SECONDS
    return turn.silent_since + ABANDONED_SECONDS if waiting.wait else math.inf


def _too_early(address: str) -> Refusal:
    return Refusal(
        RefusalCode.STATEMENT_FAILED,
        f"the transaction was rolled back, because the node at {address} has a version that does "
        "not support transactions over several databases: upgrade it",
        apsw.SQLITE_ERROR,
    )
