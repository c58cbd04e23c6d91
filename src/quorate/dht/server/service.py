"""The map service of a node: dispatches requests of clients and of other nodes to its parts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from quorate.dht.functions import Functions
from quorate.dht.keys import SERIAL, KeyPlacement
from quorate.dht.messages import (
    REQUESTS,
    Compare,
    Compared,
    Decision,
    Message,
    PaxosRequest,
    Request,
    SeekWitnesses,
    StoredValue,
    StoreHint,
    encode_stored,
)
from quorate.dht.requests import (
    LISTING_VERSION,
    AskChanges,
    AskMaps,
    ChangeKey,
    DropMap,
    DroppedSince,
    FencedWrite,
    FindKeys,
    Found,
    GetKeys,
    JoinKey,
    KeyChanged,
    KeysFound,
    KeysPut,
    ListMaps,
    MapDropped,
    MapRequest,
    MapResponse,
    MapsListed,
    MapsRepaired,
    MapsStatus,
    MergeKey,
    PutKeys,
    PutTooLate,
    ReadSerialKey,
    RepairMaps,
    ResolveKey,
    ScanKeys,
    UpdateKey,
    Version,
)
from quorate.dht.server.anti_entropy import GRACE_MS, ROUND_SECONDS, AntiEntropy
from quorate.dht.server.change_publisher import ChangePublisher
from quorate.dht.server.coordinator import TOO_LATE, Coordinator
from quorate.dht.server.drops import Drop, DroppingStorage
from quorate.dht.server.entry_processor import EntryProcessor
from quorate.dht.server.hinted_handoff import HintedHandoff
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.listing import Listing, WitnessIndex
from quorate.dht.server.map_usage import MapUsage
from quorate.dht.server.merging_coordinator import MergingCoordinator
from quorate.dht.server.paced_votes import PacedVotes
from quorate.dht.server.partition_repair import PartitionRepair
from quorate.dht.server.partition_transfer import PartitionTransfer
from quorate.dht.server.peer_requests import PeerRequests, ask
from quorate.dht.server.pieces import FIRST_COUNT, RESPONSE_BYTES, PiecewiseRead
from quorate.dht.server.replica import Replica
from quorate.dht.server.scans import Listed, PartitionScan, ScanTurns, size_of
from quorate.dht.server.secondary_index import IndexQueries
from quorate.dht.server.serial_coordinator import (
    Decide,
    Decided,
    SerialCoordinator,
    clock_refusal,
    forgotten,
    outcome_of,
)
from quorate.dht.server.validation import check_request
from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.peers import Peers
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.protocol.leaderless import (
    Draft,
    Entry,
    MapConsistency,
    decode_record,
    encode_record,
    is_enough,
)
from quorate.protocol.paxos import Abandon, Keep, Write
from quorate.protocol.paxos import Ending as SerialEnding
from quorate.protocol.paxos import Result as SerialResult
from quorate.protocol.placement.table import View
from quorate.runtime.concurrency.tasks import TaskScope, end_of
from quorate.runtime.disk.storage import RECENT_BYTES, Change, Storage
from quorate.runtime.monitoring.prometheus import Metric, counter, gauge
from quorate.runtime.ports import Ports

TOUCH: Final = 4
"""A read of an entry with an idle time is recorded once 1/TOUCH of that time has passed."""
CONFIRM_SECONDS: Final = (0.002, 0.01, 0.05, 0.1, 0.2, 0.5, 1.0, 1.0)
"""The pauses between the polls whether the owners have applied a drop."""
TOO_FAR_AHEAD: Final = Refusal(
    RefusalCode.UNAVAILABLE,
    "an earlier attempt of the write may get a time that is still far ahead",
)

Tell = Callable[[MapResponse], None]
SERIAL_READS_MAX: Final = 256
"""How many keys of a serial map one request reads at a time."""

Values = Callable[[Sequence[Found | None] | Refusal], None]


class MapTuning(msgspec.Struct, frozen=True, kw_only=True):
    """Constants that users don't configure; only simulations change them."""

    partitions: int = 4096
    """Fixed when the first map is made: it never changes afterwards."""
    round_seconds: float = ROUND_SECONDS
    grace_ms: int = GRACE_MS
    recent_bytes: int = RECENT_BYTES


class DropLog(Protocol):
    """Where drops are decided."""

    async def commit(self, prefix: bytes) -> int | Refusal:
        """Commit the drop of a map together with a new epoch, and return that."""

    def applied(self, nodes: Sequence[int], epoch: int) -> None:
        """Note that these nodes have applied all drops up to an epoch, durably."""


class Repairing(msgspec.Struct, frozen=True):
    """What a service needs that only repairs a damaged storage."""

    partitions: set[int]
    accepts_loss: Callable[[], bool]
    """Returns whether the operator gives up lost records of which there is no other copy."""
    done: Callable[[], None]
    """Called when the storage is whole. A new service has to go on with it."""


class MapService:
    """Serves the maps of one node.

    `post` sends a message to another node; it may get lost. `peers` tells if a node is connected,
    `is_member` if it belongs to the cluster. When this node has fetched all partitions that a
    placement gives it, `on_ready` is called with the placement's epoch.
    """

    def __init__(  # noqa: PLR0913  its node, its parts, and its callbacks
        self,
        node: int,
        storage: Storage,
        ports: Ports,
        *,
        post: Callable[[int, Message], None],
        peers: Peers,
        is_member: Callable[[int], bool],
        on_ready: Callable[[int], None],
        on_fatal: Callable[[BaseException], None],
        tuning: MapTuning,
        functions: Functions,
        drop_log: DropLog,
        time: ClusterTime | None = None,
    ) -> None:
        self._placement: KeyPlacement | None = None
        self.storage = storage = self._drops = DroppingStorage(storage)
        self._drop_log = drop_log
        self._post = post
        self._clock = HybridClock(node, storage, ports, time)
        self._replica = Replica(storage, self._clock, self._epoch)
        self._votes = PacedVotes(self._answer)
        self._scans = ScanTurns()
        self._operations = PeerRequests(node, self._replica, ports.clock, post, peers)
        self._hints = HintedHandoff(storage, self._operations)
        self._operations.on_recovered = self.met
        self._replica.add(StoreHint, self._hints.store_hint)
        self._coordinator = Coordinator(
            self._operations, self._clock, self._known_placement, self._hints.keep, self._drops
        )
        self._serial = SerialCoordinator(self._coordinator, ports.randomness)
        self.transfer = PartitionTransfer(
            storage, self._replica, self._operations, on_ready, is_member
        )
        self._anti_entropy = AntiEntropy(
            self._replica,
            self._coordinator,
            self._serial,
            round_seconds=tuning.round_seconds,
            grace_ms=tuning.grace_ms,
        )
        self._partition_repair = PartitionRepair(
            self._replica, self._operations, self.transfer, self._clock.cluster, is_member
        )
        self._repairing: Repairing | None = None
        self._functions = functions
        self._entry_processor = EntryProcessor(self._serial, functions, self._known_placement)
        self._publisher = ChangePublisher(self._known_placement, self._drops.last_drop)
        self._scope = TaskScope(lambda _, error: on_fatal(error))
        self._index = IndexQueries(
            storage, self._replica, self._coordinator, functions, self._read_any, self._scope
        )
        self._replica.on_stored = self._stored
        self._merging = MergingCoordinator(
            storage, self._replica, self._coordinator, ports.randomness, self._scope
        )
        self._witnesses = WitnessIndex(storage, self._coordinator, self._replica.flush)
        self._replica.on_written = self._witnesses.written
        self._replica.add(SeekWitnesses, self._witnesses.seek)
        self._usage = MapUsage()
        self._reclaiming: asyncio.Task[None] | None = None
        self._moving: asyncio.Task[None] | None = None
        self._handlers = self._request_handlers()

    def _request_handlers(self) -> dict[type, Callable[[Any, Tell], None]]:
        return {
            PutKeys: self._put,
            GetKeys: self._get,
            ScanKeys: self._scan,
            ChangeKey: self._change,
            UpdateKey: self._entry_processor.update,
            ResolveKey: self._resolve,
            ReadSerialKey: self._read,
            AskMaps: self._report_status,
            RepairMaps: self._repair,
            MergeKey: self._merge,
            JoinKey: self._merge,
            AskChanges: self._publisher.ask,
            FindKeys: self._index.find,
            ListMaps: partial(self._spawn, self._list),
            DropMap: partial(self._spawn, self._drop),
        }

    def succeed(self, earlier: MapService) -> None:
        """Take over from a closed service, so that late replies to it are not mistaken."""
        self._operations.last = earlier._operations.last

    def repair_first(self, repairing: Repairing) -> None:
        """Do nothing but fetch the records that the storage has lost. Call it before `place`."""
        self._repairing = repairing
        self._partition_repair.pending = repairing.partitions
        self._replica.is_damaged = True

    @property
    def lacks_source(self) -> bool:
        """Whether it has to repair a partition that no other node has."""
        placement = self._placement
        return placement is not None and self._partition_repair.has_no_source(placement.view)

    def scrubbed(self) -> None:
        """Let anti-entropy read all records again: one may be missing from the storage."""
        self._replica.forget_digests()

    def place(self, view: View, drops: Sequence[Drop] = ()) -> None:
        """Use a new placement of the keys, and fetch the partitions that it gives this node.

        `drops` are those up to its epoch that some node may not have applied, the oldest first.
        """
        if self._placement is not None and view.epoch <= self._placement.epoch:
            return
        for drop in drops:
            if drop.epoch > self._drops.last_drop:
                self._apply_drop(drop)
        if self._reclaiming is None or self._reclaiming.done():
            self._reclaiming = self._scope.spawn(
                self._drops.reclaim(view.partitions), "map-reclaim"
            )
        self.transfer.prepare(view)
        first = self._placement is None
        self._placement = KeyPlacement(view)
        self._clock.placed()
        if self._moving is not None:
            self._moving.cancel()
        if self._repairing is not None:
            self._moving = self._scope.spawn(self._heal(view, self._repairing), "map-heal")
            return
        if first:
            self._scope.spawn(self._anti_entropy.run(), "map-repair")
            for node in view.current.nodes:
                self._ask_time(node.identifier)
        self._moving = self._scope.spawn(self.transfer.move(view), "map-move")

    async def _heal(self, view: View, repairing: Repairing) -> None:
        await self._partition_repair.run(view, repairing.accepts_loss)
        self._clock.skip_ahead()
        await end_of(self.storage.synced)
        repairing.done()

    def met(self, node: int) -> None:
        """Deliver the hints kept for a node that can be reached again, and compare the clocks."""
        if self._placement is not None and self._repairing is None:
            self._hints.deliver(node, self._placement.epoch)
            self._ask_time(node)

    def serve(self, request: MapRequest, tell: Tell) -> None:
        """Carry out a client's request; `tell` gets the response."""
        if self._placement is None:
            message = "the cluster has not placed its maps yet: try again"
            tell(Failed(request.id, Refusal(RefusalCode.UNAVAILABLE, message)))
            return
        refusal = check_request(request, self._placement)
        if refusal is not None:
            tell(Failed(request.id, refusal))
            return
        if isinstance(request, FencedWrite) and self._drops.rejects(request):
            tell(DroppedSince(request.id, self._placement.epoch))
            return
        self._usage.note(request)
        self._handlers[type(request)](request, tell)

    def received(self, sender: int, message: Message) -> None:
        """Handle a message from another node."""
        if isinstance(message, Decision):
            if self._repairing is None and not 0 < message.epoch < self._drops.last_drop:
                self._replica.note(message)
        elif isinstance(message, PaxosRequest):
            self._votes.add(sender, message)
        elif isinstance(message, REQUESTS):
            self._answer(sender, message)
        else:
            self._operations.on_reply(sender, message)

    def _answer(self, sender: int, request: Request) -> None:
        self._replica.receive(request, lambda reply: self._post(sender, reply))

    def metrics(self, *, names: bool) -> Iterator[Metric]:
        """Return the metrics of the maps on this node; without `names`, none of single maps."""
        yield gauge(
            "quorate_maps_size_bytes",
            "Disk space used by all maps on this node, excluding data that is only in the log.",
            self.storage.size_bytes,
        )
        yield counter(
            "quorate_maps_repaired_records_total",
            "Records that differed between nodes, and were repaired.",
            self._anti_entropy.repaired,
        )
        yield counter(
            "quorate_maps_copied_bytes_total",
            "Bytes received for partitions that moved to this node.",
            self.transfer.copied_bytes,
        )
        if names:
            yield from self._usage.metrics()

    async def close(self) -> None:
        """Stop all tasks and timers."""
        await self._scope.close()
        self._functions.close()
        self._votes.close()
        self._serial.admission.close()
        self._scans.close()
        self._operations.close()
        self._clock.close()
        self._replica.close()

    def _apply_drop(self, drop: Drop) -> None:
        self._replica.flush()
        self._drops.delete(self._hints.keys_of(drop.prefix))
        self._drops.drop(drop, partial(self._publisher.dropped, drop))
        self._replica.map_dropped()
        self._witnesses.forget(drop.prefix)
        self._index.forget(drop.prefix)
        self._usage.forget(drop.prefix)

    def _spawn(
        self, work: Callable[[Any], Awaitable[MapResponse]], request: MapRequest, tell: Tell
    ) -> None:
        async def answer() -> None:
            tell(await work(request))

        self._scope.spawn(answer(), "map-request")

    async def _list(self, request: ListMaps) -> MapResponse:
        found = await Listing(self._coordinator, self._serial, request.only).run()
        if isinstance(found, Refusal):
            return Failed(request.id, found)
        return MapsListed(request.id, tuple(found))

    async def _drop(self, request: DropMap) -> MapResponse:
        """Commit a drop, and wait until the owners that don't know of it are no quorum."""
        epoch = await self._drop_log.commit(request.prefix)
        if isinstance(epoch, Refusal):
            return Failed(request.id, epoch)
        applied: list[int] = []
        for attempt, pause in enumerate(CONFIRM_SECONDS):
            await asyncio.sleep(pause)
            placement = self._known_placement()
            if placement.epoch < epoch:
                continue
            nodes = {node for rows in placement.groups for row in rows for node in row}
            asked = sorted(nodes.union(each.identifier for each in placement.view.wanted))
            asked = [node for node in asked if node not in applied]
            compare = partial(_compare_nothing, placement.epoch)
            replies = await asyncio.gather(*(ask(self._operations, at, compare) for at in asked))
            answers = dict(zip(asked, replies, strict=True))
            applied += [node for node in asked if isinstance(answers[node], Compared)]
            # An owner that only lags would still answer reads at ONE: it gets a moment more.
            lags = any(reply and not isinstance(reply, Compared) for reply in replies)
            if lags and attempt < len(CONFIRM_SECONDS) - 1:
                continue
            if all(is_enough(MapConsistency.QUORUM, rows, applied) for rows in placement.groups):
                self._drop_log.applied(applied, epoch)
                return MapDropped(request.id, epoch)
        message = "the drop is committed, but too few owners have confirmed it"
        return Failed(request.id, Refusal(RefusalCode.OUTCOME_UNKNOWN, message))

    def _ask_time(self, node: int) -> None:
        if node != self._operations.node:
            self._scope.spawn(self._anti_entropy.ask_time(node), "map-time")

    def _epoch(self) -> int:
        return 0 if self._placement is None else self._placement.epoch

    def _known_placement(self) -> KeyPlacement:
        assert self._placement is not None, "nothing is carried out before there is a placement"
        return self._placement

    def _put(self, request: PutKeys, tell: Tell) -> None:
        if complaint := self._clock.cluster.complaint():
            tell(Failed(request.id, Refusal(RefusalCode.UNAVAILABLE, complaint)))
            return
        if request.above and not self._clock.may_pass(request.above):
            tell(Failed(request.id, TOO_FAR_AHEAD))
            return
        place = self._known_placement().place
        now = self._clock.now_ms
        drafts = []
        for encoded_key, value, ttl_ms, idle_ms in request.encoded_keys:
            drafts.append(Draft(place(encoded_key), value, now + ttl_ms if ttl_ms else 0, idle_ms))

        def done(outcome: Sequence[Version] | Refusal) -> None:
            if outcome is TOO_LATE:
                tell(PutTooLate(request.id, self._clock.now_ms, self._clock.next))
            elif isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            else:
                versions = tuple(dict.fromkeys(outcome))
                tell(KeysPut(request.id, versions if len(versions) == 1 else tuple(outcome), now))

        self._coordinator.write(drafts, request.level, done, (request.above, request.upto))

    def _get(self, request: GetKeys, tell: Tell) -> None:
        place = self._known_placement().place

        def done(outcome: Sequence[Found | None] | Refusal) -> None:
            if isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            elif request.takes_part or len(outcome) == len(keys):
                tell(KeysFound(request.id, tuple(outcome)))
            else:
                message = "the answer is too large, ask for less"
                tell(Failed(request.id, Refusal(RefusalCode.LIMIT_EXCEEDED, message)))

        keys = [place(encoded_key) for encoded_key in request.encoded_keys]
        self._read_values(keys, request.level, done)

    def _read_values(self, keys: Sequence[bytes], level: MapConsistency, done: Values) -> None:
        """Read the first keys, as many as one response has room for."""

        def read(records: Sequence[bytes | None] | Refusal) -> None:
            done(records if isinstance(records, Refusal) else self._values(keys, records))

        self._coordinator.read(keys, level, read, RESPONSE_BYTES)

    def _values(self, keys: Sequence[bytes], records: Sequence[bytes | None]) -> list[Found | None]:
        """Decode records, without expired values, and record reads of entries with an idle time."""
        now = self._clock.now_ms
        found: list[Found | None] = []
        for key, record in zip(keys, records, strict=False):
            if record is None:
                found.append(None)
                continue
            entry = decode_record(record)
            value = entry.value if entry.is_live(now) else None
            version = Version(entry.time, entry.node)
            found.append(Found(value, version, entry.expires_ms, entry.idle_ms))
            if entry.idle_ms and value is not None and now - entry.used_ms > entry.idle_ms // TOUCH:
                self._coordinator.bring((key, encode_record(_touched(entry, now))))
        return found

    def _scan(self, request: ScanKeys, tell: Tell) -> None:
        prefix = request.prefix
        level = MapConsistency.QUORUM if prefix.startswith(SERIAL) else request.level

        def find(partition: int, after: bytes, limit: int, done: Listed) -> None:
            begin = partition.to_bytes(2)
            after = begin + after if after else b""
            self._coordinator.list(begin + prefix, after, limit, level, done)

        def read(keys: Sequence[bytes], done: Values) -> None:
            self._read_any(prefix, keys, done, request.level)

        self._scans.add(lambda answer: PartitionScan(request, find, read, answer).begin(), tell)

    def _read_any(
        self,
        prefix: bytes,
        keys: Sequence[bytes],
        done: Values,
        level: MapConsistency = MapConsistency.QUORUM,
    ) -> None:
        """Read the first keys, as many as one response has room for, of any kind of map."""
        if prefix.startswith(SERIAL):
            pieces = PiecewiseRead(keys, self._serial.read_all, size_of, RESPONSE_BYTES, done)
            pieces.begin(FIRST_COUNT, SERIAL_READS_MAX)
        else:
            self._read_values(keys, level, done)

    def _stored(self, changes: Sequence[Change]) -> None:
        self._publisher.stored(changes)
        self._index.stored(changes)

    def _change(self, request: ChangeKey, tell: Tell) -> None:
        now = self._clock.now_ms
        if refusal := clock_refusal(request.operation, now):
            tell(Failed(request.id, refusal))
            return
        expires = now + request.ttl_ms if request.ttl_ms else 0
        value = (
            None if request.value is None else encode_stored(StoredValue(request.value, expires))
        )

        def decide(held: StoredValue | None, decided: Decided) -> None:
            at, current = self._operations.now(), None if held is None else held.value
            is_other = request.expected is not None and request.expected[0] != current
            decided(Keep(at) if is_other else Write(at, value))

        self._change_serially(request, decide, tell)

    def _merge(self, request: MergeKey | JoinKey, tell: Tell) -> None:
        def done(outcome: Version | Refusal) -> None:
            if isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            else:
                tell(KeysPut(request.id, (outcome,)))

        key = self._known_placement().place(request.encoded_key)
        if isinstance(request, JoinKey):
            self._merging.join(key, request.state, request.level, done)
        else:
            self._merging.change(key, request.change, request.level, done)

    def _resolve(self, request: ResolveKey, tell: Tell) -> None:
        self._change_serially(
            request, lambda _, decided: decided(Abandon(self._operations.now())), tell
        )

    def _change_serially(self, request: ChangeKey | ResolveKey, decide: Decide, tell: Tell) -> None:
        def done(outcome: SerialEnding | Refusal) -> None:
            if isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            elif outcome.result is SerialResult.FORGOTTEN:
                tell(Failed(request.id, forgotten()))
            else:
                applied = outcome.result is SerialResult.APPLIED
                stamp = outcome_of(outcome.current, request.operation).stamp
                tell(KeyChanged(request.id, applied, Version(stamp.number, stamp.node)))

        key = self._known_placement().place(request.encoded_key)
        epoch = request.epoch if isinstance(request, ChangeKey) else 0
        self._serial.change(request.operation, key, decide, done, epoch)

    def _read(self, request: ReadSerialKey, tell: Tell) -> None:
        def done(outcome: Sequence[Found | None] | Refusal) -> None:
            if isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            else:
                tell(KeysFound(request.id, tuple(outcome)))

        self._serial.read_all([self._known_placement().place(request.encoded_key)], done)

    def _report_status(self, request: AskMaps, tell: Tell) -> None:
        tell(
            MapsStatus(
                request.id,
                self._known_placement().view.partitions,
                self.storage.size_bytes,
                self._anti_entropy.repaired,
                self.transfer.copied_bytes,
                LISTING_VERSION,
            )
        )

    def _repair(self, request: RepairMaps, tell: Tell) -> None:
        async def repair() -> None:
            agreed = await self._anti_entropy.repair(request.partitions)
            tell(MapsRepaired(request.id, agreed))

        self._scope.spawn(repair(), "map-repair-now")


def _compare_nothing(epoch: int, operation: int) -> Compare:
    """Return a request that an owner answers if it uses an epoch, once its disk has all."""
    return Compare(operation, epoch, (), 0)


def _touched(entry: Entry, now_ms: int) -> Entry:
    return Entry(entry.time, entry.node, entry.value, entry.expires_ms, entry.idle_ms, now_ms)
