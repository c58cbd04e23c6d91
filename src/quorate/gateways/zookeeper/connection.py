"""`Connection`: one client of ZooKeeper's protocol, from its handshake to its end.

Invariants:

1. Replies have the order of the requests. A read runs after the connection's earlier writes and
   before its later ones, even if these share an entry of the log.
2. A write is sent to the leader until this node's copy has applied it. So it outlives a leader.
3. Nothing is sent without a lease (`frontend.py`).
"""

from __future__ import annotations

import asyncio
import re
import struct
from collections import deque
from collections.abc import Sequence
from typing import Final, cast

from quorate.codecs.zookeeper import server as jute
from quorate.codecs.zookeeper.records import Code, RecordError, text
from quorate.codecs.zookeeper.server import ConnectRequest, RequestReader
from quorate.gateways.zookeeper import four_letter_words, writes
from quorate.gateways.zookeeper.frontend import (
    HANDSHAKE_TICK_SECONDS,
    IN_FLIGHT_BYTES_MAX,
    SECOND,
    Frontend,
    logger,
)
from quorate.gateways.zookeeper.lease import Lease
from quorate.gateways.zookeeper.pending import Pending
from quorate.gateways.zookeeper.reads import HANDLERS, Reads, Reply
from quorate.runtime.monitoring import audit
from quorate.tree.acl import Identities, digest_of
from quorate.tree.commands import Answer, Close, Connect, Multi, Operation, Write
from quorate.tree.data_tree import DataTree, Result
from quorate.tree.znodes import DATA_BYTES_MAX, SEQUENCE_MAX, parent_of

CONNECTIONS_MAX: Final = 10_000
PENDING_MAX: Final = 1024
PENDING_READS_MAX: Final = 32
"""Reads between writes run when those are applied, also if the client takes no replies."""
INPUT_BYTES_MAX: Final = 32 * 1024 * 1024
"""Reading pauses only then: some clients take no replies while they can't send."""
OUTPUT_BYTES: Final = 256 * 1024
"""No further request is begun while so much waits for the client."""
OUTPUT_BYTES_MAX: Final = 256 * 1024 * 1024
LOGINS_BYTES_MAX: Final = 16 * 1024
"""They travel with each write."""
SILENT_NS: Final = 10 * SECOND
"""How long a new connection may take for its handshake."""
FIRST_WORD_NS: Final = 2 * SECOND
"""How long a four-letter word waits for a new tree, or for the end of an election."""
RENEWAL_NS: Final = SECOND // 2
TURN_NS: Final = SECOND // 200
"""After so long, a connection lets the node do its other work."""
RETRY_NS: Final = SECOND
"""Without an answer for so long, a link may have lost a message."""
PATIENCE_MAX_NS: Final = 4 * SECOND
TICKS_MIN: Final = 2
TICKS_MAX: Final = 20
_HEAD: Final = struct.Struct(">ii").unpack_from
_PATH: Final = re.compile(rb"/[ -~]{0,200}")
_SIZE: Final = struct.Struct(">i").unpack_from


class Connection(asyncio.Protocol):
    """One connection to a node's `frontend`."""

    def __init__(self, frontend: Frontend) -> None:
        self.identities: Identities = ()
        self.peer = ""
        self.session = self.token = self.received = self.sent = 0
        self.lease = Lease()
        self.pending: deque[Pending] = deque()
        self._frontend = frontend
        self._transport: asyncio.Transport
        self._tree: DataTree
        self._reads: Reads
        self._hello: ConnectRequest | None = None
        self._password = b""
        self._timeout_ms = 0
        self._input = bytearray()
        self._output: list[bytes] = []
        self._output_bytes = self._pending_reads = 0
        self._next_write = self._answered_writes = self._counted_writes = 0
        self._began_at = self._progress_at = self._answered_since = frontend.now()
        self._is_blocked = self._is_paused = self._is_closed = self._is_scheduled = False
        self._takes_requests = True
        self._closes_after_output = self._has_tls = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the handshake."""
        self._transport = cast("asyncio.Transport", transport)
        self._has_tls = transport.get_extra_info("ssl_object") is not None
        host, port, *_ = transport.get_extra_info("peername") or ("", 0)
        self.peer = f"{host}:{port}"
        self.identities = (("ip", host.removeprefix("::ffff:")),)
        self._frontend.add(self)
        if len(self._frontend.connections) > CONNECTIONS_MAX:
            self._drop(f"this node has reached its limit of {CONNECTIONS_MAX} connections")

    def data_received(self, data: bytes) -> None:
        """Begin the requests that are complete."""
        self.lease.is_heard = True
        # Not at the next tick: the connection or this node may end before, and the timeout must
        # count from this request.
        if self.session and self.lease.is_older_than(RENEWAL_NS, self._frontend.now()):
            self._frontend.renew(self)
        if self._takes_requests:
            self._input += data
            self.go_on()

    def eof_received(self) -> bool:
        """Stay open for the answer to a four-letter word. TLS has no such state."""
        return self._has_word() and not self._has_tls

    def pause_writing(self) -> None:
        """Begin no more requests until the client takes its replies."""
        self._is_blocked = True

    def resume_writing(self) -> None:
        """Go on. A client that takes its replies is alive."""
        self._is_blocked = False
        self.lease.is_heard = True
        asyncio.get_running_loop().call_soon(self.go_on)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  the client reconnects
        """Forget the connection. Its session lives on until its timeout."""
        if not self._is_closed and self._takes_requests and self._is_within_a_frame():
            self._drop("it has ended in the middle of a request")
        self._end()

    def abort(self) -> None:
        """Close at once."""
        if not self._is_closed:
            self._end()
            self._transport.abort()

    def fail(self, error: Exception) -> None:
        """Close at once, because a request has raised an error."""
        if isinstance(error, RecordError):
            self._drop(f"a request is malformed: {error}")
        else:
            logger.error("a request of ZooKeeper client %s failed", self.peer, exc_info=error)
            self.abort()

    def go_on(self) -> None:
        """Begin requests as far as the limits allow, and send what there is."""
        try:
            if self._hello is None and self._input:
                self._shake_hands()
            has_work = bool(self.session and (self._input or self._pending_reads))
            is_limited = has_work and not self._is_scheduled and self._begin_requests()
            if self._flush() and is_limited and not self._is_blocked:
                self._is_scheduled = True
                asyncio.get_running_loop().call_soon(self._take_turn)
        except Exception as error:  # noqa: BLE001  the caller may be the node's copy of the tree
            self.fail(error)
        if not self._is_closed and self._is_paused != (len(self._input) > INPUT_BYTES_MAX):
            self._is_paused = not self._is_paused
            (self._transport.pause_reading if self._is_paused else self._transport.resume_reading)()

    def send(self, frame: bytes) -> None:
        """Queue a frame."""
        if not self._is_closed:
            self._output.append(frame)
            self._output_bytes += len(frame)
            self._frontend.unflushed[self] = None

    def connected(self, session: int | None) -> None:
        """Answer the handshake, which this node's copy has applied just now."""
        hello, replica = self._hello, self._frontend.service.replica
        if self.session or hello is None or replica is None:
            return
        self._tree = replica.machine.tree
        if session is None:
            self._connect()
        elif not session:
            self._finish(jute.connect_response(hello, 0, 0, bytes(jute.PASSWORD_BYTES)))
        elif hello.last_zxid > self._tree.zxid:
            self._drop(f"it has seen the zxid {hello.last_zxid:#x} of another cluster: restart it")
        else:
            frontend, self.session = self._frontend, session
            self._reads = Reads(self._tree, frontend.watches, self, session, frontend.warn)
            # The leader begins the timeout when it applies the handshake, so that is a renewal.
            self.lease = Lease(self._timeout_ms)
            self.lease.confirmed(self._progress_at)
            self.lease.is_heard = True
            self.send(jute.connect_response(hello, session, self._timeout_ms, self._password))

    def answered(self, result: Result | list[Result]) -> None:
        """Answer the first write, and the reads that have waited for it. Raises RecordError."""
        request = self.pending.popleft()
        self._frontend.in_flight_bytes -= len(request.frame)
        self._answered_writes += 1
        self._answered_since = request.received_at
        self._reply(request.xid, self._reply_to(request, result))
        if request.opcode == jute.CLOSE_SESSION:
            self._finish(*self._output)
            return
        # The last reads can wait for `go_on`. Those before a write can't: it may be applied next.
        while len(self.pending) > self._pending_reads and self.pending[0].operation is None:
            self._read_next()

    def renewed(self, asked_at: int) -> None:
        """Send what has waited for the lease."""
        self.lease.confirmed(asked_at)
        if self._output:
            self.go_on()

    def retry(self, now: int) -> None:
        """Send the leader again what it has not answered."""
        if not self.session:
            if self._hello is not None:
                self._connect()
            return
        self._progress_at = now
        self._forward([each for each in self.pending if each.operation], self._answered_writes)
        if self.lease.is_due:
            self._frontend.renew(self)

    def tick(self, now: int) -> bool:
        """Renew, retry, or give up. Return True if the leader is slow to answer."""
        # A third of the timeout leaves the client time to resume its session at another node.
        patience = min(max(self._timeout_ms * 1_000_000 // 3, SECOND), PATIENCE_MAX_NS)
        waits_since = self.lease.unconfirmed_since if self.session else self._began_at
        if self._hello is None:
            self.go_on()
            if now - self._began_at > SILENT_NS:
                self.abort()
            return False
        if waits_since and now - waits_since > patience:
            self._drop("the leader of the tree does not answer this node")
        elif not self.token or (
            (self.pending or not self.session) and now - self._progress_at > RETRY_NS
        ):
            self.retry(now)
        elif self.session:
            # Requests that wait for this node show a live client, whose pings may be behind them.
            self.lease.is_heard |= self._is_paused and not self._is_blocked
            if self.lease.is_due:
                self._frontend.renew(self)
        return bool(waits_since or self.pending)

    def _take_turn(self) -> None:
        self._is_scheduled = False
        self.go_on()

    def _connect(self) -> None:
        """Send the handshake through the log. Each try has its own token."""
        frontend, hello = self._frontend, self._hello
        assert hello is not None
        frontend.by_token.pop(self.token, None)
        self.token = 0
        if obstacle := frontend.obstacle():
            self._drop(obstacle)
        elif not frontend.node.has_replayed or (replica := frontend.serving) is None:
            frontend.tick_soon(HANDSHAKE_TICK_SECONDS)
        else:
            self.token = frontend.service.host.ports.randomness.bits(62) + 1
            frontend.by_token[self.token] = self
            self._progress_at, seen = frontend.now(), replica.machine.tree.zxid
            command = Connect(self.token, hello.session, self._password, self._timeout_ms, seen)
            frontend.forward(command, len(self._password))

    def _has_word(self) -> bool:
        return self._hello is None and bytes(self._input[:4]) in four_letter_words.WORDS

    def _shake_hands(self) -> None:
        data, frontend = self._input, self._frontend
        if self._has_word():
            answer = four_letter_words.answer(data[:4].decode(), frontend)
            is_patient = frontend.now() - self._began_at < FIRST_WORD_NS
            if is_patient and frontend.is_preparing and answer in four_letter_words.NEGATIVE:
                frontend.tick_soon(HANDSHAKE_TICK_SECONDS)
            else:
                self._finish(answer.encode())
            return
        end = self._end_of_frame(0)
        if not end:
            return
        hello = self._hello = jute.connect_request(bytes(data[4:end]))
        del data[:end]
        tick, size = frontend.node.config.zookeeper_tick_ms, jute.PASSWORD_BYTES
        self._timeout_ms = min(max(hello.timeout_ms, TICKS_MIN * tick), TICKS_MAX * tick)
        fresh = frontend.service.host.ports.randomness.bits(8 * size).to_bytes(size, "big")
        self._password = hello.password[: size + 1] if hello.session else fresh
        self._began_at = frontend.now()
        self._connect()

    def _end_of_frame(self, at: int) -> int:
        """Return where the frame at a place of the input ends, or 0 if it is not complete."""
        if len(self._input) < at + 4:
            return 0
        size: int = _SIZE(self._input, at)[0]
        if not 8 <= size <= DATA_BYTES_MAX:
            path = _PATH.match(self._input, at + 16)
            where = f" for {path[0].decode()!r}" if path and self.session else ""
            raise RecordError(f"it has {size} bytes{where}, and the limit is {DATA_BYTES_MAX}")
        return at + 4 + size if at + 4 + size <= len(self._input) else 0

    def _is_within_a_frame(self) -> bool:
        data = self._input
        return (
            bool(data)
            and not self._has_word()
            and (len(data) < 4 or _SIZE(data)[0] > len(data) - 4)
        )

    def _begin_requests(self) -> bool:
        """Answer or forward requests. Return True if the output or the turn has stopped that."""
        frontend, data, pending = self._frontend, self._input, self.pending
        now, at, begun = frontend.now(), 0, []
        if not pending:
            self._progress_at = now
        is_limited = False
        while not self._is_blocked:
            if is_limited := self._output_bytes >= OUTPUT_BYTES or frontend.now() - now > TURN_NS:
                break
            if pending and pending[0].operation is None:
                self._read_next()
                continue
            has_room = len(pending) < PENDING_MAX and self._pending_reads < PENDING_READS_MAX
            if not (self._takes_requests and has_room and (end := self._end_of_frame(at))):
                break
            if frontend.in_flight_bytes >= IN_FLIGHT_BYTES_MAX:
                frontend.throttled[self] = None
                break
            frontend.traffic.received += 1
            self.received += 1
            if write := self._begin(bytes(data[at + 4 : end]), now):
                begun.append(write)
            at = end
        del data[:at]
        if begun:
            self._forward(begun, self._next_write)
            self._next_write += len(begun)
        return is_limited

    def _begin(self, frame: bytes, now: int) -> Pending | None:
        """Answer a request, or queue it. Return it if it is a write."""
        xid, opcode = _HEAD(frame)
        identities = self.identities
        operation: Operation
        steps: Sequence[int] = ()
        if opcode in writes.STEPS:
            operation = writes.read_step(opcode, RequestReader(frame, 8), identities)
            if self._frontend.service.refuses_growth:
                operation = writes.without_growth(operation)
        elif opcode == jute.MULTI:
            operation, steps = writes.read_multi(RequestReader(frame, 8), identities)
            if isinstance(operation, Multi) and self._frontend.service.refuses_growth:
                operation = Multi(list(map(writes.without_growth, operation.steps)))
        elif opcode == jute.SYNC:
            RequestReader(frame, 8).text()
            operation = Answer(Code.OK)
        elif opcode == jute.CLOSE_SESSION:
            operation, self._takes_requests = Close(), False
        else:
            if opcode not in HANDLERS and not (opcode == jute.AUTH and self._log_in(frame)):
                # It is refused in its turn, and then the connection ends.
                opcode = jute.SASL if opcode == jute.AUTH else opcode
                self._takes_requests = False
            if self.pending:
                self._pending_reads += 1
                self.pending.append(Pending(xid, opcode, frame, identities))
            else:
                self._read(xid, opcode, frame, identities)
            return None
        write = Pending(xid, opcode, frame, identities, operation, steps, now)
        self.pending.append(write)
        self._frontend.in_flight_bytes += len(frame)
        return write

    def _log_in(self, frame: bytes) -> bool:
        reader = RequestReader(frame, 12)
        scheme, secret = reader.text(), reader.buffer()
        if scheme != "digest" or secret is None:
            return scheme == "ip"
        identities = tuple(dict.fromkeys((*self.identities, (scheme, digest_of(secret)))))
        if sum(len(name) for _, name in identities) > LOGINS_BYTES_MAX:
            return False
        self.identities = identities
        return True

    def _read_next(self) -> None:
        request = self.pending.popleft()
        self._pending_reads -= 1
        self._read(request.xid, request.opcode, request.frame, request.identities)

    def _read(self, xid: int, opcode: int, frame: bytes, identities: Identities) -> None:
        handler = HANDLERS.get(opcode)
        if handler is not None:
            self._reply(xid, handler(self._reads, RequestReader(frame, 8), identities))
        elif opcode == jute.AUTH:
            self._reply(xid, b"")
        else:
            is_login = opcode == jute.SASL
            what = "a login other than by digest" if is_login else f"the opcode {opcode}"
            self._frontend.warn(f"a ZooKeeper client sent {what}, which is not supported")
            self._reply(xid, Code.AUTHENTICATION_FAILED if is_login else Code.UNIMPLEMENTED)
            self._closes_after_output = True

    def _reply_to(self, request: Pending, result: Result | list[Result]) -> Reply:
        if isinstance(result, tuple):
            path, znode = result
            if request.opcode in writes.CREATES:
                self._check_sequence(parent_of(path))
            return writes.body_of(request.opcode, path, znode)
        if isinstance(result, list):
            return writes.multi_body(request.steps, result)
        if request.opcode == jute.SYNC:
            return text(RequestReader(request.frame, 8).text())
        return result or b""

    def _check_sequence(self, path: str) -> None:
        if self._tree.znodes[path].sequence > SEQUENCE_MAX // 2:
            self._frontend.warn(
                f"{path!r} has used half of its sequence numbers, and refuses sequential children "
                "after the last one: delete it, and create it again"
            )

    def _reply(self, xid: int, reply: Reply) -> None:
        if isinstance(reply, int):
            if reply == Code.NO_AUTH:
                # Without the part after the colon, which is the hash of a password.
                users = [name.partition(":")[0] for by, name in self.identities if by == "digest"]
                origin = audit.Origin("zookeeper", self.peer, ",".join(users))
                origin.record("denied", reason="the ACL of the znode does not allow it")
            self.send(jute.reply(xid, self._tree.zxid, reply, b""))
        else:
            self.send(jute.reply(xid, self._tree.zxid, 0, reply))

    def _forward(self, requests: Sequence[Pending], first: int) -> None:
        """Send writes with consecutive numbers. Those with the same logins share a command."""
        start = size = 0
        for end, request in enumerate(requests, 1):
            size += len(request.frame)
            is_last = end == len(requests) or requests[end].identities is not request.identities
            if is_last or size > OUTPUT_BYTES:
                operations = [each.operation for each in requests[start:end] if each.operation]
                write = Write(
                    self.session, self.token, first + start, request.identities, operations
                )
                self._frontend.forward(write, size)
                start, size = end, 0

    def _flush(self) -> bool:
        """Send the output if the lease allows it. Return False if it does not."""
        frontend, output = self._frontend, self._output
        frontend.unflushed.pop(self, None)
        if not output or self._is_closed:
            return True
        now = frontend.now()
        if answered := self._answered_writes - self._counted_writes:
            self._counted_writes, self._progress_at = self._answered_writes, now
            frontend.traffic.add(answered, now - self._answered_since)
        if self._output_bytes + self._transport.get_write_buffer_size() > OUTPUT_BYTES_MAX:
            self._drop(f"it has not read {OUTPUT_BYTES_MAX} bytes of replies and events")
            return False
        if now >= self.lease.until:
            if self.lease.may_renew(now):
                frontend.renew(self)
            return False
        frontend.traffic.sent += len(output)
        self.sent += len(output)
        self._output, self._output_bytes = [], 0
        if self._closes_after_output:
            self._finish(*output)
        else:
            self._write(output)
        return True

    def _write(self, frames: Sequence[bytes]) -> None:
        if self._has_tls:
            # kazoo reads one frame and then calls select(), which can't see the rest of a TLS
            # record. The TLS layers of asyncio and uvloop encrypt each item by itself.
            self._transport.writelines(frames)
        else:
            self._transport.write(b"".join(frames))

    def _finish(self, *last: bytes) -> None:
        self._end()
        self._write(last)
        self._transport.close()

    def _drop(self, reason: str) -> None:
        host = self.identities[0][1]
        self._frontend.warn(f"closed a connection of ZooKeeper client {host}: {reason}")
        self.abort()

    def _end(self) -> None:
        if not self._is_closed:
            self._is_closed, self._takes_requests = True, False
            self._frontend.in_flight_bytes -= sum(len(e.frame) for e in self.pending if e.operation)
            self.pending.clear()
            self._pending_reads = 0
            self._input = bytearray()
            self._output = []
            self._frontend.remove(self)
