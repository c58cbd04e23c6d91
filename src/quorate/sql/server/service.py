"""Serves one database on one node: clients' statements, and the entries of the group's log.

Every node answers queries, once it has everything that was committed when the query arrived. Only
the leader takes writes. Only brief statements run on the event loop: see `statements/brief.py`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.errors import DiskFull, QuorateError, SnapshotDamaged, StorageFailed
from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.groups.replica import Base
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.runtime.concurrency.tasks import end_of
from quorate.runtime.disk.io_watch import IoWatch
from quorate.runtime.host import ReadAnswer
from quorate.runtime.ports import Background, Ports
from quorate.sql.client.syntax import verb_of
from quorate.sql.entry import Check, Digest
from quorate.sql.plain_file import find_damage
from quorate.sql.requests import (
    CHECKS,
    CORRUPT,
    SERVICE,
    VOTES,
    AskChangedRows,
    CheckCopies,
    CheckState,
    CopyChecked,
    DatabaseRequest,
    LogTail,
    OpenStream,
    PinState,
    Reply,
    RunInTransaction,
    RunStatements,
    SqlResponse,
    StatementsRan,
)
from quorate.sql.server.applying.replica import CopyDiffers, Replica, copy_with_spool
from quorate.sql.server.copies.checked_copy import CopyDamaged, write_checked
from quorate.sql.server.copies.comparison import Alone, Comparison, Digests, Voters
from quorate.sql.server.reading.change_feed import ChangeFeed
from quorate.sql.server.reading.log_limit import LogLimit
from quorate.sql.server.reading.log_tail import read_tail
from quorate.sql.server.reading.readers import CLOSED, Outcome, Query, Readers
from quorate.sql.server.reading.streams import OnCheck, Streams
from quorate.sql.server.statements.private import PrivateConnection, PrivateConnections
from quorate.sql.server.writing.executor import Executor
from quorate.sql.server.writing.log import Log
from quorate.sql.server.writing.rejections import FULL, REPLACED
from quorate.sql.server.writing.write_queue import DECISIONS, WriteQueue
from quorate.sql.server.writing.writer import Writer
from quorate.sql.server.writing.writer_thread import WriterThread, ignore
from quorate.store.types import ReadConsistency

FULL_RETRY_SECONDS: Final = 2.0
"""How often a node with a full disk tries to go on."""
GATHER_SECONDS: Final = 0.01
"""How long a follower collects entries before it applies them."""
BEHIND_SECONDS: Final = 1.0
"""How long a query waits for a follower's file, before it is sent to the leader."""
REDIRECT_SECONDS: Final = 2.0
"""How long a damaged copy sends saves to others. They may be damaged too, and send them back."""
STEP_ASIDE_SECONDS: Final = 0.5
"""How often a copy that differs tries to give up the lead."""
DIFFERS: Final = Refusal(RefusalCode.NOT_LEADER, "this node's copy differs, and is being replaced")
DAMAGED: Final = Refusal(RefusalCode.NOT_LEADER, "this node's copy of the database is damaged")
HANGING: Final = Refusal(RefusalCode.NOT_LEADER, "the disk of this node's copy does not answer")
NO_SPACE: Final = Refusal(RefusalCode.NOT_LEADER, "this node's disk is full")
NOT_UPGRADED: Final = (
    "the database keeps the format of earlier releases until all its nodes run this one without "
    "keep_formats"
)
QUERIES: Final = ("select", "values", "with", "explain", "pragma")
"""How statements begin that probably write nothing. It only decides where they are tried first."""


class DatabaseService:
    """One database on this node. One thread runs all writes, and others the queries.

    `on_broken` is called if the copy can't be used any more, and has to be made anew.
    `on_damage` is called if a check finds damage: the copy serves until another replaces it.
    `on_difference` is called if it is unlike the others: it serves nobody, but its node votes.
    Unless it `uses_loop`, brief statements run in threads, too.
    """

    def __init__(  # noqa: PLR0913  three of them are callbacks
        self,
        replica: Replica,
        log: Log,
        ports: Ports,
        *,
        on_broken: Callable[[BaseException], None],
        on_damage: Callable[[], None] = lambda: None,
        on_difference: Callable[[], None] = lambda: None,
        voters: Voters | None = None,
        uses_loop: bool = True,
        time: ClusterTime | None = None,
        group: int = 0,
    ) -> None:
        self._group = group
        self._replica = replica
        self._log = log
        self._thread = thread = WriterThread(ports.background("quorate-sql"), ports.clock)
        new_thread = partial(ports.background, "quorate-sql-query")
        self._on_broken = on_broken
        self._on_damage = on_damage
        self._on_difference = on_difference
        self.difference = ""
        """How this copy differs from the others, if it does."""
        self._writer = Writer(replica)
        time = time or ClusterTime(ports.clock)
        executor = Executor(self._writer, thread, time, lambda: self._last, uses_loop=uses_loop)
        self._writes = WriteQueue(executor, log, self._has_all_entries)
        thread.on_idle = self._writes.dispatch
        self._readers = Readers(replica.path, new_thread, uses_loop=uses_loop)
        self._privates = PrivateConnections(replica.path, new_thread)
        self._streams = Streams(replica.path, new_thread)
        self._log_limit = LogLimit(replica, thread, self._readers, self._privates, self._streams)
        self._arrived: list[tuple[int, bytes]] = []
        """Committed entries that are not in the file yet."""
        self.is_damaged = False
        """Whether a query or a check has met damaged pages. The others may still be read."""
        self.finding = ""
        """The damage that the last check has found."""
        self._redirects_until = 0.0
        self._has_bad_pages = False
        """Whether the damage is more than an index that differs from its table."""
        self._applies = self._is_gathering = self._examines = False
        self._is_full = False
        """Whether committed entries wait for space on the disk."""
        self._last = self.applied = replica.index
        """The last entry that has arrived, and the last one that is in the file."""
        self._feed = ChangeFeed(replica.path, new_thread, log, lambda: self.applied, group)
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        """Who waits until the file has reached an entry."""
        self._closed = False
        self._comparison = Comparison(replica, log, voters or Alone(), ports, self)
        self.io_watch = IoWatch(replica.pending_io, log.hand_over)

    def serve(
        self, request: DatabaseRequest, reply: Reply, owner: object, *, may_write: bool = True
    ) -> None:
        """Carry out a request of a client (`owner`), and send the response to `reply`."""
        if not isinstance(request, OpenStream) or request.statement is not None:
            reply = partial(self._reply_unless_damaged, reply, owner)
        if self.difference:
            self._refuse_as_differing(request.id, reply)
        elif self.io_watch.hangs and not self._log.leads:
            reply(Failed(request.id, HANGING, self._log.leader_address))
        elif isinstance(request, RunStatements):
            self._run(request, reply, owner, may_write=may_write)
        elif isinstance(request, RunInTransaction):
            if may_write:
                self._run_in_transaction(request, reply, owner)
            else:
                refuse_write(request, reply)
        elif isinstance(request, OpenStream) and request.statement is None:
            self._when_readable(request, reply, partial(self._save, request, reply, owner))
        elif isinstance(request, OpenStream):
            self._when_readable(request, reply, partial(self._streams.open, request, reply, owner))
        elif isinstance(request, AskChangedRows):
            self._when_readable(request, reply, partial(self._feed.ask, request, reply))
        else:
            self._streams.read(request, reply, owner)

    def _reply_unless_damaged(self, reply: Reply, owner: object, response: SqlResponse) -> None:
        """Send a client to another copy, if a damaged page of this one has failed its request."""
        if self._replica.damage and isinstance(response, Failed):
            self.notice_damage()
            code, detail = response.refusal.code, response.refusal.detail
            is_corrupt = code is RefusalCode.STATEMENT_FAILED and detail == CORRUPT
            if is_corrupt and not self._log.is_alone:
                for private in self._privates.of(owner):
                    private.close()
                self._log.hand_over()
                leader = "" if self._log.leads else self._log.leader_address
                response = Failed(response.id, DAMAGED, leader)
        reply(response)

    def notice_damage(self) -> None:
        """Ask for a replacement if any connection has met a damaged page."""
        if self._replica.damage and not self._has_bad_pages:
            self.found_damage(self._replica.damage)

    def found_damage(self, finding: str) -> None:
        """Note damage in what this copy has stored."""
        self._has_bad_pages = True
        self.checked(CopyDamaged(finding))

    def when_current(
        self, request: PinState, reply: Reply, run: Callable[[str, OnCheck], Callable[[], bool]]
    ) -> None:
        """Call `run` with the path of the file once it has all that is committed, or refuse.

        Only the leader does: the pages of copies differ, and backups share equal blocks.
        `run` returns a function that tells whether the state is still pinned.
        """

        def ready() -> None:
            if self._closed or not self._log.leads:
                refusal = Refusal(RefusalCode.NOT_LEADER, "this node does not lead the database")
                reply(Failed(request.id, refusal, self._log.leader_address))
            elif not self._redirects(request, reply):
                self._log_limit.note_pin(run(self._replica.path, self.checked))

        self._when_readable(request, reply, ready)

    def left(self, owner: object) -> None:
        """Take back the open transactions of a client that is gone, and end its stream."""
        self._writes.on_disconnect(owner)
        self._readers.stop(owner)
        for private in self._privates.of(owner):
            private.close()
        self._streams.left(owner)

    def arrived(self, index: int, entry: bytes) -> None:
        """Take over a committed entry."""
        self._last = index
        if self.difference:
            return
        if self._writes.take_open_entry(entry):
            is_brief = self._thread.is_idle and self._writer.commits_briefly
            start = self._thread.defer if is_brief else self._thread.start
            start(partial(self._committed, index, entry), partial(self._writer.commit, index))
            self._log_limit.committing()
        else:
            self._arrived.append((index, entry))
            self._apply_soon()

    @property
    def disk_bytes(self) -> int:
        """What the file takes on the disk, with SQLite's log of it."""
        return self._replica.disk_bytes

    @property
    def has_bad_pages(self) -> bool:
        """Whether what it has stored is damaged."""
        return self._has_bad_pages

    @property
    def is_idle(self) -> bool:
        """Whether closing it would end nothing, and forget nothing."""
        is_faulty = self.difference or self.is_damaged or self._replica.damage
        is_sound = not (is_faulty or self._comparison.dispute or self._applies or self._waiting)
        parts = (self._writes, self._readers, self._privates, self._streams, self._feed)
        return is_sound and self.applied >= self._last and all(each.is_idle for each in parts)

    @property
    def needs_lead(self) -> bool:
        """Whether a transaction, temporary tables or a comparison would end with the lead."""
        return self._writes.has_transactions or not self._privates.is_idle or self.is_checking

    def commits_for(self, client: object) -> bool:
        """Return whether a write of a client has run, and waits for the other copies."""
        return self._writes.commits_for(client)

    @property
    def is_checking(self) -> bool:
        """Whether it is at work on a comparison of the copies."""
        return self._comparison.is_running

    @property
    def awaits_digest(self) -> bool:
        """Whether a comparison waits for the leader."""
        return self._comparison.awaits_digest

    @property
    def dispute(self) -> str:
        """Where the copies differ, if no majority of them is equal."""
        return self._replica.state.dispute or self._comparison.dispute

    def empty_log(self, then: Callable[[], None]) -> None:
        """Do in the background what would make `close` slow."""
        self._thread.start(lambda *_: then(), self._replica.empty_log)

    def update(self) -> None:
        """Look whether this node leads. Call it after each change of role and each entry."""
        self._writes.update()
        if not self._privates.is_idle and not self._log.leads:
            self._privates.give_up()
        self._comparison.update()

    async def mark(self, base: Base) -> int:
        """Make everything durable that has arrived, and return the size of the file in bytes.

        `base` is the position of the last entry. Raises DiskFull, SnapshotDamaged, StorageFailed.
        """
        await self._require_applied()
        await self._thread.run(self._replica.mark, base)
        return self._replica.size_bytes

    async def copy(self, target: str, thread: Background) -> None:
        """Copy the file with everything that has arrived.

        Raises CopyDamaged, DiskFull, SnapshotDamaged and StorageFailed.
        """
        if self._has_bad_pages:
            raise CopyDamaged(self.finding)
        await self._require_applied()
        # An index may differ from its table in all copies, if a function of it has changed.
        whole = partial(copy_with_spool, self._replica.path, index=self._replica.index)
        write = partial(write_checked, whole, indexes=False)
        try:
            await thread.run(write, target)
        except CopyDamaged as error:
            self.found_damage(error.finding)
            raise

    def close(self) -> None:
        """Close the file. Open transactions are rolled back."""
        self._closed = True
        self.io_watch.close()
        self._readers.close()
        self._streams.close()
        self._feed.close()
        self._comparison.close()
        for _, go_on in self._waiting:
            go_on()
        self._writes.close()
        self._writer.end()
        self._replica.end()
        self._thread.start(ignore, self._writer.close)
        self._privates.close(self._thread)
        self._log_limit.close()
        self._thread.start(ignore, self._replica.close)
        self._thread.close()

    # Comparing the copies.

    def check(self, request: CheckCopies, reply: Reply) -> None:
        """Begin a comparison of the copies, or tell this copy's result."""

        def begun(index: int) -> None:
            refusal = Refusal(RefusalCode.NOT_LEADER, "this node does not lead the database")
            failed = Failed(request.id, refusal, self._log.leader_address)
            reply(StatementsRan(request.id, index, b"") if index else failed)

        if request.index and self.finding:
            reply(CopyChecked(request.id, CheckState.DAMAGED, f"it is damaged: {self.finding}"))
        elif request.index:
            state = self._comparison.state_of(request.index, self.applied)
            finding = disputed(self.dispute) if state is CheckState.DIFFERS else ""
            reply(CopyChecked(request.id, state, finding, self._log.leads))
        elif self.difference:
            self._refuse_as_differing(request.id, reply)
        elif not self._writer.is_upgraded and self._log.leads:
            self._writes.dispatch()
            is_near = self._log.may_upgrade(SERVICE, CHECKS)
            code = RefusalCode.UNAVAILABLE if is_near else RefusalCode.INVALID_REQUEST
            reply(Failed(request.id, Refusal(code, NOT_UPGRADED)))
        elif older := self._log.older_member(SERVICE, VOTES):
            message = f"a check requires all nodes to run the new release: upgrade {older} first"
            reply(Failed(request.id, Refusal(RefusalCode.INVALID_REQUEST, message)))
        else:
            self._log.read(lambda _: self._comparison.start(begun))  # the group may be resting

    def count_vote(self, node: int, index: int, digests: Digests | None) -> None:
        """Take what another copy had at the check in an entry."""
        self._comparison.count(node, index, digests)

    @property
    def is_suspect(self) -> bool:
        """Whether a statement has met damage, which no check has confirmed yet."""
        is_known = bool(self.finding or self.difference) or self._examines
        return (self.is_damaged or self._writes.rejections.saw_corruption) and not is_known

    def examine(self, thread: Background) -> None:
        """Check the file's pages. A damaged copy then gives up the lead, and is replaced."""

        def done(finding: str | None, error: BaseException | None) -> None:
            self._examines = self._writes.rejections.saw_corruption = False
            if finding:
                self.found_damage(finding)
            elif error is None:
                self.checked(None)

        self._examines = True
        thread.start(done, partial(find_damage, indexes=False), self._replica.path)

    def note(self, part: Check | Digest) -> None:
        """Append a step of a comparison to the log, if this node leads."""
        self._writes.append_check(part)

    def set_aside(self, reason: str) -> None:
        """Stop to apply and to serve. The group keeps this node's vote, and so its majority."""
        if self.difference or self._closed:
            return
        self.difference = reason
        self._arrived.clear()
        self._privates.give_up()
        self._writes.close()
        self._comparison.close()
        self._feed.close()
        self._thread.start(ignore, self._writer.roll_back)
        while self._waiting:
            self._waiting.popleft()[1]()
        self._step_aside()
        self._on_difference()

    def _step_aside(self) -> None:
        if not self._closed:
            if self._log.leads:
                self._log.step_aside()
            asyncio.get_running_loop().call_later(STEP_ASIDE_SECONDS, self._step_aside)

    def _refuse_as_differing(self, request: int, reply: Reply) -> None:
        self._log.read(lambda _: None)  # the group may be resting, while its leader is gone
        reply(Failed(request, DIFFERS, "" if self._log.leads else self._log.leader_address))

    async def _require_applied(self) -> None:
        await end_of(self._when_applied)
        if self.difference:
            raise SnapshotDamaged(DIFFERS.message)

    # Files for clients.

    def _save(self, request: OpenStream, reply: Reply, owner: object) -> None:
        if request.consistency is ReadConsistency.STALE or not self._redirects(request, reply):
            self._streams.open(request, reply, owner, self.checked)

    def _redirects(self, request: OpenStream | PinState, reply: Reply) -> bool:
        """Send a client to another copy, if this one has just failed to be saved."""
        is_recent = asyncio.get_running_loop().time() < self._redirects_until
        if self._closed or not is_recent or self._log.is_alone:
            return False
        leader = "" if self._log.leads else self._log.leader_address
        self._log.hand_over()
        refusal = Refusal(RefusalCode.NOT_LEADER, "this node can't save its copy of the database")
        reply(Failed(request.id, refusal, leader))
        return True

    def found_intact(self) -> None:
        """Note that the copy has no damage, or not any more."""
        self.finding, self._redirects_until = "", 0.0
        self.is_damaged = self._has_bad_pages = False

    def checked(self, error: BaseException | None) -> None:
        """Take the result of a check of the file's pages and indexes."""
        if self._closed:
            return
        if error is None:
            if not self._has_bad_pages:  # only a scrub reads all of them
                self.found_intact()
        elif isinstance(error, CopyDamaged | DiskFull | StorageFailed):
            self._redirects_until = asyncio.get_running_loop().time() + REDIRECT_SECONDS
            if isinstance(error, CopyDamaged):
                self.finding, self.is_damaged = error.finding, True
                self._on_damage()
            # Another node may have a good copy, and the space to save it.
            self._log.hand_over()

    # Statements.

    def _run(self, request: RunStatements, reply: Reply, owner: object, *, may_write: bool) -> None:
        if request.stops:
            self._stop(request, reply, owner)
        elif request.follows is not None and not request.statements:
            self._when_readable(request, reply, partial(self._send_tail, request, reply))
        elif request.private is not None:
            self._run_privately(request, reply, owner, may_write=may_write)
        elif not may_write or all(_seems_to_read(each.text) for each in request.statements):
            # Only running a statement shows whether it writes.
            write = partial(self._write, owner=owner) if may_write else refuse_write
            query = Query(request, owner, partial(self._queried, request, reply, write))
            if request.consistency is ReadConsistency.STALE or not self._is_at_rest():
                self._when_readable(request, reply, partial(self._readers.submit, query))
            else:
                self._query_ahead(query, reply)
        else:
            self._write(request, reply, owner)

    def _send_tail(self, request: RunStatements, reply: Reply) -> None:
        def send(tail: LogTail | None) -> None:
            reply(StatementsRan(request.id, self.applied, b"", group=self._group, tail=tail))

        assert request.follows is not None
        if self._closed:
            reply(Failed(request.id, CLOSED))
        elif self._replica.is_upgraded:
            replica, log, applied = self._replica, self._log, self.applied
            read_tail(
                request.follows, send, replica=replica, log=log, group=self._group, applied=applied
            )
        else:
            send(None)

    def _write(
        self,
        request: RunStatements,
        reply: Reply,
        owner: object,
        private: PrivateConnection | None = None,
    ) -> None:
        if request.group in (0, self._group):
            self._writes.write(request, reply, owner, private)
            return
        if private is not None and request.private is not None and request.private.opens:
            private.close()  # the next attempt opens another
        reply(Failed(request.id, REPLACED))

    def _is_at_rest(self) -> bool:
        return self._log.leads and self.applied >= self._last and self._writes.is_idle

    def _query_ahead(self, query: Query, reply: Reply) -> None:
        """Run a query while the quorum is asked. Its outcome counts if no entry was missing."""
        seen = self.applied
        outcomes: list[Outcome] = []
        is_current = False

        def ran(outcome: Outcome) -> None:
            outcomes.append(outcome)
            if is_current:
                query.reply(outcome)

        def readable() -> None:
            nonlocal is_current
            is_current = self._last <= seen
            if not is_current:
                ahead.stop.is_set = True
                self._readers.submit(query)
            elif outcomes:
                query.reply(outcomes[0])

        def refuse(response: SqlResponse) -> None:
            ahead.stop.is_set = True
            reply(response)

        ahead = Query(query.request, query.owner, ran)
        self._when_readable(query.request, refuse, readable)
        self._readers.submit(ahead)

    def _stop(self, notice: RunStatements, reply: Reply, owner: object) -> None:
        self._readers.stop(owner, notice)
        self._writes.stop(owner, notice)
        for private in self._privates.of(owner):
            private.stop(notice)
        if self._log.leads:
            reply(StatementsRan(notice.id, self.applied, b""))
        else:
            self._writes.rejections.redirect(notice.id, reply)

    def _run_in_transaction(self, request: RunInTransaction, reply: Reply, owner: object) -> None:
        if request.end in DECISIONS and request.group not in (0, self._group):
            reply(Failed(request.id, REPLACED))
        elif request.private is None or not (request.begins or request.private.opens):
            self._writes.write_in_transaction(request, reply, owner)
        elif private := self._find_private(request, reply, owner):
            self._writes.write_in_transaction(request, reply, owner, private)

    def _run_privately(
        self, request: RunStatements, reply: Reply, owner: object, *, may_write: bool
    ) -> None:
        private, wanted = self._find_private(request, reply, owner), request.private
        if private is None or wanted is None:
            return
        if not request.statements:
            private.close()
            reply(StatementsRan(request.id, self.applied, b""))
            return
        write = partial(self._write, owner=owner, private=private)
        may_have_run = request.is_retry and may_write and not wanted.in_transaction

        def answered(outcome: Outcome) -> None:
            # The effect of an earlier attempt may be why it can't be prepared. The writer knows.
            is_doubtful = may_have_run and isinstance(outcome, Refusal) and outcome.detail == 1
            if is_doubtful and wanted.begins is None and not _are_queries(request):
                outcome = None
            self._queried(request, reply, write if may_write else refuse_write, outcome)

        def refuse(response: SqlResponse) -> None:
            if wanted.opens:
                private.close()
            reply(response)

        submit = partial(private.submit, request, answered)
        if wanted.begins is not None and not wanted.in_transaction:
            submit = partial(self._log_limit.admit, submit)
        self._when_readable(request, refuse, submit)

    def _find_private(
        self, request: RunStatements | RunInTransaction, reply: Reply, owner: object
    ) -> PrivateConnection | None:
        """Return the private connection of a request, or refuse that."""
        assert request.private is not None
        if not self._log.leads or self._log.is_giving_way:
            self._writes.rejections.redirect(request.id, reply)
            return None
        try:
            return self._privates.find(owner, request.private)
        except QuorateError as error:
            reply(Failed(request.id, refusal_of(error)))
            return None

    def _queried(
        self,
        request: RunStatements,
        reply: Reply,
        write: Callable[[RunStatements, Reply], None],
        outcome: Outcome,
    ) -> None:
        if outcome is None:
            write(request, reply)
        elif isinstance(outcome, Refusal):
            is_corrupt = outcome.code is RefusalCode.STATEMENT_FAILED and outcome.detail == CORRUPT
            if is_corrupt and request.private is None:  # else it may be about temporary objects
                self.is_damaged = True
            reply(Failed(request.id, outcome))
        else:
            reply(StatementsRan(request.id, self.applied, outcome, group=self._group))

    def _when_readable(
        self,
        request: RunStatements | OpenStream | AskChangedRows | PinState,
        reply: Reply,
        run: Callable[[], None],
    ) -> None:
        """Call `run` once the file is as new as the request wants it."""

        def ready(answer: ReadAnswer) -> None:
            if answer is not ReadAnswer.READY:
                refusal = Refusal(RefusalCode.NOT_LEADER, "the database has no leader now")
            elif not self._is_full:
                self._read_when_applied(request.id, reply, run)
                return
            elif self._log.leads:
                refusal = FULL
            else:
                refusal = NO_SPACE
            reply(Failed(request.id, refusal, self._log.leader_address))

        # Who follows changes wants those that come, on any node.
        follows = isinstance(request, AskChangedRows) and request.after >= 0
        is_stuck = (self._is_full or self._log.is_full) and not self._log.leads
        if getattr(request, "consistency", None) is ReadConsistency.STALE:
            run()
        elif is_stuck and self._log.leader_address:  # it would wait for entries in vain
            reply(Failed(request.id, NO_SPACE, self._log.leader_address))
        elif follows:
            run()
        else:
            self._log.read(ready)

    def _read_when_applied(self, request: int, reply: Reply, run: Callable[[], None]) -> None:
        """Call `run` once the file has all entries, or send the client to a node that has."""
        timer: asyncio.TimerHandle | None = None

        def go_on() -> None:
            if timer is not None:
                timer.cancel()
            if self.difference:
                self._refuse_as_differing(request, reply)
            else:
                run()

        def give_up() -> None:
            nonlocal timer
            if waiting not in self._waiting or self._closed:
                return
            if self._log.leads:  # for now: a leader whose disk hangs lets another node lead
                timer = asyncio.get_running_loop().call_later(BEHIND_SECONDS, give_up)
            else:
                self._waiting.remove(waiting)
                refusal = Refusal(RefusalCode.NOT_LEADER, "this node is applying a large write")
                reply(Failed(request, refusal, self._log.leader_address))

        waiting = self._last, go_on
        if self.applied < self._last:
            timer = asyncio.get_running_loop().call_later(BEHIND_SECONDS, give_up)
        self._when_applied(go_on)

    def _when_applied(self, go_on: Callable[[], None]) -> None:
        """Call `go_on` once all entries are in the file that have arrived."""
        if self.applied >= self._last or self.difference:
            go_on()
        else:
            self._waiting.append((self._last, go_on))
            self._apply()

    def _reached(self, index: int) -> None:
        self.applied = index
        while self._waiting and self._waiting[0][0] <= index:
            self._waiting.popleft()[1]()
        self._feed.update()
        self._comparison.update()

    # Committed entries.

    def _committed(self, index: int, entry: bytes, _: object, error: BaseException | None) -> None:
        if error is None:
            self._reached(index)
        else:
            # Nothing of it is in the file. Do what followers do.
            self._arrived.insert(0, (index, entry))
            self._apply()

    def _apply_soon(self) -> None:
        """Let entries share a transaction of SQLite, as long as nobody waits for them."""

        def apply() -> None:
            self._is_gathering = False
            self._apply()

        if self._waiting or self._log.leads:
            self._apply()
        elif self._arrived and not self._is_gathering:
            self._is_gathering = True
            asyncio.get_running_loop().call_later(GATHER_SECONDS, apply)

    def _has_all_entries(self) -> bool:
        """Return whether a write would run after all entries, or would find the disk full."""
        return not self._arrived or self._is_full

    def _apply(self) -> None:
        if self._applies or not self._arrived or self._closed or self.difference:
            return
        self._applies = True
        entries, self._arrived = self._arrived, []
        self._thread.start(partial(self._applied, entries), self._run_entries, entries)
        self._log_limit.committing()

    def _run_entries(self, entries: Sequence[tuple[int, bytes]]) -> None:
        self._writer.roll_back()
        self._replica.apply(entries)

    def _applied(
        self, entries: list[tuple[int, bytes]], _: object, error: BaseException | None
    ) -> None:
        if self._closed:
            return
        if error is None:
            self._applies = self._is_full = False
            self._reached(entries[-1][0])
            self._apply_soon()
            self._writes.dispatch()
        elif isinstance(error, DiskFull):
            self._arrived = entries + self._arrived
            self._is_full = True
            self._log.hand_over()
            self._writes.dispatch()
            asyncio.get_running_loop().call_later(FULL_RETRY_SECONDS, self._retry)
        elif isinstance(error, MemoryError):  # a user's statement has it, and fails soon
            self._arrived = entries + self._arrived
            asyncio.get_running_loop().call_later(GATHER_SECONDS, self._retry)
        elif (isinstance(error, CopyDiffers) or self._replica.damage) and not self._log.is_alone:
            self.notice_damage()
            self.set_aside(f"from the leader's copy since {error}")
        else:
            self._on_broken(error)

    def _retry(self) -> None:
        self._applies = False
        self._apply()


def disputed(where: str) -> str:
    """Return what the health says about copies that differ without a majority."""
    return (
        f"the copies differ {where}, and no majority of them is equal, so none is replaced: "
        "load the right content with quorate database load --replace, or restore a backup"
    )


def _are_queries(request: RunStatements) -> bool:
    return all(verb_of(each.text) in ("SELECT", "VALUES") for each in request.statements)


def _seems_to_read(text: str) -> bool:
    start = text.lstrip()[:7].lower()
    return start.startswith(QUERIES) or (
        not start[:1].isalpha() and verb_of(text) in ("SELECT", "")
    )


def refuse_write(request: DatabaseRequest, reply: Reply) -> None:
    """Answer a request that writes, of a user who may only read."""
    message = f"this user has no permission to write to the database {request.database!r}"
    if isinstance(request, RunInTransaction):
        message += ", and this kind of transaction takes its write lock: read with batch() instead"
    reply(Failed(request.id, Refusal(RefusalCode.PERMISSION_DENIED, message)))
