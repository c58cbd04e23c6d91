"""What the store keeps about transactions.

A transaction has one key, and one more for each part. Its own key changes only when its phase or
its owner does. Every other write demands that it has not changed. So parts that run at the same
time don't hinder each other, and a process that has lost the transaction can't write any more.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote

import msgspec

from quorate.errors import InvalidRequest
from quorate.protocol.commit import PartProgress, PartState, Phase
from quorate.store.transaction_keys import (
    BY_EXPIRY,
    LANES,
    NAME_BYTES_MAX,
    NAMES,
    OPEN,
    PARKED,
    PARTS,
    ROWS,
    WAKE,
)
from quorate.store.types import Put

SUMMARY: Final = 0
"""The number of the part that says more about the whole transaction.

The transaction's own key can't get further fields, since nodes check its format."""
NEEDS_VALUES: Final = "quorate.transactions.values:decode"
"""The action of that part. A worker of an earlier release lacks it, and so leaves the transaction
to others instead of misreading it."""
POSTPONED: Final = "@"
"""To a worker of an earlier release, an owner that begins with this is a dead process."""
TYPED: Final = b"\xc1"
"""Precedes an encoding with extensions. No MessagePack begins with it."""
QUEUE: Final = "queue:"
"""How the target of a message begins that is the place of new elements in a queue."""
TOPIC: Final = "quorate.topic:"
KAFKA_TOPIC: Final = "quorate.kafka-topic:"
"""How the targets of batches begin, before `NAME/PARTITION`. No module has these names, so a worker
of an earlier release leaves such a transaction to others."""


class PartKind(enum.IntEnum):
    """Who commits and undoes a part."""

    CALL = 0
    """Functions or services."""
    TWO_PHASE = 1
    """A database that has prepared it."""
    UNDOABLE = 2
    """A database that has committed it, and that has the rows as they were before."""
    ROWS = 4
    """Nobody. It has the further locked rows of the part before it."""
    MESSAGE = 3
    """Nobody before the commit. Then it is sent."""
    DECIDING = 5
    """A database whose own commit decides the transaction. With the decision, it is TWO_PHASE.

    Earlier releases can't decode this kind, so none of their workers, nodes and commands takes the
    transaction for one that may be undone."""


class Transaction(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What the key of a transaction says."""

    phase: Phase
    owner: str = ""
    """The process that runs it, as the end of its key below OWNERS. Empty if none does, or
    `POSTPONED`, a time and its phase while it waits for a retry."""
    name: str = ""
    """The name that the program gave it, or empty."""
    began_ms: int = 0
    """In Unix milliseconds, by the clock of the process that began it."""
    planned: bool = False
    """Whether another process may go on with it, instead of undoing it."""
    parked: str = ""
    """Why it can't be ended without a person; empty if it can."""
    writes: int = 0
    """Counts the writes of this key, so that each one can be recognized."""

    @property
    def goes_on(self) -> bool:
        """Whether it is a plan whose steps are still to be run."""
        return self.planned and self.phase is Phase.OPEN

    @property
    def due_ms(self) -> int:
        """When a worker should take it for a retry, or 0 if it does not wait for one."""
        if not (found := re.fullmatch(POSTPONED + r"([0-9]{1,14})-([0-9])", self.owner)):
            return 0
        # The `cancel` of an earlier release changes only the phase. The undo is due at once.
        return int(found[1]) if int(found[2]) == self.phase else 1

    def postponed(self, due_ms: int) -> Transaction:
        """Return the record of this transaction while it waits for a retry."""
        return msgspec.structs.replace(self, owner=f"{POSTPONED}{due_ms}-{self.phase.value}")


class PlannedCall(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """How another process calls the action of a part that it has not begun itself."""

    results: tuple[tuple[int, int], ...] = ()
    """Places among the arguments, each with the part whose result belongs there."""
    timeout: float | None = None
    tries: int = 1
    pause: float = 0.0
    longest_pause: float = 0.0
    never_for: tuple[str, ...] = ()
    """The import paths of errors that are not worth another try."""
    needs_service: bool = False
    """What `Part.with_headers` says of the action, in the records of earlier releases."""
    tries_in_outage: int = 0
    only_for: tuple[str, ...] = ()
    """The import paths of the only errors that are, if there are any."""


class Retrying(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The failed tries of a part's action, undo or confirm. They outlive the process."""

    is_end: bool
    """Whether they were tries to undo or confirm it."""
    failures: int
    due_ms: int
    """When the next try may begin, by the store's clock."""


class Suspicion(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """How often a transaction's process has died while the same parts ran."""

    deaths: int = 0
    phase: Phase = Phase.OPEN
    parts: tuple[int, ...] = ()
    """The parts that ran each time, in that phase."""
    alone_in: str = ""
    """The owner that runs it with nothing beside it."""
    stopped: str = ""
    """The owner that was asked to stop. Its end is not the transaction's fault."""


class Part(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What the key of a part says."""

    kind: PartKind
    state: PartState
    after: tuple[int, ...] = ()
    """The parts that ran before it began."""
    action: str = ""
    """What acts: a function as `module:name`, a service's URL, or a database's name."""
    confirm: str = ""
    """What makes it final when the transaction is committed, or empty."""
    undo: str = ""
    """What undoes it, or empty."""
    arguments: bytes = b""
    """For all three, as a list that `values` has encoded."""
    result: bytes = b""
    """What the action returned, encoded. Empty if it is not known."""
    mark: str = ""
    """By which a database proves later that it has committed its branch."""
    rows: tuple[str, ...] = ()
    """The rows of a database that it has locked."""
    error: str = ""
    """Why it could not be ended until now."""
    order: str = ""
    """Messages with the same text here are sent in the order of their commits."""
    planned: PlannedCall | None = None
    """None unless the whole transaction was planned."""
    exact: bool = False
    """Whether the values have their types. Earlier releases took these from annotations."""
    timeout: float | None = None
    """Limits each try to confirm or undo it, in seconds."""
    keep_ms: int | None = None
    """In the summary: how long the transaction is remembered, unless by default."""
    parameters: tuple[tuple[str, ...], ...] = ()
    """For each of the targets, the parameters that took the arguments. Empty if unknown."""
    suspicion: Suspicion | None = None
    """In the summary, once a process has died or stopped while it ran the transaction."""
    with_headers: tuple[int, ...] = ()
    """The places of the targets for which the process that recorded it had a `Service`."""
    origin: str = ""
    """In the summary: the id of the store that began the transaction, if this one is a copy."""
    lanes: tuple[str, ...] = ()
    """Of a deciding part: the lanes of the keys that its `arguments` will write."""
    retrying: Retrying | None = None
    """Set after a failed try, if another one is to come."""
    traceback: str = ""
    """Of `error`."""

    @property
    def targets(self) -> tuple[str, str, str]:
        """What acts, confirms and undoes."""
        return self.action, self.confirm, self.undo

    def tries_so_far(self, *, is_end: bool) -> Retrying:
        """Return the failed tries of its action, or those to end it."""
        if self.retrying is not None and self.retrying.is_end == is_end:
            return self.retrying
        return Retrying(is_end, 0, 0)

    @property
    def progress(self) -> PartProgress:
        """Its place in the order of the parts."""
        return PartProgress(self.state, self.after)


class Named(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What the key of a transaction's name says."""

    id: str
    ended_ms: int = 0
    """When it was committed, in Unix milliseconds. 0 while it is open."""
    until_ms: int = 0
    """When the name is free again. 0: a day after the commit."""


class Finished(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """How a transaction has ended. Times are Unix milliseconds."""

    committed: bool
    began_ms: int
    ended_ms: int
    until_ms: int
    error: str = ""
    """Why it was undone."""
    result: bytes = b""
    planned: bool = False
    steps: tuple[tuple[int, PartKind, str], ...] = ()
    """The numbers, kinds and actions of its first parts."""
    traceback: str = ""


_transaction = msgspec.msgpack.Decoder(Transaction)
_part = msgspec.msgpack.Decoder(Part)
_named = msgspec.msgpack.Decoder(Named)
_finished = msgspec.msgpack.Decoder(Finished)
encode: Final = msgspec.msgpack.Encoder().encode


def decode_transaction(value: bytes) -> Transaction:
    """Return what the key of a transaction says."""
    return _transaction.decode(value)


def is_decided(value: bytes) -> bool:
    """Return whether the key of a transaction says that it commits."""
    return decode_transaction(value).phase is Phase.COMMITTING


def decode_part(value: bytes) -> Part:
    """Return what the key of a part says."""
    return _part.decode(value)


def decode_named(value: bytes) -> Named:
    """Return what the key of a name says."""
    return _named.decode(value)


def decode_finished(value: bytes) -> Finished:
    """Return what the key of an outcome says."""
    return _finished.decode(value)


def is_batch(part: Part) -> bool:
    """Return whether a part has messages for a topic."""
    return part.kind is PartKind.MESSAGE and part.confirm.startswith((TOPIC, KAFKA_TOPIC))


def is_for_queue(part: Part) -> bool:
    """Return whether a part is a message for a queue."""
    return part.kind is PartKind.MESSAGE and part.confirm.startswith(QUEUE)


def partition_in(part: Part) -> tuple[str, int]:
    """Return the topic and the partition that a batch is for."""
    name, _, index = part.confirm.partition(":")[2].partition("/")
    return name, int(index)


def transaction_key(identifier: str) -> bytes:
    """Return the key of a transaction."""
    return OPEN + identifier.encode()


def wake(identifier: str, transaction: Transaction) -> Put:
    """Return the write that tells workers of a transaction which is left to them."""
    return Put(WAKE, b"%s:%s" % (b"plan" if transaction.goes_on else b"end", identifier.encode()))


def woken_for(value: bytes) -> tuple[str, bool] | None:
    """Return the id in such a write, and whether it is a plan that goes on.

    Earlier releases name no transaction: then return None.
    """
    found = re.fullmatch(rb"(plan|end):([0-9a-f]{26})", value)
    return (found[2].decode(), found[1] == b"plan") if found else None


def parked_key(identifier: str) -> bytes:
    """Return the key that counts a transaction among those that need manual resolution."""
    return PARKED + identifier.encode()


def parts_prefix(identifier: str) -> bytes:
    """Return how the keys of a transaction's parts begin."""
    return b"%s%s/" % (PARTS, identifier.encode())


def part_key(identifier: str, number: int) -> bytes:
    """Return the key of a part. The keys have the order of the numbers."""
    return b"%s%06x" % (parts_prefix(identifier), number)


def name_key(name: str) -> bytes:
    """Return the key of a name. Raises InvalidRequest if it is too long."""
    if len(name.encode()) > NAME_BYTES_MAX:
        raise InvalidRequest(f"a transaction's name can be at most {NAME_BYTES_MAX} bytes")
    return NAMES + quote(name, safe=" ").encode()


def undone_key(name: str) -> bytes:
    """Return the key of the last transaction with this name that was undone."""
    return outcome_key(name, "")


def outcome_key(name: str, identifier: str) -> bytes:
    """Return the key of an outcome. It has the rights of the name, in whose key "#" is quoted."""
    return b"%s#%s" % (name_key(name) if name else NAMES, identifier.encode())


def expiry_key(until_ms: int, identifier: str) -> bytes:
    """Return the key that says when to delete an outcome. The keys have the order of the times."""
    return b"%s%013x-%s" % (BY_EXPIRY, until_ms, identifier.encode())


def lane_prefix(order: str) -> bytes:
    """Return how the keys of all messages begin that are sent one after the other."""
    return LANES + quote(order, safe=" ").encode() + b"/"


def lane_key(order: str, identifier: str, number: int) -> bytes:
    """Return the key of a message that others have to wait for."""
    return b"%s%s-%06x" % (lane_prefix(order), identifier.encode(), number)


def transaction_in_lane(key: bytes) -> str:
    """Return the id of the transaction that has written a key of a lane."""
    return key.rpartition(b"/")[2].partition(b"-")[0].decode()


def row_keys(rows: Sequence[str]) -> list[bytes]:
    """Return the keys of locked rows."""
    return [ROWS + quote(row, safe=" ").encode() for row in rows]


def is_typed(encoded: bytes) -> bool:
    """Return whether an encoding has more than plain data."""
    return encoded.startswith(TYPED)
