"""Coordinates reads and writes of keys: sends them to the keys' owners and awaits enough replies.

The keys of one call are split by owners; each part is one operation of the leaderless protocol. A
write can lose to an older one from a node whose clock is ahead. It is then repeated with a greater
time before the caller gets its answer, unless the caller has ruled that time out.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias

from quorate.dht.keys import KeyPlacement
from quorate.dht.messages import Reply, StoreHint
from quorate.dht.requests import NEVER, Version
from quorate.dht.server.conflicts import merged
from quorate.dht.server.drops import DroppingStorage
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.peer_requests import PeerRequests
from quorate.dht.server.pieces import PIECE_BYTES, PiecewiseRead
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol import leaderless
from quorate.protocol.leaderless import (
    Draft,
    Drawn,
    Ending,
    Fetched,
    MapConsistency,
    OtherView,
    Output,
    ReadOperation,
    Receive,
    Result,
    Scan,
    Scanned,
    ScanOperation,
    Store,
    Stored,
    TimerFired,
    WriteOperation,
    is_enough,
)
from quorate.protocol.paxos import Ballot
from quorate.protocol.placement.table import Owners

SECOND: Final = 1_000_000_000
VIEW_RETRY_SECONDS: Final = 0.02
"""How often a node checks if it has received the new placement that another one uses."""
CALL_TIMEOUT_NS: Final = 4 * SECOND
"""How long a call is retried while the placement changes."""
UNPLACED: Final = "the keys are moving, and this node does not know their new owners yet: try again"
DROPPED: Final = Refusal(RefusalCode.UNAVAILABLE, "the map was dropped in the meantime: try again")
TOO_LATE: Final = Refusal(RefusalCode.OUTCOME_UNKNOWN, "the write arrived too late")

KeepHint: TypeAlias = Callable[[int, Sequence[tuple[bytes, bytes]]], None]
"""Keeps records for an owner that did not receive them."""


class Coordinator:
    """Reads and writes keys at their owners, which `placement()` tells."""

    def __init__(
        self,
        operations: PeerRequests,
        clock: HybridClock,
        placement: Callable[[], KeyPlacement],
        hint: KeepHint,
        drops: DroppingStorage,
    ) -> None:
        self.drops = drops
        self.operations = operations
        self.clock = clock
        self.placement = placement
        self.hint = hint

    def write(
        self,
        drafts: Sequence[Draft],
        level: MapConsistency,
        done: Callable[[Sequence[Version] | Refusal], None],
        times: tuple[int, int] = (0, 0),
    ) -> None:
        """Write values; `done` gets their versions when enough owners for `level` have them.

        Their times are above the first of `times`. If they would be above the second, and that is
        not 0, the call ends with `TOO_LATE`.
        """
        placement = self.placement()
        # If a call writes a key twice, only the last write is sent: both would get the same time.
        places = {draft.key: place for place, draft in enumerate(drafts)}
        groups: dict[Owners, list[int]] = {}
        for key, place in places.items():
            groups.setdefault(placement.owners(key), []).append(place)
        if refusal := self.unreachable(groups, level):
            done(refusal)
            return
        versions = [NEVER] * len(drafts)

        def ended(refusal: Refusal | None) -> None:
            if refusal is None and len(places) < len(drafts):
                done([versions[places[draft.key]] for draft in drafts])
            else:
                done(refusal or versions)

        parts = _Parts(len(groups), ended)
        for part in groups.values():
            some = [drafts[place] for place in part]
            _Write(self, some, level, parts, part, versions, times=times).begin()

    def read(
        self,
        keys: Sequence[bytes],
        level: MapConsistency,
        done: Callable[[Sequence[bytes | None] | Refusal], None],
        enough: int = sys.maxsize,
    ) -> None:
        """Read keys; `done` gets each key's newest record (None if there never was one).

        It gets none after the one with which they have `enough` bytes.
        """
        epoch = self.placement().epoch

        def read(outcome: Sequence[bytes | None] | Refusal) -> None:
            # Callers store what they have read, so it must not be from before a drop.
            drops = self.drops
            if drops.last_drop > epoch and any(drops.dropped_since(key, epoch) for key in keys):
                self.read(keys, level, done, enough)
            else:
                done(outcome)

        if len(keys) == 1:
            self.read_piece(level, keys, read)
        else:
            pieces = PiecewiseRead(keys, partial(self.read_piece, level), _size_of, enough, read)
            pieces.begin(len(keys), len(keys))

    def read_piece(
        self,
        level: MapConsistency,
        keys: Sequence[bytes],
        done: Callable[[Sequence[bytes | None] | Refusal], None],
    ) -> None:
        """Read the first of some keys: as many as one answer of each owner has."""
        placement = self.placement()
        if level is MapConsistency.ONE and placement.owns_all(self.operations.node):
            self.operations.read_own(keys, done)
            return
        groups: dict[Owners, list[int]] = {}
        for place, key in enumerate(keys):
            groups.setdefault(placement.owners(key), []).append(place)
        if refusal := self.unreachable(groups, level):
            done(refusal)
            return
        records: list[bytes | None] = [None] * len(keys)
        parts = _Parts(len(groups), lambda refusal: done(refusal or records))
        for places in groups.values():
            _Read(self, [keys[place] for place in places], level, parts, places, records).begin()

    def list(
        self,
        prefix: bytes,
        after: bytes,
        limit: int,
        level: MapConsistency,
        done: Callable[[Ending | Refusal], None],
    ) -> None:
        """List the next keys of a partition that begin with `prefix`, including deleted ones."""
        owners = self.placement().owners(prefix)
        if owners == ((self.operations.node,),) and level is not MapConsistency.SERIAL:
            # Nobody else has to be asked, and a scan asks for every partition.
            self.operations.list_own(
                prefix, after, limit, lambda keys, more: done(Ending(Result.DONE, keys, more))
            )
        elif refusal := self.unreachable([owners], level):
            done(refusal)
        else:
            _List(self, prefix, after, limit, level, done).begin()

    def bring(
        self,
        record: tuple[bytes, bytes],
        level: MapConsistency = MapConsistency.ONE,
        done: Callable[[Refusal | None], None] = lambda _: None,
        epoch: int = 0,
    ) -> None:
        """Send an existing record, with the version that it has, to all its owners.

        It ends with `DROPPED` if the map is dropped after `epoch`, by default the current one.
        """
        write = _Write(self, (), level, _Parts(1, done), (), [], records=(record,))
        write.epoch = epoch or self.placement().epoch
        write.redo()

    def when_known(
        self, epoch: int, until: int, then: Callable[[], None], otherwise: Callable[[], None]
    ) -> None:
        """Call `then` when this node knows a placement, `otherwise` if that takes too long."""
        if self.placement().epoch >= epoch:
            then()
        elif self.operations.now() > until:
            otherwise()
        else:
            loop = asyncio.get_running_loop()
            loop.call_later(VIEW_RETRY_SECONDS, self.when_known, epoch, until, then, otherwise)

    def standing_in(self, owners: Owners, level: MapConsistency) -> tuple[Owners, dict[int, int]]:
        """Return the nodes that get a write, and for which owner each substitute stands in.

        Only sloppy writes have substitutes: other nodes, in place of owners that can't be reached.
        """
        if level is not MapConsistency.SLOPPY:
            return owners, {}
        reaches = self.operations.reaches
        taken = sorted({node for row in owners for node in row})
        others = (node.identifier for node in self.placement().view.current.nodes)
        free = [node for node in others if node not in taken and reaches(node)]
        away = [node for node in taken if not reaches(node)]
        substitutes = dict(zip(away, free, strict=False))
        rows = tuple(tuple(substitutes.get(node, node) for node in row) for row in owners)
        return rows, {free: away for away, free in substitutes.items()}

    def unreachable(self, groups: Iterable[Owners], level: MapConsistency) -> Refusal | None:
        """Return a refusal if too few owners can be reached: then nothing is written anywhere."""
        for each in groups:
            owners, _ = self.standing_in(each, level)
            nodes = dict.fromkeys(node for row in owners for node in row)
            there = [node for node in nodes if self.operations.reaches(node)]
            if not is_enough(level, owners, there):
                return Refusal(
                    RefusalCode.UNAVAILABLE,
                    f"{level.name} needs more of the key's {len(nodes)} owners than the "
                    f"{len(there)} that can be reached: nothing was done",
                )
        return None


def _size_of(record: bytes | None) -> int:
    return len(record) if record else 0


class _Parts:
    """Waits until all parts of a call have ended. The first refusal becomes that of the call."""

    __slots__ = ("_done", "_left", "_refusal")

    def __init__(self, count: int, done: Callable[[Refusal | None], None]) -> None:
        self._left = count
        self._done = done
        self._refusal: Refusal | None = None
        if not count:
            done(None)

    def end(self, refusal: Refusal | None) -> None:
        self._refusal = self._refusal or refusal
        self._left -= 1
        if not self._left:
            self._done(self._refusal)


class _Operation:
    """One operation of the protocol on keys with the same owners; repeated if the owners change."""

    def __init__(self, coordinator: Coordinator, level: MapConsistency, parts: _Parts) -> None:
        self.coordinator = coordinator
        self.operations = coordinator.operations
        self.level = level
        self.parts = parts
        self.number = 0
        self.begun = self.operations.now()
        self._until = self.begun + CALL_TIMEOUT_NS
        self._machine: WriteOperation | ReadOperation | ScanOperation

    def begin(self) -> None:
        """Start it, or start it again."""
        self.operations.begin(self._make)

    def on_reply(self, at: int, sender: int, reply: Reply) -> None:
        """Handle an owner's reply."""
        if isinstance(reply, Stored | Fetched | Scanned | OtherView):
            self.take(self._machine.step(Receive(at, sender, reply)))

    def time_out(self, at: int) -> None:
        """Handle the deadline."""
        self.take(self._machine.step(TimerFired(at)))

    def take(self, output: Output) -> None:
        """Carry out the output of a protocol step."""
        operations = self.operations
        operations.wake(self.number, output.deadline)
        for node, request in output.send:
            self.send(node, request)
        if output.settled:
            operations.end(self.number)
        ending = output.ending
        if ending is None:
            return
        if ending.result is Result.DONE:
            operations.hurry(self.number)
            self.done(ending)
        elif ending.result is Result.MOVED:
            self.coordinator.when_known(
                ending.epoch, self._until, self.redo, lambda: self.parts.end(self.unplaced())
            )
        else:
            self.parts.end(self.refusal(ending))

    def machine(
        self, number: int, placement: KeyPlacement
    ) -> WriteOperation | ReadOperation | ScanOperation:
        """Make the protocol's state machine for this operation."""
        raise NotImplementedError

    def done(self, ending: Ending) -> None:
        """Handle success: enough owners replied."""
        raise NotImplementedError

    def redo(self) -> None:
        """Repeat it under a new placement, in which the keys may have different owners."""
        raise NotImplementedError

    def send(self, node: int, request: leaderless.Request) -> None:
        """Send a request to an owner."""
        self.operations.send(node, request)

    def refusal(self, ending: Ending) -> Refusal:
        """Return the refusal for too few replies."""
        message = f"only {ending.answered} owners answered in time, {self.level.name} needs more"
        return Refusal(RefusalCode.UNAVAILABLE, message)

    def unplaced(self) -> Refusal:
        """Return the refusal if this node does not learn the new placement in time."""
        return Refusal(RefusalCode.UNAVAILABLE, UNPLACED)

    def _make(self, number: int) -> _Operation:
        self.number = number
        self._machine = self.machine(number, self.coordinator.placement())
        return self


class _Write(_Operation):
    """Writes new values (`drafts`) with a time within `times`, or existing `records`.

    The version of each draft is stored in `versions`, at the index that `places` has for it.
    """

    def __init__(  # noqa: PLR0913  two kinds of records, and the place for their versions
        self,
        coordinator: Coordinator,
        drafts: Sequence[Draft],
        level: MapConsistency,
        parts: _Parts,
        places: Sequence[int],
        versions: list[Version],
        *,
        times: tuple[int, int] = (0, 0),
        records: tuple[tuple[bytes, bytes], ...] = (),
    ) -> None:
        super().__init__(coordinator, level, parts)
        self._drafts = drafts
        self._places = places
        self._versions = versions
        self._above, self._upto = times
        self._records = records
        self._version = NEVER
        self.epoch = 0
        """The epoch that the records are from."""
        self._for: dict[int, int] = {}
        self._spare: Sequence[int] = ()
        """The owners that get the write a moment later, because a quorum is enough."""
        self._writing: WriteOperation

    def machine(self, number: int, placement: KeyPlacement) -> WriteOperation:
        """Make the protocol's state machine."""
        key = self._drafts[0].key if self._drafts else self._records[0][0]
        owners, self._for = self.coordinator.standing_in(placement.owners(key), self.level)
        self.epoch = placement.epoch
        if self.level is MapConsistency.QUORUM and len(self._drafts) == 1:
            self._spare = self.operations.spare_owners(owners, self.begun)
        reaches = self.operations.reaches
        self._writing = WriteOperation(
            number,
            self._drafts,
            self._records,
            epoch=placement.epoch,
            owners=owners,
            level=self.level,
            absent=[node for row in owners for node in row if not reaches(node)],
        )
        return self._writing

    def take(self, output: Output) -> None:
        """Carry out the output of a protocol step."""
        if output.draw:
            self.coordinator.clock.draw(self._above, self._drawn)
        for node in output.behind:
            dropped = self.coordinator.drops.dropped_since
            if kept := [each for each in self._writing.records if not dropped(each[0], self.epoch)]:
                self.coordinator.hint(node, kept)
        super().take(output)

    def send(self, node: int, request: leaderless.Request) -> None:
        """Send a request to an owner; a substitute gets hints, as it owns no such key."""
        owner = self._for.get(node)
        if node in self._spare:
            self.operations.hold(node, request)
        elif owner is None or not isinstance(request, Store):
            self.operations.send(node, request)
        else:
            hint = StoreHint(request.operation, request.epoch, owner, request.records)
            self.operations.send(node, hint)

    def done(self, ending: Ending) -> None:
        """Repeat the writes that lost to a greater time, with a time above it."""
        if self._spare:
            self.operations.note_quorum(self.begun)
        for place in self._places:
            self._versions[place] = self._version
        if not ending.overtaken or not self._drafts:
            self.parts.end(None)
            return
        _Write(
            self.coordinator,
            [self._drafts[which] for which, _ in ending.overtaken],
            self.level,
            self.parts,
            [self._places[which] for which, _ in ending.overtaken],
            self._versions,
            times=(max(time for _, time in ending.overtaken), self._upto),
        ).begin()

    def redo(self) -> None:
        """Write again under the new placement."""
        if self._records:
            if self.coordinator.drops.dropped_since(self._records[0][0], self.epoch):
                self.parts.end(DROPPED)
            else:
                self.begin()
            return

        def done(outcome: Sequence[Version] | Refusal) -> None:
            if isinstance(outcome, Refusal):
                self.parts.end(outcome if outcome is TOO_LATE else _in_doubt(outcome))
                return
            for place, version in zip(self._places, outcome, strict=True):
                self._versions[place] = version
            self.parts.end(None)

        self.coordinator.write(self._drafts, self.level, done, (self._above, self._upto))

    def refusal(self, ending: Ending) -> Refusal:
        """Return the refusal for too few replies."""
        message = f"{super().refusal(ending).message}: the write may still take effect"
        return Refusal(RefusalCode.OUTCOME_UNKNOWN, message)

    def unplaced(self) -> Refusal:
        """Return the refusal if this node does not learn the new placement in time."""
        return _in_doubt(super().unplaced())

    def _drawn(self, ballot: Ballot) -> None:
        if 0 < self._upto < ballot.number:
            self.operations.end(self.number)
            self.parts.end(TOO_LATE)
            return
        self._version = Version(ballot.number, ballot.node)
        self.take(self._writing.step(Drawn(self.operations.now(), ballot.number, ballot.node)))


def _in_doubt(refusal: Refusal) -> Refusal:
    """Return the refusal of a write that some owners may have stored under the old placement."""
    message = f"an earlier attempt may still take effect; the last one: {refusal.message}"
    return Refusal(RefusalCode.OUTCOME_UNKNOWN, message)


class _Read(_Operation):
    """Reads keys. `places` has for each key the index in `records` where its record goes.

    If the owners answer only the first keys, it cuts `records` off before the next one.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        keys: Sequence[bytes],
        level: MapConsistency,
        parts: _Parts,
        places: Sequence[int],
        records: list[bytes | None],
    ) -> None:
        super().__init__(coordinator, level, parts)
        self._keys = keys
        self._places = places
        self._records = records

    def machine(self, number: int, placement: KeyPlacement) -> ReadOperation:
        """Make the protocol's state machine."""
        owners = placement.owners(self._keys[0])
        return ReadOperation(
            number,
            self._keys,
            epoch=placement.epoch,
            owners=owners,
            level=self.level,
            preference=self.operations.preference(owners),
            merge=merged,
            max_bytes=PIECE_BYTES,
        )

    def done(self, ending: Ending) -> None:
        """Store the records in the result of the call."""
        records, count = self._records, len(ending.records)
        if count < len(self._places):
            del records[self._places[count] :]
        for place, record in zip(self._places, ending.records, strict=False):
            if place < len(records):
                records[place] = record
        self.parts.end(None)

    def redo(self) -> None:
        """Read again under the new placement."""

        def done(outcome: Sequence[bytes | None] | Refusal) -> None:
            if isinstance(outcome, Refusal):
                self.parts.end(outcome)
            else:
                self.done(Ending(Result.DONE, tuple(outcome)))

        self.coordinator.read_piece(self.level, self._keys, done)


class _List(_Operation):
    """Lists the next keys of a partition that begin with a prefix."""

    def __init__(
        self,
        coordinator: Coordinator,
        prefix: bytes,
        after: bytes,
        limit: int,
        level: MapConsistency,
        done: Callable[[Ending | Refusal], None],
    ) -> None:
        def failed(refusal: Refusal | None) -> None:
            if refusal is not None:
                done(refusal)

        super().__init__(coordinator, level, _Parts(1, failed))
        self._page = prefix, after, limit
        self._done = done

    def machine(self, number: int, placement: KeyPlacement) -> ScanOperation:
        """Make the protocol's state machine."""
        owners = placement.owners(self._page[0])
        return ScanOperation(
            Scan(number, placement.epoch, *self._page),
            owners=owners,
            level=self.level,
            preference=self.operations.preference(owners),
        )

    def done(self, ending: Ending) -> None:
        """Hand over the keys."""
        self._done(ending)

    def redo(self) -> None:
        """List again under the new placement."""
        self.begin()
