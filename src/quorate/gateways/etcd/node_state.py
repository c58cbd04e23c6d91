"""Gives the gateway its own node's state: directly, or over a socket from another process.

A gateway worker runs in its own process, connected to the node by a socket pair. The node first
sends an `WorkerHandshake`, then answers questions. If either process ends, the socket closes, and
the other one stops its part.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from typing import Any, Final, Protocol, TypeAlias

import msgspec
from google_crc32c import extend
from msgspec.msgpack import Encoder

from quorate.errors import Compacted, FutureRevision, Unavailable
from quorate.kv.commands import Alarm, AlarmKind, Refusal, RefusalCode
from quorate.kv.refusals import error_of
from quorate.kv.requests import Status
from quorate.node.config import NodeConfig
from quorate.node.monitoring.counters import NodeCounters
from quorate.node.node import Node
from quorate.platforms.memory import resident_bytes
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.host.raft_group import ReadAnswer
from quorate.runtime.transport.connection import HEADER, HEADER_SIZE, encode_frame
from quorate.store.ownership import refusal_in
from quorate.store.types import KeyValue, Range, RangeResult

KEYS_PER_TURN: Final = 2000
"""After this many keys, hashing lets other tasks run."""
_encode = Encoder().encode


class KeysHash(msgspec.Struct, frozen=True):
    """A checksum of all keys at a revision. Members with equal data have equal ones."""

    hash: int
    revision: int
    compact_revision: int


class MemberState(msgspec.Struct, frozen=True):
    """The state of a member."""

    status: Status
    is_learner: bool
    """Whether the member has no vote."""
    quota_bytes: int
    """The largest size of its store."""
    has_accounts: bool
    """Whether logins are required."""
    alarms: tuple[Alarm, ...]
    resident_bytes: int
    """The memory that its process uses; 0 if unknown."""
    figures: NodeCounters


def alarms_of(state: MemberState) -> list[AlarmKind]:
    """Return the raised alarms, also for a store that is full: etcd raises that one by itself."""
    kinds = [alarm.kind for alarm in state.alarms]
    if state.status.store_bytes >= state.quota_bytes and AlarmKind.NO_SPACE not in kinds:
        kinds.append(AlarmKind.NO_SPACE)
    return kinds


class OwnMember(Protocol):
    """The member to which a gateway belongs, in this process or another one."""

    def term(self) -> int:
        """Return its Raft term."""

    def has_accounts(self) -> bool:
        """Return whether logins are required."""

    def has_leader(self) -> bool:
        """Return whether it knows a leader."""

    async def state(self) -> MemberState:
        """Return its state."""

    async def hash_keys(self, revision: int) -> KeysHash:
        """Return a checksum of its keys at a revision (0: the newest).

        Raises `Compacted` and `FutureRevision`.
        """


class LocalNode:
    """A node in this process."""

    def __init__(self, node: Node) -> None:
        self._node = node

    async def state(self) -> MemberState:
        """Return the node's state."""
        node, machine = self._node, self._node.machine
        return MemberState(
            node.status(0),
            node.is_learner,
            machine.limits.quota_bytes,
            machine.accounts.enabled,
            machine.alarms,
            resident_bytes(),
            node.counters(),
        )

    def has_accounts(self) -> bool:
        """Return whether logins are required."""
        return self._node.machine.accounts.enabled

    def has_leader(self) -> bool:
        """Return whether the node knows a leader."""
        return bool(self._node.status(0).leader)

    def term(self) -> int:
        """Return the node's Raft term."""
        return self._node.term

    def read(self, query: Range, answer: Callable[[RangeResult | Refusal | None], None]) -> None:
        """Call `answer` with a page of a range; None: it has to be read as a client would."""
        node = self._node

        def confirmed(outcome: ReadAnswer) -> None:
            machine = node.machine
            is_open = not (
                machine.accounts.enabled or refusal_in(machine.history.live, writes=False)
            )
            if outcome is ReadAnswer.READY and is_open:
                (result,) = machine.read((query,))
                assert not isinstance(result, KeyValue), "the result of a get"
                answer(result)
            else:
                answer(None)

        node.confirm(confirmed)

    async def hash_keys(self, revision: int) -> KeysHash:
        """Return the CRC32C of all keys with their values and versions, at a revision (0: newest).

        Raises `Compacted` and `FutureRevision`.
        """
        history = self._node.machine.history
        wanted = revision or history.revision
        if wanted > history.revision:
            raise FutureRevision(f"revision {wanted} does not exist yet")
        if wanted < history.compact_revision:
            raise Compacted(f"revision {wanted} was compacted away", history.compact_revision)
        compacted = history.compact_revision
        pin = history.pin()
        checksum = 0
        start = b""
        while True:
            versions = history.versions_at(start, b"", wanted)
            taken = [version for _, version in zip(range(KEYS_PER_TURN), versions, strict=False)]
            for version in taken:
                checksum = extend(checksum, _encode(version))
            if len(taken) < KEYS_PER_TURN:
                break
            start = taken[-1].key + b"\0"
            await asyncio.sleep(0)
        del pin
        return KeysHash(checksum, wanted, compacted)


POLL_SECONDS: Final = 1.0
"""How often a gateway in another process updates what it knows of its node."""


class WorkerHandshake(msgspec.Struct, array_like=True, frozen=True):
    """The first message from the node to a gateway in another process."""

    config: NodeConfig
    state: MemberState


class AskState(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Asks for the node's state."""

    id: int


class AskHash(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Asks for the checksum of the node's keys at a revision."""

    id: int
    revision: int


class Answer(msgspec.Struct, array_like=True, frozen=True):
    """The answer to a question: a state, a hash or a refusal."""

    id: int
    state: MemberState | None = None
    hash: KeysHash | None = None
    refusal: Refusal | None = None


Question: TypeAlias = AskState | AskHash
_encode_asking: Final = msgspec.msgpack.Encoder().encode
_read_introduction: Final = msgspec.msgpack.Decoder(WorkerHandshake).decode
_read_question: Final = msgspec.msgpack.Decoder(AskState | AskHash).decode
_read_answer: Final = msgspec.msgpack.Decoder(Answer).decode


async def answer_questions(
    node: LocalNode,
    config: NodeConfig,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    scope: TaskScope,
) -> None:
    """Send the node's introduction to a gateway, and answer its questions until it ends."""
    _send(writer, WorkerHandshake(config, await node.state()))

    async def answer(question: Question) -> None:
        if isinstance(question, AskState):
            _send(writer, Answer(question.id, state=await node.state()))
            return
        try:
            found = Answer(question.id, hash=await node.hash_keys(question.revision))
        except Compacted as error:
            refusal = Refusal(RefusalCode.COMPACTED, str(error), error.compact_revision)
            found = Answer(question.id, refusal=refusal)
        except FutureRevision as error:
            found = Answer(question.id, refusal=Refusal(RefusalCode.FUTURE_REVISION, str(error)))
        _send(writer, found)

    while (payload := await _receive(reader)) is not None:
        scope.spawn(answer(_read_question(payload)), "answer to a gateway")


class RemoteNode:
    """The gateway's node, if it runs in another process. `ended` is set when it has ended."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._numbers = itertools.count(1)
        self._asked: dict[int, asyncio.Future[Answer]] = {}
        self._term = 0
        self._has_accounts = False
        self._has_leader = True
        self.ended = asyncio.Event()

    async def meet(self) -> WorkerHandshake | None:
        """Return the node's introduction; None if the node has ended."""
        payload = await _receive(self._reader)
        if payload is None:
            return None
        introduction = _read_introduction(payload)
        self._note(introduction.state)
        return introduction

    async def listen(self) -> None:
        """Receive answers until the node ends."""
        while (payload := await _receive(self._reader)) is not None:
            answer = _read_answer(payload)
            waiting = self._asked.pop(answer.id, None)
            if waiting is not None and not waiting.done():
                waiting.set_result(answer)
        for waiting in self._asked.values():
            if not waiting.done():
                waiting.set_exception(Unavailable("the node of this gateway has ended"))
        self.ended.set()

    async def look(self) -> None:
        """Update the term and the accounts regularly."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            await self.state()

    def term(self) -> int:
        """Return the node's Raft term, at most `POLL_SECONDS` old."""
        return self._term

    def has_accounts(self) -> bool:
        """Return whether logins are required, at most `POLL_SECONDS` old."""
        return self._has_accounts

    def has_leader(self) -> bool:
        """Return whether the node knows a leader, at most `POLL_SECONDS` old."""
        return self._has_leader

    async def state(self) -> MemberState:
        """Return the node's state."""
        state = (await self._ask(AskState(next(self._numbers)))).state
        assert state is not None
        self._note(state)
        return state

    async def hash_keys(self, revision: int) -> KeysHash:
        """Return the checksum of the node's keys. Raises `Compacted` and `FutureRevision`."""
        answer = await self._ask(AskHash(next(self._numbers), revision))
        if answer.refusal is not None:
            raise error_of(answer.refusal)
        assert answer.hash is not None
        return answer.hash

    def _note(self, state: MemberState) -> None:
        self._term = state.status.term
        self._has_accounts = state.has_accounts
        self._has_leader = bool(state.status.leader)

    async def _ask(self, question: Question) -> Answer:
        future: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._asked[question.id] = future
        _send(self._writer, question)
        return await future


def _send(writer: asyncio.StreamWriter, message: Any) -> None:
    writer.write(encode_frame(_encode_asking(message)))


async def _receive(reader: asyncio.StreamReader) -> bytes | None:
    """Return the next message, or None at the end."""
    try:
        size: int = HEADER.unpack(await reader.readexactly(HEADER_SIZE))[0]
        return await reader.readexactly(size)
    except asyncio.IncompleteReadError, ConnectionError:
        return None
