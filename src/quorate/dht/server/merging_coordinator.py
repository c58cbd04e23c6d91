"""Changes values of merging maps (CRDTs): one owner applies a change, then sends it to the others.

Invariants: an owner applies a change on top of all its own earlier changes of the value; a node
that may have lost some of these becomes a new actor. A change is sent only when the value that it
is based on is on disk.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from quorate.dht.keys import FIELD, VALUE_BYTES_MAX
from quorate.dht.messages import Applied, Apply
from quorate.dht.requests import NEVER, Version
from quorate.dht.server.coordinator import DROPPED, UNPLACED, Coordinator
from quorate.dht.server.peer_requests import ask
from quorate.dht.server.replica import Replica
from quorate.errors import InvalidRequest, LimitExceeded, QuorateError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.protocol import crdt
from quorate.protocol.crdt import Actor, AddElements, Increment, RemoveField, Update
from quorate.protocol.leaderless import (
    Entry,
    MapConsistency,
    OtherView,
    decode_record,
    encode_record,
)
from quorate.protocol.paxos import Ballot
from quorate.protocol.placement.table import Owners
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.disk.storage import Storage
from quorate.runtime.ports import Randomness

INCARNATION_BITS: Final = 62

Done: TypeAlias = Callable[[Version | Refusal], None]


class MergingCoordinator:
    """Applies changes on this node if it owns the key, else forwards them to an owner."""

    def __init__(
        self,
        storage: Storage,
        replica: Replica,
        coordinator: Coordinator,
        randomness: Randomness,
        scope: TaskScope,
    ) -> None:
        self._storage = storage
        self._replica = replica
        self._coordinator = coordinator
        self._operations = coordinator.operations
        self._bits = randomness.bits
        self._scope = scope
        self._actor: Actor | None = None
        self._losses = 0
        replica.add(Apply, self._receive)

    def change(self, key: bytes, change: bytes, level: MapConsistency, done: Done) -> None:
        """Change a value; `done` gets its version once as many owners have it as `level` asks."""
        # The first row: nodes to which a key is moving don't have its value yet.
        owners = [node for node in self._owners(key)[0] if self._operations.reaches(node)]
        if self._operations.node in owners:
            self._read_and_change(key, change, level, done)
        elif owners:
            self._scope.spawn(self._forward(owners[0], key, change, level, done), "map-merge")
        else:
            done(Refusal(RefusalCode.UNAVAILABLE, "no owner of the key can be reached"))

    def join(self, key: bytes, state: bytes, level: MapConsistency, done: Done) -> None:
        """Merge a saved state into a value; newer changes are kept."""
        if not _is_state(state):
            message = "these bytes are not a value of a merging map"
            done(Refusal(RefusalCode.INVALID_REQUEST, message))
            return
        if refusal := self._coordinator.unreachable([self._owners(key)], level):
            done(refusal)
            return

        def drawn(stamp: Ballot) -> None:
            version = Version(stamp.number, stamp.node)
            record = encode_record(Entry(*version, state))
            self._coordinator.bring((key, record), level, lambda refusal: done(refusal or version))

        self._coordinator.clock.draw(0, drawn)

    def _receive(self, request: Apply, answer: Callable[[Applied], None]) -> None:
        """Change a value at another node's request."""

        def done(outcome: Version | Refusal) -> None:
            if isinstance(outcome, Refusal):
                answer(Applied(request.operation, NEVER, outcome))
            else:
                answer(Applied(request.operation, outcome))

        self._read_and_change(request.key, request.change, request.level, done)

    def _owners(self, key: bytes) -> Owners:
        return self._coordinator.placement().owners(key)

    async def _forward(
        self, owner: int, key: bytes, change: bytes, level: MapConsistency, done: Done
    ) -> None:
        epoch, asker = self._coordinator.placement().epoch, self._own_actor().incarnation
        reply = await ask(
            self._operations, owner, lambda at: Apply(at, epoch, asker, key, level, change)
        )
        if isinstance(reply, Applied):
            done(reply.refusal or reply.version)
        elif isinstance(reply, OtherView):
            done(Refusal(RefusalCode.UNAVAILABLE, UNPLACED))
        else:
            done(
                _unknown_outcome(
                    "the owner that was asked to make the change did not answer in time"
                )
            )

    def _read_and_change(
        self, key: bytes, change: bytes, level: MapConsistency, done: Done
    ) -> None:
        """Change a value. First read it from the other owners if the change removes or replaces."""
        if refusal := self._coordinator.unreachable([self._owners(key)], level):
            done(refusal)
            return
        try:
            operation = crdt.decode_operation(change)
            if not isinstance(operation, Update | RemoveField) or operation.field != FIELD:
                raise InvalidRequest(f"merging values are stored in the field {FIELD!r}")
        except QuorateError as error:
            done(refusal_of(error))
            return

        def read(records: Sequence[bytes | None] | Refusal) -> None:
            if isinstance(records, Refusal):
                done(records)
                return
            found = [(key, record) for record in records if record is not None]
            self._replica.keep(found, _nothing)
            self._draw_and_apply(key, operation, level, done)

        adds = isinstance(innermost(operation), Increment | AddElements)
        if level is MapConsistency.ONE or adds:
            self._draw_and_apply(key, operation, level, done)
        else:
            self._coordinator.read([key], level, read)

    def _draw_and_apply(
        self, key: bytes, operation: crdt.Operation, level: MapConsistency, done: Done
    ) -> None:
        held = self._storage.get(key)
        above = 0 if held is None else decode_record(held).time
        self._coordinator.clock.draw(
            above, lambda stamp: self._apply(key, operation, level, stamp, done)
        )

    def _apply(
        self,
        key: bytes,
        operation: crdt.Operation,
        level: MapConsistency,
        stamp: Ballot,
        done: Done,
    ) -> None:
        """Apply the change to the current value, without a pause in between."""
        held = self._storage.get(key)
        state = None if held is None else decode_record(held).value
        try:
            _check_size(state, operation)
            delta = crdt.apply(state, operation, self._own_actor(), stamp.number)
        except QuorateError as error:
            done(refusal_of(error))
            return
        record = encode_record(Entry(stamp.number, stamp.node, delta))

        def brought(refusal: Refusal | None) -> None:
            # The change is made here, so the caller must not believe that nothing happened.
            version = Version(stamp.number, stamp.node)
            if refusal is DROPPED:
                done(DROPPED)  # the change is gone with the map, so it may be made again
            else:
                done(version if refusal is None else _unknown_outcome(refusal.message))

        epoch = self._coordinator.placement().epoch
        # In this order: `settled` waits for the value before the change, not for the change.
        self._storage.when_durable(
            (key,), lambda: self._coordinator.bring((key, record), level, brought, epoch)
        )
        self._replica.keep(((key, record),), _nothing)

    def _own_actor(self) -> Actor:
        """Return this node's identity as a CRDT actor; a new one after it has lost data."""
        if self._actor is None or self._losses != self._replica.losses:
            self._losses = self._replica.losses
            self._actor = Actor(self._operations.node, self._bits(INCARNATION_BITS))
        return self._actor


def innermost(operation: crdt.Operation) -> crdt.Operation:
    """Return the operation inside nested field updates."""
    while isinstance(operation, Update):
        operation = operation.operation
    return operation


def _is_state(state: bytes) -> bool:
    """Return True if saved bytes can be decoded as a value."""
    try:
        return isinstance(crdt.value_of(state), dict)
    except Exception:  # noqa: BLE001  invalid bytes can raise anything
        return False


def _check_size(state: bytes | None, operation: crdt.Operation) -> None:
    grows = not isinstance(innermost(operation), crdt.RemoveElements | RemoveField)
    if grows and state is not None and len(state) > VALUE_BYTES_MAX:
        raise LimitExceeded(
            f"the value has grown to {len(state)} bytes, the limit is {VALUE_BYTES_MAX}: "
            "remove something from it, or use several keys"
        )


def _unknown_outcome(reason: str) -> Refusal:
    return Refusal(RefusalCode.OUTCOME_UNKNOWN, f"{reason}: the change may have happened")


def _nothing() -> None:
    """Do nothing: the reply waits for all owners' writes, this node's among them."""
