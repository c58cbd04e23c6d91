"""Runs the map services of a few nodes through random failures, without a whole cluster.

The nodes are `MapService`s on a real log and a virtual disk. Messages get lost, doubled and
delayed, links are cut, nodes lose power alone or all at once, and keys move, all in seconds of
virtual time and a fraction of real time. A whole simulated cluster rarely meets such cases.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final, cast

from tests.dht.server.linked import linked
from tests.simulation.workloads.maps import MapCall, MergeCall, MergeKind, check_maps, check_merging

from quorate.dht.functions import Functions
from quorate.dht.keys import FIELD, MERGING, PLAIN, SERIAL, encoded_key_of, map_prefix
from quorate.dht.messages import Message
from quorate.dht.requests import (
    ChangeKey,
    GetKeys,
    KeyChanged,
    KeysFound,
    KeysPut,
    MapRequest,
    MapResponse,
    MapsRepaired,
    MergeKey,
    PutKeys,
    ReadSerialKey,
    RepairMaps,
)
from quorate.dht.server.conflicts import decode_register, is_serial
from quorate.dht.server.digests import rows
from quorate.dht.server.service import MapService, MapTuning
from quorate.kv.commands import RefusalCode
from quorate.kv.requests import Failed
from quorate.protocol.crdt import (
    AddElements,
    Increment,
    RemoveElements,
    Update,
    encode_operation,
    value_of,
)
from quorate.protocol.crdt import Operation as Change
from quorate.protocol.leaderless import MapConsistency, decode_record
from quorate.protocol.leaderless.messages import hybrid_time
from quorate.protocol.paxos import Operation as Named
from quorate.protocol.placement import (
    PlacedNode,
    View,
    begin_move,
    end_move,
    first_view,
    note_ready,
)
from quorate.runtime.disk.storage import LoggedStorage
from quorate.runtime.host import Journal
from quorate.runtime.interpreter.named_functions import load_function
from quorate.runtime.wal import Wal
from quorate.simulation.checkers.linearizability import check_linearizability
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.history import Operation, OperationKind, Outcome
from quorate.simulation.network import VirtualNetwork
from quorate.simulation.process import Process
from quorate.simulation.scheduler import MICROSECOND, MILLISECOND, SECOND, Scheduler
from quorate.simulation.table import VirtualTable

NODES: Final = (1, 2, 3, 4)
PARTITIONS: Final = 2
KEYS: Final = 3
GROUP: Final = 2
CALLS: Final = 500
BUSY_NS: Final = 4 * SECOND
QUIET_NS: Final = 12 * SECOND
TUNING: Final = MapTuning(
    partitions=PARTITIONS, round_seconds=0.5, grace_ms=300, recent_bytes=1_500
)
LEVELS: Final = (
    *[MapConsistency.QUORUM] * 6,
    MapConsistency.ONE,
    MapConsistency.ALL,
    MapConsistency.SLOPPY,
)


class Node:
    """One machine: its disk, and its process while it runs."""

    def __init__(self, schedule: Schedule, number: int) -> None:
        self.number = number
        self._schedule = schedule
        self._lives = 0
        self.files = VirtualFiles()
        self.process: Process | None = None
        self.maps: MapService | None = None

    @property
    def alive(self) -> bool:
        """Whether it can be asked."""
        return self.process is not None and self.process.alive and self.maps is not None

    def start(self) -> None:
        """Come up with what is on the disk."""
        if self.process is not None and self.process.alive:
            return
        self._lives += 1
        name = f"n{self.number}"
        self.process = Process(self._schedule.network, name, self._lives, self.files)
        self.process.disk_speed.slow = self._schedule.slow
        self.process.clock.wall_offset_ns = self._schedule.draw_offset()
        self.process.start(self._live(self.process))

    def cut_power(self) -> None:
        """Lose what is not on the disk."""
        if self.process is not None and self.process.alive:
            self.maps = None
            self.files = self.process.cut_power()

    def enter(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Have the process do something, if it lives."""
        if self.alive:
            assert self.process is not None
            self.process.loop.enter(callback, *arguments)

    async def _live(self, process: Process) -> None:
        files, schedule = self.files, self._schedule
        wal, groups = Wal.open(files, "/wal", segment_bytes=32 * 1024)
        journal = Journal(
            wal,
            process.ports.background("log"),
            process.ports.clock,
            on_fatal=_raise,
            on_disk_full=lambda: None,
        )
        storage = LoggedStorage(
            GROUP,
            groups.get(GROUP),
            journal,
            lambda: VirtualTable(files, "/maps"),
            process.ports.background("table"),
            on_fatal=_raise,
            recent_bytes=TUNING.recent_bytes,
        )
        storage.open()
        self.maps = MapService(
            self.number,
            storage,
            process.ports,
            post=lambda node, message: schedule.post(self.number, node, message),
            peers=linked(lambda node: schedule.reaches(self.number, node)),
            is_member=lambda _: True,
            on_ready=lambda epoch: schedule.ready(self.number, epoch),
            on_fatal=_raise,
            tuning=TUNING,
            functions=Functions(load_function, process.ports.background),
            drop_log=cast("Any", None),  # no map is dropped
        )
        self.maps.place(schedule.view)


class Schedule:
    """One run of a seed. `run` raises AssertionError, which names the checker first."""

    def __init__(self, seed: int) -> None:
        self.scheduler = Scheduler(seed)
        self.network = VirtualNetwork(self.scheduler)
        self._chance: Random = self.scheduler.stream("schedule")
        self._staying: Random = self.scheduler.stream("staying")
        self.slow: float = self._chance.choice((1.0, 1.0, 20.0))
        self._loss = self._chance.choice((0.0, 0.02, 0.2))
        self._skew: int = self._chance.choice((0, 20 * MILLISECOND, 500 * MILLISECOND))
        self._late: int = self._chance.choice((5 * MILLISECOND, 200 * MILLISECOND))
        """How late a node hears of a view, on average."""
        self._cut: dict[tuple[int, int], None] = {}
        self.view: View = first_view(map(PlacedNode, NODES[:3]), partitions=PARTITIONS)
        self.nodes = {number: Node(self, number) for number in NODES}
        self.calls: list[MapCall] = []
        self.changes: list[Operation] = []
        self.merges: list[MergeCall] = []
        self._values = 0
        self._agreed = False

    def run(self) -> None:
        """Run, let all come together, and judge."""
        logging.disable(logging.CRITICAL)
        chance, scheduler = self._chance, self.scheduler
        for node in self.nodes.values():
            node.start()
        for _ in range(CALLS):
            scheduler.at(chance.randrange(BUSY_NS), self._call)
        for _ in range(chance.randrange(12)):
            scheduler.at(chance.randrange(BUSY_NS), self._crash)
        for _ in range(chance.randrange(6)):
            scheduler.at(chance.randrange(BUSY_NS), self._part)
        for _ in range(chance.randrange(12)):
            scheduler.at(chance.randrange(BUSY_NS), self._move)
        scheduler.run(BUSY_NS)
        self._calm()
        scheduler.at(BUSY_NS + SECOND // 2, self._read_merged)
        scheduler.at(BUSY_NS + SECOND, self._compare)
        scheduler.run(BUSY_NS + QUIET_NS, lambda: self._agreed)
        self._judge()

    def draw_offset(self) -> int:
        """Return how far a node's clock is from true time, which may change while it is down."""
        return self._chance.randrange(-self._skew, self._skew + 1)

    def post(self, source: int, target: int, message: Message) -> None:
        """Bring a message to another node, late, twice or never."""
        chance = self._chance
        for _ in range(2 if chance.random() < self._loss else 1):
            if chance.random() >= self._loss and (source, target) not in self._cut:
                delay = int(chance.expovariate(1.0) * 300 * MICROSECOND)
                self.scheduler.after(delay, self._deliver, source, target, message)

    def reaches(self, source: int, target: int) -> bool:
        """Tell what the connection says, which does not notice a cut."""
        return self.nodes[target].alive or (source, target) in self._cut

    def ready(self, node: int, epoch: int) -> None:
        """Note that a node has all that it has to know, as the log of the cluster would."""
        if epoch == self.view.epoch:
            view = end_move(note_ready(self.view, node))
            if view is not self.view:
                self._place(view)

    def _deliver(self, source: int, target: int, message: Message) -> None:
        node = self.nodes[target]
        if node.maps is not None:
            node.enter(node.maps.received, source, message)

    def _place(self, view: View) -> None:
        """Let each node hear of a view when its part of the log comes."""
        self.view = view
        for number in NODES:
            delay = int(self._chance.expovariate(1.0) * self._late)
            self.scheduler.after(delay, self._hear, number, view)

    def _hear(self, number: int, view: View) -> None:
        node = self.nodes[number]
        if node.maps is not None:
            node.enter(node.maps.place, view)

    def _move(self) -> None:
        """Let three of the four nodes hold the keys from now on, or fewer."""
        if self.view.target is None:
            leaving = self._chance.choice(NODES)
            others = [PlacedNode(each) for each in NODES if each != leaving]
            staying = self._staying.sample(others, self._staying.choice((3, 3, 2, 1)))
            view = begin_move(self.view, staying)
            if view is not self.view:
                self._place(view)

    def _crash(self) -> None:
        chance = self._chance
        victims: Sequence[int] = NODES if chance.random() < 0.5 else (chance.choice(NODES),)
        for number in victims:
            self.nodes[number].cut_power()
            self.scheduler.after(chance.randrange(300 * MILLISECOND), self._start, number)

    def _start(self, number: int) -> None:
        self.nodes[number].start()
        self._meet()

    def _meet(self) -> None:
        """Links open again: hints are handed over."""
        for node in self.nodes.values():
            for other in NODES:
                if node.maps is not None and other != node.number:
                    node.enter(node.maps.met, other)

    def _part(self) -> None:
        """Cut one node off for a while."""
        alone = self._chance.choice(NODES)
        links = [(alone, other) for other in NODES if other != alone]
        links += [(other, alone) for other in NODES if other != alone]
        self._cut.update(dict.fromkeys(links))
        self.scheduler.after(self._chance.randrange(SECOND), self._heal, links)

    def _heal(self, links: Sequence[tuple[int, int]]) -> None:
        for link in links:
            self._cut.pop(link, None)
        self._meet()

    def _calm(self) -> None:
        self._loss = 0.0
        self._cut.clear()
        for node in self.nodes.values():
            node.start()

    def _call(self) -> None:
        chance = self._chance
        node = self.nodes[chance.choice(NODES)]
        if node.maps is None:
            return
        self._values += 1
        key = chance.randrange(KEYS)
        kind = chance.random()
        if kind < 0.2:
            self._call_merging(node, key, chance.choice(list(MergeKind)))
        elif kind < 0.6:
            self._call_plain(node, key)
        else:
            self._call_serial(node, key)

    def _call_plain(self, node: Node, key: int) -> None:
        chance, now = self._chance, self.scheduler.now
        kind = chance.choice((OperationKind.PUT, OperationKind.GET, OperationKind.GET))
        if chance.random() < 0.1:
            kind = OperationKind.DELETE
        level = chance.choice(LEVELS if kind is not OperationKind.GET else LEVELS[:-1])
        value = b"v%d" % self._values if kind is OperationKind.PUT else b""
        log = MapCall(f"n{node.number}", kind, key, value, level, now)
        self.calls.append(log)
        encoded_key = encoded_key_of(map_prefix("m", PLAIN), key)

        def hear(answer: MapResponse) -> None:
            if isinstance(answer, KeysPut):
                log.version = answer.versions[0]
            elif isinstance(answer, KeysFound):
                (found,) = answer.found
                if found is not None:
                    log.version, log.value = found.version, found.value or b""
            else:
                return
            log.returned, log.outcome = self.scheduler.now, Outcome.OK

        request: MapRequest = GetKeys(1, level, (encoded_key,))
        if kind is not OperationKind.GET:
            request = PutKeys(1, level, ((encoded_key, value or None, 0, 0),))
        self._ask(node, request, hear)

    def _call_merging(self, node: Node, key: int, kind: MergeKind) -> None:
        chance, now = self._chance, self.scheduler.now
        number = chance.randrange(1, 100 if kind is MergeKind.INCREMENT else 4)
        level = chance.choice(LEVELS[:-1])
        log = MergeCall(f"n{node.number}", kind, key, number, level, now)
        self.merges.append(log)
        encoded_key = encoded_key_of(map_prefix("m", MERGING), key)

        def hear(answer: MapResponse) -> None:
            if isinstance(answer, Failed):
                if answer.refusal.code is not RefusalCode.UNAVAILABLE:
                    return
                log.outcome = Outcome.FAILED
            else:
                log.outcome = Outcome.OK
            log.returned = self.scheduler.now
            if isinstance(answer, KeysFound) and answer.found[0] is not None:
                value = value_of(answer.found[0].value or b"").get(FIELD, {})
                log.total, log.elements = value.get("n", 0), value.get("s", frozenset())

        request: MapRequest = GetKeys(1, level, (encoded_key,))
        if kind is not MergeKind.READ:
            changes: dict[MergeKind, Change] = {
                MergeKind.INCREMENT: Update("n", Increment(number)),
                MergeKind.ADD: Update("s", AddElements((number,))),
                MergeKind.REMOVE: Update("s", RemoveElements((number,))),
            }
            request = MergeKey(
                1, level, encoded_key, encode_operation(Update(FIELD, changes[kind]))
            )
        self._ask(node, request, hear)

    def _read_merged(self) -> None:
        """Read what it came to."""
        for key in range(KEYS):
            self._call_merging(self.nodes[NODES[0]], key, MergeKind.READ)

    def _call_serial(self, node: Node, key: int) -> None:
        now = self.scheduler.now
        writes = self._chance.random() < 0.5
        kind = OperationKind.PUT if writes else OperationKind.GET
        value = b"s%d" % self._values if writes else b""
        log = Operation(f"c{self._values}", kind, b"%d" % key, value, 0, now)
        self.changes.append(log)
        encoded_key = encoded_key_of(map_prefix("m", SERIAL), key)

        def hear(answer: MapResponse) -> None:
            if isinstance(answer, KeyChanged) and answer.applied:
                log.revision = _number(answer.version)
            elif isinstance(answer, KeysFound):
                (found,) = answer.found
                if found is not None:
                    log.revision, log.found = _number(found.version), found.value or b""
            else:
                return
            log.returned, log.outcome = self.scheduler.now, Outcome.OK

        request: MapRequest = ReadSerialKey(1, encoded_key)
        if writes:
            # Each call has a caller of its own, since nobody waits for the one before.
            named = Named(self._values, hybrid_time(1_800_000_000_000 + now // MILLISECOND))
            request = ChangeKey(1, named, encoded_key, value)
        self._ask(node, request, hear)

    def _ask(self, node: Node, request: MapRequest, hear: Callable[[MapResponse], None]) -> None:
        maps = node.maps
        assert maps is not None

        def tell(answer: MapResponse) -> None:
            if node.maps is maps:
                hear(answer)

        node.enter(maps.serve, request, tell)

    def _compare(self) -> None:
        """Ask one node to bring all owners together, until they agree."""

        def hear(answer: MapResponse) -> None:
            if isinstance(answer, MapsRepaired) and answer.agreed == PARTITIONS:
                self._agreed = self.view.target is None

        self._ask(self.nodes[NODES[0]], RepairMaps(1, tuple(range(PARTITIONS))), hear)
        self.scheduler.after(SECOND // 2, self._compare)

    def _judge(self) -> None:
        for node in self.nodes.values():
            assert node.process is not None
            failures = node.process.loop.failures
            assert not failures, f"no unforeseen error: {failures[0]}"
            node.process.loop.kill()
            node.process.loop.take_apart()
        for checker, found in (
            ("maps", check_maps(self.calls)),
            ("merging maps", check_merging(self.merges)),
            ("serial maps", check_linearizability(self.changes).violations),
        ):
            assert not found, f"{checker}: {found[0]}"
        assert self._agreed, "liveness: the owners did not come together"
        for partition in range(PARTITIONS):
            held = [self._held(node, partition) for node in self.view.current.rows[partition]]
            assert held.count(held[0]) == len(held), "agreement: the owners do not hold the same"

    def _held(self, number: int, partition: int) -> dict[bytes, bytes | None]:
        """Return the values that a node holds of a partition; deletions may be forgotten."""
        maps = self.nodes[number].maps
        assert maps is not None
        held = {}
        for key, record in rows(maps.storage, partition.to_bytes(2)):
            if is_serial(key):
                decided = decode_register(record).decided
                held[key] = None if decided is None else decided.value
            else:
                held[key] = decode_record(record).value
        return {key: value for key, value in held.items() if value is not None}


def _number(version: tuple[int, int]) -> int:
    return version[0] << 64 | version[1]


def _raise(error: BaseException) -> None:
    raise error
