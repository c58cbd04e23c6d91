"""ZooKeeper's requests as the gateway reads and answers them, and replies as our client does."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from tests.fuzz.target import SEPARATOR, Target, accepted

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper import server as jute
from quorate.codecs.zookeeper.records import ANYONE, CREATOR, Acl, CreateMode, Reader, RecordError
from quorate.gateways.zookeeper import writes
from quorate.gateways.zookeeper.reads import HANDLERS, Reads
from quorate.gateways.zookeeper.watches import Watches
from quorate.tree import commands
from quorate.tree.acl import digest_of
from quorate.tree.data_tree import DataTree, new_znodes

TARGET: Final = Target("quorate.codecs.zookeeper", "quorate.gateways.zookeeper", "quorate.tree")
SESSION: Final = 5


class _Client:
    """One connection to a new tree, without the log between them."""

    identities = (("ip", "10.0.0.1"), ("digest", digest_of(b"user:secret")))

    def __init__(self) -> None:
        self.tree, self.watches = DataTree(new_znodes(), 0), Watches()
        self._reads = Reads(self.tree, self.watches, self, SESSION, lambda _: None)

    def send(self, frame: bytes) -> None:
        assert Reader(frame).integer() == len(frame) - 4

    def ask(self, opcode: int, reader: jute.RequestReader) -> None:
        tree, identities = self.tree, self.identities
        tree.zxid += 1
        if opcode in HANDLERS:
            HANDLERS[opcode](self._reads, reader, identities)
        elif opcode in writes.STEPS:
            step = _logged(writes.read_step(opcode, reader, identities))
            if isinstance(result := tree.step(step, SESSION, identities), tuple):
                writes.body_of(opcode, *result)
        elif opcode == jute.MULTI:
            multi, opcodes = writes.read_multi(reader, identities)
            if isinstance(_logged(multi), commands.Multi):
                body = writes.multi_body(opcodes, tree.multi(multi.steps, SESSION, identities))
                with accepted(RecordError):
                    records.multi_failure(Reader(body), len(opcodes))
        self.watches.fire(tree.events, tree.zxid)
        tree.events.clear()


def _logged(operation: commands.Operation) -> commands.Operation:
    """Every node must be able to decode what the gateway has accepted."""
    write = commands.Write(SESSION, 1, 0, (), [operation])
    entry = commands.decode_entry(commands.encode_entry(0, [commands.encode_batch([write])]))
    assert entry.batches == [[write]]
    return operation


def _requests() -> Iterator[bytes]:
    create = records.create("/a", b"data", CreateMode.PERSISTENT, ANYONE)
    child = records.create("/a/b", b"", CreateMode.EPHEMERAL_SEQUENTIAL, CREATOR)
    guarded = records.create("/a/c", b"", CreateMode.CONTAINER, Acl(31, "ip", "10.0.0.0/8"))
    read, versioned, paths = records.read("/a"), records.versioned("/a"), jute.texts(["/a", "/b"])
    steps = [
        (jute.CREATE2, child),
        (jute.CREATE_CONTAINER, guarded),
        (jute.CREATE_TTL, child[:-4] + records.integer(6) + records.long(1000)),
        (jute.SET_DATA, records.set_data("/a", b"new")),
        (jute.CHECK, versioned),
        (jute.DELETE, versioned),
    ]
    others = [
        (jute.MULTI, records.multi(steps[:-1])),
        (jute.MULTI, records.multi(steps)),
        (jute.MULTI_READ, records.multi([(jute.GET_DATA, read), (jute.GET_CHILDREN, read)])),
        (jute.SET_ACL, records.text("/a") + jute.acl([(1, "ip", "::1")]) + records.integer(-1)),
        (jute.SET_WATCHES2, records.long(0) + 5 * paths),
        (jute.REMOVE_WATCHES, records.remove_watches("/")),
        *((opcode, read) for opcode in (jute.EXISTS, jute.GET_ACL, jute.GET_CHILDREN2)),
        *((opcode, read) for opcode in (jute.GET_EPHEMERALS, jute.GET_ALL_CHILDREN_NUMBER)),
    ]
    for last in (*steps, *others):
        asked = (jute.ADD_WATCH, records.add_watch("/")), (jute.CREATE, create), last
        yield SEPARATOR.join(bytes([opcode]) + body for opcode, body in asked)


@TARGET.parser(_requests, RecordError)
def requests(data: bytes) -> None:
    """Each part is an opcode and its request."""
    client = _Client()
    for part in filter(None, data.split(SEPARATOR)):
        client.ask(part[0], jute.RequestReader(part, 1))
    rebuilt = DataTree(client.tree.znodes, 0)
    assert (client.tree.children, client.tree.size_bytes) == (rebuilt.children, rebuilt.size_bytes)
    client.watches.forget(client)
    assert client.watches.counts() == (0, 0)


@TARGET.parser(lambda: [records.connect(1, 4000, SESSION, bytes(16))], RecordError)
def handshake(data: bytes) -> None:
    hello = jute.connect_request(data)
    with accepted(RecordError):
        assert jute.connect_request(records.connect(*hello[:4]))[:4] == hello[:4]
        answer = jute.connect_response(hello, hello.session, 4000, hello.password)
        assert records.session(Reader(answer[4:])) == (hello.session, 4000, hello.password)


def _replies() -> Iterator[bytes]:
    stat = jute.stat(*range(11))
    multi = jute.part(jute.CREATE2, records.text("/a") + stat) + jute.part(jute.SET_DATA, stat)
    yield jute.event(1, "/a", 1)[4:]
    for body in (jute.texts(["a", "b"]), jute.nullable(b"a"), multi + jute.failed_parts([0, -101])):
        yield jute.reply(1, 1, 0, body + stat)[4:]


@TARGET.parser(_replies, RecordError)
def reply(data: bytes) -> None:
    def multi(reader: Reader) -> None:
        records.multi_failure(reader, 10)

    bodies = records.session, records.notification, Reader.texts, Reader.nullable_buffer, multi
    for read in bodies:
        reader = Reader(data)
        records.header(reader)
        with suppress(RecordError):
            read(reader)
            records.stat(reader)
