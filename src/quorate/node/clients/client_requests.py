"""Handles the requests that clients send to a node.

A write goes into the next log entry, a linearizable read into the next quorum round. A callback
then sends the response; no request has its own task. Only the leader serves these requests, other
nodes answer with its address. Invariant: no request, however wrong or large, may raise an error in
a callback: callbacks run inside the consensus, and an error there stops the node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import Compacted, InvalidRequest, LimitExceeded
from quorate.hosting.proposals import refusal_for
from quorate.hosting.service import Caller, Service
from quorate.kv.accounts import Rights
from quorate.kv.authorization import check_readable
from quorate.kv.commands import (
    Command,
    Envelope,
    Outcome,
    Refusal,
    RefusalCode,
    decode_commands,
    encode_outcomes,
)
from quorate.kv.machine import encode_for_retry
from quorate.kv.reads import result_bytes
from quorate.kv.refusals import CommandRefusedError, lease_not_found, refusal_of
from quorate.kv.requests import (
    AskChallenge,
    AskGossip,
    AskLeases,
    AskMembers,
    AskStatus,
    AttachLine,
    CloseWatch,
    Done,
    Failed,
    GossipMembers,
    KeepAlive,
    KeptAlive,
    LeaseAnswer,
    LeaseList,
    Members,
    MemberStatus,
    Metrics,
    OfferLine,
    OpenWatch,
    ReadAll,
    ReadDone,
    Recall,
    SaveSnapshot,
    ShowToken,
    SnapshotStart,
    Status,
    TimeToLive,
    Token,
    TransferLeadership,
    WatchOpened,
    Write,
    Written,
    encode,
)
from quorate.kv.scans import visits_of_range, visits_of_write
from quorate.kv.watch_hub import WatchHub
from quorate.node.clients.auth import AccountRequests
from quorate.node.clients.auth import Answer as AccountAnswer
from quorate.node.clients.changes import Change, change_of_cluster
from quorate.node.clients.client_streams import BackupStreams, WatchStreams
from quorate.node.clients.direct_lines import AttachedLine, DirectLines
from quorate.node.clients.held_reads import QUEUED_BYTES, HeldReads
from quorate.node.clients.request_metrics import RequestMetrics
from quorate.node.clients.scan_queue import FREE_VISITS, JOBS_MAX, Job, ScanQueue
from quorate.node.clients.seal import Seal
from quorate.node.clients.write_admission import OnOutcome, WriteAdmission
from quorate.node.leadership import Leadership
from quorate.node.wire import decode_request
from quorate.protocol.raft import Configuration, Role
from quorate.protocol.raft.membership import encode_configuration
from quorate.protocol.raft.step import RejectReason
from quorate.runtime.host import ProposalFailed, RaftGroup, ReadAnswer
from quorate.runtime.monitoring.prometheus import Metric, samples_of
from quorate.runtime.transport.connection import Connection
from quorate.store.types import Get, KeyValue, Range, RangeResult, ReadConsistency

CATCH_UP_SECONDS: Final = 0.5
HAND_OVER_RETRY_SECONDS: Final = 0.01
ANSWER_BYTES_MAX: Final = 32 * 1024 * 1024
BODY_BYTES_MAX: Final = 16 * 1024 * 1024
GATEWAY_CLIENTS: Final = 5
"""A gateway's connection may have the watches of so many clients."""
READS_PER_CHECK: Final = 64
"""After so many reads the size of the response is checked."""
RANGE_VISITS: Final = 10
"""What even an empty range costs, counted in keys."""
FULL: Final = Refusal(
    RefusalCode.STORAGE,
    "too many nodes have full disks, so no data can be added: delete data, or free some space on "
    "them",
)
SMALL_BYTES: Final = 16 * 1024
BACKED_UP: Final = Refusal(
    RefusalCode.OUTCOME_UNKNOWN,
    "the answer was dropped: too many others are queued for this client",
)
"""It arrives behind those, so the client asks again when there is room."""
REPLAYING: Final = Refusal(RefusalCode.UNAVAILABLE, "the node is still starting: try again")

Answer: TypeAlias = (
    ReadDone
    | KeptAlive
    | LeaseAnswer
    | LeaseList
    | WatchOpened
    | Members
    | Done
    | Status
    | Metrics
    | GossipMembers
    | SnapshotStart
    | AccountAnswer
    | Failed
)
Reply: TypeAlias = Callable[[Any], None]
ReadResult: TypeAlias = KeyValue | RangeResult | Refusal | None


class ClientRequests:
    """Dispatches clients' requests by their type."""

    def __init__(  # noqa: PLR0913  each kind of answer has its own source
        self,
        group: RaftGroup,
        hub: WatchHub,
        leadership: Leadership,
        status: Callable[[int], Status],
        gossip: Callable[[int], GossipMembers],
        accounts: AccountRequests,
        *,
        request_metrics: RequestMetrics,
        refuses_writes: Callable[[], bool] = lambda: False,
        refuses_growth: Callable[[], bool] = lambda: False,
        has_room_for: Callable[[bytes], bool] = lambda _: True,
    ) -> None:
        self._group = group
        self._machine = hub.machine
        self._hub = hub
        self._leadership = leadership
        self._status = status
        self._authenticator = accounts.authenticator
        self._authenticator.on_ended = self._end_login
        self._admission = WriteAdmission(hub.machine, accounts.authenticator)
        self._refuses_writes = refuses_writes
        self._refuses_growth = refuses_growth
        self._has_room_for = has_room_for
        self.tell_metrics: Callable[[bool, Callable[[Iterable[Metric]], None]], None]
        """Calls a function with the page /metrics, with or without the names of users' data."""
        self._request_metrics = request_metrics
        self._received = request_metrics.received
        self._lost_received_bytes = self._lost_sent_bytes = 0
        self._watch_streams = WatchStreams(hub, self._fail)
        self._backups = BackupStreams()
        self._scans = ScanQueue()
        self._held = HeldReads()
        self._lines = DirectLines()
        self._services: list[Service] = []
        self._seal = Seal(hub.machine)
        self.knows_seal: Callable[[], bool] = lambda: True
        """Whether a node that starts has replayed the last change of the store's ownership."""
        self._early_writes: list[Callable[[], None]] = []
        """Those that came before this leader had applied the entries of earlier ones."""
        self._handlers: dict[type, Callable[[Connection, Any], None]] = {
            Write: self._write,
            ReadAll: self._read,
            KeepAlive: self._keep_alive,
            TimeToLive: self._time_to_live,
            OpenWatch: self._open_watch,
            CloseWatch: self._close_watch,
            AskMembers: self._members,
            TransferLeadership: self._transfer,
            SaveSnapshot: self._save_snapshot,
            AskLeases: self._leases,
            AskStatus: self._report_status,
            AskGossip: self._at_once(gossip),
            OfferLine: self._lines.offer,
            AttachLine: self._lines.attach,
            Recall: self._recall,
            **{kind: self._on_accounts(answer) for kind, answer in accounts.answers.items()},
        }

    def add(self, kind: type, handler: Callable[[Any, Caller], None]) -> None:
        """Set the handler for a type of request that needs no more rights than `admit` checks."""

        def handle(connection: Connection, request: Any) -> None:
            rights = self._authenticator.rights(connection)
            change = change_of_cluster(request, self._group.raft.configuration)
            reply = self._recording(connection, change, partial(self.send, connection))
            handler(request, Caller(connection, rights, reply))

        self._handlers[kind] = handle

    def add_service(self, service: Service) -> None:
        """Send a service its requests, once it has authorized them."""
        service.record_change = self._record_change
        self._services.append(service)
        for kind in service.requests:
            self._handlers[kind] = partial(self._ask_service, service)

    def _ask_service(
        self, service: Service, connection: Connection, request: Any, *, is_current: bool = False
    ) -> None:
        rights = self._authenticator.rights(connection)
        if not self.knows_seal():
            raise CommandRefusedError(REPLAYING)
        if self._seal.refusal(writes=True) is not None:
            self._seal.check(writes=service.adds_data(request))
        try:
            if rights is not None and not rights.root:
                service.authorize(request, rights)
        except CommandRefusedError:
            if is_current:
                raise
            again = partial(self._ask_service, service, connection, request, is_current=True)
            self._with_current_accounts(connection, request.id, again)
            return
        if self._refuses_growth() and service.adds_data(request):
            self._refuse(connection, request.id, FULL)
            return
        line = self._lines.by_connection.get(connection)
        if line is not None and type(request) in service.direct_requests:
            self._serve_line(service, line, request, rights)
            return
        answered = self._request_metrics.begin(type(request))
        reply: Reply = partial(self._reply, service, connection, answered)
        if type(request) in service.waiting_reads:
            reply = partial(self._reply_if_allowed, service, connection, request, reply)
        elif (change := service.change_in(request)) is not None:
            reply = self._recording(connection, change, reply)
        features = self._authenticator.features(connection)
        service.serve(request, Caller(connection, rights, reply, features))

    def _serve_line(
        self, service: Service, line: AttachedLine, request: Any, rights: Rights | None
    ) -> None:
        """Serve a request of a direct line as one of its link."""
        if (asked := line.begin(request.id, self.send)) is None:
            return
        reply = partial(_timed, self._request_metrics.begin(type(request)), asked.reply)
        features = self._authenticator.features(line.link)
        try:
            service.serve(request, Caller(line.link, rights, reply, features))
        except CommandRefusedError as refused:
            reply(Failed(request.id, refused.refusal, self.leader_address))

    def _recall(self, connection: Connection, recall: Recall) -> None:
        if self._lines.recall(connection, recall):
            self.take(connection, recall.request, is_recalled=True)

    def _recording(self, connection: Connection, change: Change | None, reply: Reply) -> Reply:
        """Return a `reply` that first writes a change to the audit log, unless it was refused."""
        if change is None:
            return reply
        origin = self._authenticator.origin(connection)

        def record_and_reply(response: Any) -> None:
            if type(response) is not Failed:
                origin.record("change", **change)
            elif response.refusal.code is RefusalCode.OUTCOME_UNKNOWN:
                origin.record("change", **change, outcome="unknown")
            reply(response)

        return record_and_reply

    def _record_change(self, caller: Caller, change: Change) -> None:
        assert isinstance(caller.client, Connection)
        self._authenticator.origin(caller.client).record("change", **change)

    def _record_denial(self, connection: Connection, refusal: Refusal) -> None:
        if refusal.code is RefusalCode.PERMISSION_DENIED:
            self._authenticator.origin(connection).record("denied", reason=refusal.message)

    def _reply_if_allowed(
        self,
        service: Service,
        connection: Connection,
        request: Any,
        reply: Callable[[Any], None],
        response: Any,
    ) -> None:
        """Send the response to a read that has waited, unless its user lost the right meanwhile."""
        try:
            rights = self._authenticator.rights(connection)
            if rights is not None and not rights.root:
                service.authorize(request, rights)
        except CommandRefusedError as refused:
            response = Failed(request.id, refused.refusal)
        reply(response)

    def opened(self, connection: Connection) -> None:
        """Handle a new connection."""
        self._watch_streams.add(connection)

    def lost(self, connection: Connection) -> None:
        """End the watches and the backup of a lost connection."""
        if self._watch_streams.number(connection):  # it was not another node
            self._lost_received_bytes += connection.received_bytes
            self._lost_sent_bytes += connection.sent_bytes
        self._lines.lost(connection)
        self._backups.end(connection)
        self._scans.forget((connection, Write))
        self._scans.forget((connection, ReadAll))
        self._watch_streams.remove(connection)
        self._authenticator.forget(connection)

    def received(self, connection: Connection, frames: list[bytes]) -> None:
        """Handle the requests that arrived in one turn of the loop."""
        for frame in frames:
            if not self.take(connection, frame):
                return

    def take(
        self,
        connection: Connection,
        frame: bytes | bytearray | memoryview,
        *,
        is_recalled: bool = False,
    ) -> bool:
        """Handle one request, from any kind of buffer. Return False if the connection ends."""
        try:
            request = decode_request(frame)
        except msgspec.MsgspecError, ValueError, RecursionError:
            request = None
        kind = type(request)
        if request is None or (is_recalled and kind is Recall):
            connection.close("a request could not be decoded")
            return False
        self._received[kind] = self._received.get(kind, 0) + 1
        try:
            self._authenticator.admit(connection, request)
            self._handlers[kind](connection, request)
        except CommandRefusedError as refused:
            self._refuse(connection, request.id, refused.refusal)
        return True

    def deliver_events(self) -> None:
        """Send new watch events to all clients that keep up. Call it after applying entries."""
        self._watch_streams.deliver()
        if self._early_writes and self._group.is_current_leader:
            asyncio.get_running_loop().call_soon(self._propose_early_writes)
        if (refusal := self._seal.refusal()) is not None:
            for connection in self._watch_streams:
                subscriber = self._watch_streams.number(connection)
                for watch, _ in self._hub.requests(subscriber):
                    self._hub.close(subscriber, watch)
                    self._refuse(connection, watch, refusal)

    def stepped_down(self) -> None:
        """Notify all clients that this node no longer leads, so that they find the new leader."""
        asyncio.get_running_loop().call_soon(self._propose_early_writes)  # which are refused now
        for connection in self._watch_streams:
            self._fail(connection, 0, RefusalCode.NOT_LEADER, "this node is no longer the leader")

    def leader_found(self) -> None:
        """Tell all clients the new leader's address: some may wait for it."""
        for connection in self._watch_streams:
            self._fail(connection, 0, RefusalCode.NOT_LEADER, "there is a leader")

    def close(self) -> None:
        """Stop the timer, and drop the requests that wait."""
        self._scans.close()
        self._authenticator.close()
        self._early_writes.clear()
        self._watch_streams.close()

    def writable_again(self, connection: Connection) -> None:
        """Continue a client's backup and events, once it has read what was queued."""
        self._backups.resume(connection)
        self._watch_streams.deliver_to(connection)

    @property
    def leader_address(self) -> str:
        """The leader's address, empty if unknown."""
        member = self._group.raft.configuration.member(self._group.raft.leader)
        return member.address if member else ""

    def send(self, connection: Connection, response: Any) -> None:
        """Send a response to a client, or an error if the response is too large."""
        if type(response) is Failed and response.id:
            self._request_metrics.refused[response.refusal.code] += 1
            self._record_denial(connection, response.refusal)
        try:
            connection.send(encode(response))
        except LimitExceeded as error:
            message = f"the answer is too large, ask for less: {error}"
            self._fail(connection, response.id, RefusalCode.LIMIT_EXCEEDED, message)

    def _reply(
        self, service: Service, connection: Connection, answered: Callable[[], None], response: Any
    ) -> None:
        answered()
        parts = service.encode(response)
        if connection.queued > 2 * QUEUED_BYTES and (parts or len(encode(response)) > SMALL_BYTES):
            self._refuse(connection, response.id, BACKED_UP)
        elif parts is None:
            self.send(connection, response)
        else:
            connection.send(*parts)

    @property
    def traffic(self) -> tuple[int, int]:
        """How many bytes came from clients, and how many were sent to them."""
        received, sent = self._lost_received_bytes, self._lost_sent_bytes
        for connection in self._watch_streams:
            received += connection.received_bytes
            sent += connection.sent_bytes
        return received, sent

    def _fail(self, connection: Connection, request: int, code: RefusalCode, message: str) -> None:
        self._refuse(connection, request, Refusal(code, message))

    def _refuse(self, connection: Connection, request: int, refusal: Refusal) -> None:
        self.send(connection, Failed(request, refusal, self.leader_address))

    def _leads(self, connection: Connection, request: int) -> bool:
        if self._group.raft.role is Role.LEADER:
            return True
        self._fail(connection, request, RefusalCode.NOT_LEADER, "this node does not lead")
        return False

    def _confirmed(self, connection: Connection, request: int, body: Callable[[], None]) -> None:
        """Call `body` once a quorum has confirmed that this node leads.

        It runs inside the consensus. If it raises `CommandRefusedError`, the client gets the error.
        """
        if self._leads(connection, request):
            self._group.read(partial(self._after_quorum, connection, request, body))

    def _after_quorum(
        self, connection: Connection, request: int, body: Callable[[], None], outcome: ReadAnswer
    ) -> None:
        if not connection.is_open:
            return
        if outcome is ReadAnswer.LOST:
            self._fail(connection, request, RefusalCode.NOT_LEADER, "leadership changed")
            return
        try:
            body()
        except CommandRefusedError as refused:
            self._refuse(connection, request, refused.refusal)

    def _with_current_accounts(
        self, connection: Connection, request: int, body: Callable[[], None]
    ) -> None:
        """Call `body` once this node has applied what is committed, such as a user just added.

        Services work without a leader too. Without one, the accounts count as they are here.
        """
        waiting = [body]

        def go_on() -> None:
            timer.cancel()
            if waiting:
                self._after_quorum(connection, request, waiting.pop(), ReadAnswer.READY)

        def caught_up(answer: ReadAnswer) -> None:
            # A full disk fails the read at once, but newer accounts may be on their way.
            if answer is ReadAnswer.READY:
                go_on()

        timer = asyncio.get_running_loop().call_later(CATCH_UP_SECONDS, go_on)
        if self._group.raft.leader and self._group.raft.role is not Role.LEADER:
            self._group.read(caught_up)
        else:
            go_on()

    def _at_once(self, answer: Callable[[int], Answer]) -> Callable[[Connection, Any], None]:
        """Return a handler for requests that every node answers immediately."""
        return lambda connection, request: self.send(connection, answer(request.id))

    def _on_accounts(
        self, answer: Callable[[Connection, Any], AccountAnswer]
    ) -> Callable[[Connection, Any], None]:
        """Return a handler for a type of request about accounts."""

        def handle(connection: Connection, request: Any) -> None:
            def tell() -> None:
                answered = answer(connection, request)
                self.send(connection, answered)
                if isinstance(answered, Token):
                    # Before the login the client didn't get the members' addresses.
                    self.send(connection, self._member_list(0))

            if not self._authenticator.logs_in_anywhere(connection):
                self._confirmed(connection, request.id, tell)
            elif isinstance(request, AskChallenge | ShowToken):
                self._with_current_accounts(connection, request.id, tell)
            else:
                tell()

        return handle

    def _write(self, connection: Connection, request: Write) -> None:
        if not self._leads(connection, request.id):
            return
        if self._refuses_writes():
            message = (
                "the leader's disk is full, and no other node can take over: free some space on it"
            )
            self._fail(connection, request.id, RefusalCode.STORAGE, message)
            return
        if request.session and request.birth > self._group.raft.core.log.last_index + 1:
            # A session older than the newest expired one counts as expired. So if a session from
            # the future expired, all others would.
            message = f"the session's birth {request.birth} lies in the future"
            self._fail(connection, request.id, RefusalCode.INVALID_REQUEST, message)
            return
        if len(request.body) > BODY_BYTES_MAX:
            message = f"{len(request.body)} bytes of commands, the limit is {BODY_BYTES_MAX}"
            self._fail(connection, request.id, RefusalCode.LIMIT_EXCEEDED, message)
            return
        if self._refuses_growth() and not self._has_room_for(request.body):
            self._refuse(connection, request.id, FULL)
            return
        try:
            commands = decode_commands(request.body)
        except msgspec.MsgspecError, ValueError, RecursionError:
            commands = []  # the machine refuses it
        try:
            visits = visits_of_write(commands, self._machine.history)
        except CommandRefusedError as refused:
            self._refuse(connection, request.id, refused.refusal)
            return
        principal = self._authenticator.principal(connection)
        envelope = Envelope(
            principal.name,
            principal.since,
            request.session,
            request.birth,
            request.sequence,
            request.acked_upto,
            request.body,
        )
        queue = (connection, Write)
        if queue in self._scans or (visits > FREE_VISITS and not self._scans.has_room(visits)):
            job = _later(partial(self._propose, connection, request, envelope, commands, visits))
            self._enqueue(queue, job, connection, request.id)
        else:
            self._propose(connection, request, envelope, commands, visits)

    def _propose(
        self,
        connection: Connection,
        request: Write,
        envelope: Envelope,
        commands: list[Command],
        visits: int,
    ) -> None:
        if self._group.raft.role is Role.LEADER and not self._group.is_current_leader:
            # A seal, or its end, may be among the entries that are still to be applied.
            again = partial(self._propose, connection, request, envelope, commands, visits)
            self._early_writes.append(again)
            return
        if self._early_writes:
            self._propose_early_writes()
        if (refusal := self._seal.refusal_of_write(request)) is not None:
            self._refuse(connection, request.id, refusal)
            return
        try:
            envelope, on_outcome = self._admission.admit(connection, envelope, commands)
        except CommandRefusedError as refused:
            self._refuse(connection, request.id, refused.refusal)
            return
        self._leadership.raise_restored_revision()
        answered = self._request_metrics.begin(Write)
        if visits > FREE_VISITS:
            answered = partial(_both, answered, self._scans.begin(visits))
        answer = partial(self._answer_write, connection, request, answered, on_outcome)
        self._group.propose(envelope, answer)

    def _propose_early_writes(self) -> None:
        writes, self._early_writes = self._early_writes, []
        for propose in writes:
            propose()

    def _enqueue(self, queue: Hashable, job: Job, connection: Connection, request: int) -> None:
        if not self._scans.add(queue, job):
            message = (
                f"{JOBS_MAX} requests from this client are queued behind large range reads: send "
                "fewer"
            )
            self._fail(connection, request, RefusalCode.UNAVAILABLE, message)

    def _answer_write(
        self,
        connection: Connection,
        request: Write,
        answered: Callable[[], None],
        on_outcome: OnOutcome | None,
        outcome: list[Outcome] | ProposalFailed,
    ) -> None:
        answered()
        if on_outcome is not None:
            on_outcome(outcome)
        if isinstance(outcome, ProposalFailed):
            if outcome.reason is RejectReason.TRANSFERRING and connection.is_open:
                # There is no new leader yet: the client would immediately come back.
                asyncio.get_running_loop().call_later(
                    HAND_OVER_RETRY_SECONDS, self._write, connection, request
                )
                return
            self._proposal_failed(connection, request.id, request.session, outcome)
            return
        encoded = encode_outcomes(outcome)
        if len(encoded) > ANSWER_BYTES_MAX:
            # The write is done, so confirm it, but leave out the values that were read.
            encoded = encode_for_retry(outcome, self._machine.limits.outcome_bytes_kept)
        connection.send(encode(Written(request.id, encoded)))

    def _proposal_failed(
        self, connection: Connection, request: int, session: int, failure: ProposalFailed
    ) -> None:
        refusal = refusal_for(failure)
        if session and refusal.code is RefusalCode.OUTCOME_UNKNOWN:
            # Its client sends it to the next leader, which knows the outcome by the session.
            refusal = Refusal(RefusalCode.NOT_LEADER, str(failure))
        self._fail(connection, request, refusal.code, refusal.message)

    def _read(self, connection: Connection, request: ReadAll) -> None:
        answered = self._request_metrics.begin(ReadAll)
        answer = partial(self._answer_read, connection, request, answered)
        if request.consistency is ReadConsistency.STALE:
            answer()
        else:
            self._confirmed(connection, request.id, answer)

    def _answer_read(
        self, connection: Connection, request: ReadAll, answered: Callable[[], None]
    ) -> None:
        if connection.queued > QUEUED_BYTES:
            later = partial(self._answer_read, connection, request, answered)
            if self._held.hold(connection, later):
                return
        operations = request.operations
        visits = self._visits(connection, operations) if Range in map(type, operations) else 0
        if visits > FREE_VISITS:
            if not self._scans.has_room(visits):
                job = self._read_steps(connection, request, answered, takes_turns=True)
                self._enqueue((connection, ReadAll), job, connection, request.id)
                return
            self._scans.spend(visits)
        for _ in self._read_steps(connection, request, answered, takes_turns=False):
            pass

    def _visits(self, connection: Connection, operations: Sequence[Get | Range]) -> int:
        """Return about how many keys reads visit. It stops counting once they have to wait."""
        rights = self._authenticator.rights(connection)
        is_hidden = rights is not None and bool(rights.directories or rights.transactions)
        history, page = self._machine.history, self._machine.limits.page_items
        visits = 0
        for each in operations:
            if isinstance(each, Range):
                visits += RANGE_VISITS + visits_of_range(each, history, page, is_hidden=is_hidden)
                if visits > FREE_VISITS and not self._scans.has_room(visits):
                    break
        return visits

    def _read_steps(
        self,
        connection: Connection,
        request: ReadAll,
        answered: Callable[[], None],
        *,
        takes_turns: bool,
    ) -> Job:
        """Answer a request. Its reads are separate calls, so each may see a later revision."""
        results: list[ReadResult] = []
        size, step = 0, 1 if takes_turns else READS_PER_CHECK
        try:
            for start in range(0, len(request.operations), step):
                operations = request.operations[start : start + step]
                if takes_turns:
                    if start:
                        yield
                    self._scans.spend(self._visits(connection, operations))
                part = self._seal.read(operations, self._authenticator.rights(connection))
                results += part
                for result in part:
                    if type(result) is Refusal:
                        self._record_denial(connection, result)
                size += sum(map(_result_bytes, part))
                if size > ANSWER_BYTES_MAX:
                    message = f"the results are over {ANSWER_BYTES_MAX} bytes: read less at once"
                    self._fail(connection, request.id, RefusalCode.LIMIT_EXCEEDED, message)
                    break
            else:
                self.send(connection, ReadDone(request.id, tuple(results)))
        except CommandRefusedError as refused:
            self._refuse(connection, request.id, refused.refusal)
        answered()

    def _keep_alive(self, connection: Connection, request: KeepAlive) -> None:
        """Renew leases after a quorum round that began after the request arrived.

        So a former leader, which gets no such round, can't renew a lease.
        """

        def renew() -> None:
            rights = self._authenticator.rights(connection)
            if rights is not None and not rights.root:
                for lease in request.leases:
                    self._machine.check_renewal(lease, rights)
            self._leadership.renew(
                request.leases,
                lambda ttls: self.send(connection, KeptAlive(request.id, tuple(ttls))),
                lambda failure: self._proposal_failed(connection, request.id, 1, failure),
            )

        self._seal.check()
        if self._leads(connection, request.id):
            self._group.confirm_renewal(partial(self._after_quorum, connection, request.id, renew))

    def _time_to_live(self, connection: Connection, request: TimeToLive) -> None:
        def tell() -> None:
            found = self._leadership.status(request.lease)
            if found is None:
                raise lease_not_found(request.lease)
            if not request.keys:
                found = msgspec.structs.replace(found, keys=())
            rights = self._authenticator.rights(connection)
            if rights is not None:
                for key in found.keys:
                    check_readable(key, None, rights)
            self.send(connection, LeaseAnswer(request.id, found))

        self._confirmed(connection, request.id, tell)

    def _leases(self, connection: Connection, request: AskLeases) -> None:
        self._confirmed(
            connection,
            request.id,
            lambda: self.send(connection, LeaseList(request.id, self._leadership.leases())),
        )

    def _open_watch(self, connection: Connection, request: OpenWatch) -> None:
        def open_it() -> None:
            self._seal.check()
            subscriber = self._watch_streams.number(connection)
            if not subscriber:
                return
            rights = self._authenticator.rights(connection)
            if rights is not None:
                watch = request.request
                self._machine.check_watch(watch.key, watch.end, watch.from_revision, rights)
            clients = GATEWAY_CLIENTS if self._authenticator.is_gateway(connection) else 1
            if self._hub.count(subscriber) >= clients * self._machine.limits.watches_per_connection:
                message = "this connection has too many watches: close one, or connect again"
                self._fail(connection, request.id, RefusalCode.LIMIT_EXCEEDED, message)
                return
            try:
                revision = self._hub.open(subscriber, request.id, request.request)
            except (Compacted, InvalidRequest) as error:
                self._refuse(connection, request.id, refusal_of(error))
                return
            self.send(connection, WatchOpened(request.id, revision))
            self._watch_streams.plan_progress()
            self._watch_streams.deliver_to(connection)

        if request.request.from_revision <= 0:
            # "Now" must not be before a revision that the client has already seen elsewhere.
            self._confirmed(connection, request.id, open_it)
        elif self._leads(connection, request.id):
            open_it()

    def _close_watch(self, connection: Connection, request: CloseWatch) -> None:
        subscriber = self._watch_streams.number(connection)
        if not request.id:  # the client's receipt for a part of an answer
            connection.moved_at = asyncio.get_running_loop().time()
        elif subscriber:
            self._hub.close(subscriber, request.id)

    def members_changed(self) -> None:
        """Send all clients the current members, so that they don't only know removed ones."""
        members = self._member_list(0)
        for connection in self._watch_streams:
            if self._authenticator.knows(connection):
                self.send(connection, members)

    def accounts_changed(self) -> None:
        """End the watches of clients that have lost the right to read the keys."""
        for connection in self._watch_streams:
            self._check_watches(connection)

    def _check_watches(self, connection: Connection) -> None:
        subscriber = self._watch_streams.number(connection)
        for watch, request in self._hub.requests(subscriber):
            try:
                rights = self._authenticator.rights(connection)
                if rights is not None:
                    self._machine.check_watch(request.key, request.end, 0, rights)
            except CommandRefusedError as refused:
                self._hub.close(subscriber, watch)
                self._refuse(connection, watch, refused.refusal)

    def _end_login(self, connection: Connection, reason: str) -> None:
        """Close a connection, which also ends its transactions, streams and snapshots."""
        self._check_watches(connection)
        connection.close(reason)

    def _report_status(self, connection: Connection, request: AskStatus) -> None:
        if request.metrics:
            # Without a login, clients don't get the names of databases and maps.
            self.tell_metrics(
                self._authenticator.knows(connection),
                lambda found: self.send(connection, Metrics(request.id, samples_of(found))),
            )
        else:
            status = self._status(request.id)
            if status.is_replicating and any(e.commits_for(connection) for e in self._services):
                status = msgspec.structs.replace(status, is_committing=True)
            self.send(connection, status)

    def _members(self, connection: Connection, request: AskMembers) -> None:
        self.send(connection, self._member_list(request.id))

    def _member_list(self, request: int) -> Members:
        raft = self._group.raft
        configuration = raft.configuration
        members = tuple(
            MemberStatus(member.id, member.name, member.address, _role(configuration, member.id))
            for member in configuration.members
        )
        return Members(request, self._status(0).cluster_id, raft.leader, members)

    def _transfer(self, connection: Connection, request: TransferLeadership) -> None:
        if self._leads(connection, request.id):
            self._group.transfer(request.target)
            change = change_of_cluster(request, self._group.raft.configuration)
            self._recording(connection, change, partial(self.send, connection))(Done(request.id))

    def _save_snapshot(self, connection: Connection, request: SaveSnapshot) -> None:
        """Stream the state after a quorum has confirmed that this node leads: so it is complete."""
        rights = self._authenticator.rights(connection)

        def begin() -> None:
            if connection in self._backups:
                message = "this connection is already receiving a snapshot: wait for it to finish"
                self._fail(connection, request.id, RefusalCode.INVALID_REQUEST, message)
                return
            group = self._group
            configuration = encode_configuration(group.raft.configuration)
            start = SnapshotStart(
                request.id, group.applied_index, group.applied_term, configuration
            )
            self.send(connection, start)
            chunks = self._machine.capture(with_secret=rights is None or rights.root)
            self._backups.begin(connection, request.id, chunks)

        self._confirmed(connection, request.id, begin)


def _later(step: Callable[[], None]) -> Job:
    step()
    yield from ()


def _timed(answered: Callable[[], None], reply: Reply, response: Any) -> None:
    answered()
    reply(response)


def _both(first: Callable[[], None], second: Callable[[], None]) -> None:
    first()
    second()


def _result_bytes(result: ReadResult) -> int:
    if type(result) is KeyValue:
        return len(result.key) + len(result.value)
    return result_bytes(result) if type(result) is RangeResult else 0


def _role(configuration: Configuration, node: int) -> str:
    return "learner" if node in configuration.learners else "voter"
