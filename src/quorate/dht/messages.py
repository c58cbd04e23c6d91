"""Messages between nodes about maps: requests to the owners of keys, and their replies.

A request has the number of the operation that it belongs to, and the epoch of the key placement
that the sender knows.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from quorate.dht.functions import ValueEncoding
from quorate.dht.requests import Version
from quorate.kv.commands import Refusal
from quorate.protocol import leaderless, paxos


class PaxosRequest(msgspec.Struct, frozen=True, array_like=True, tag=120):
    """A Paxos proposer's request for one key."""

    operation: int
    key: bytes
    request: paxos.Request


class PaxosReply(msgspec.Struct, frozen=True, array_like=True, tag=121):
    """A Paxos acceptor's reply."""

    operation: int
    reply: paxos.Reply


class Decision(msgspec.Struct, frozen=True, array_like=True, tag=135):
    """The value that Paxos decided for a key. Acceptors store it and don't reply."""

    key: bytes
    proposal: paxos.Proposal
    epoch: int = 0
    """That of the proposer, so that a late decision can't undo a drop. 0 from older nodes."""


class Compare(msgspec.Struct, frozen=True, array_like=True, tag=122):
    """Asks for the digests of partitions, each over the records written until a hybrid time."""

    operation: int
    epoch: int
    partitions: tuple[int, ...]
    upto: int


class Compared(msgspec.Struct, frozen=True, array_like=True, tag=123):
    """The digests of the partitions, and the owner's clock in Unix milliseconds."""

    operation: int
    digests: tuple[int, ...]
    wall_ms: int
    is_damaged: bool = False
    """Whether the owner's disk has lost records, which it has not fetched again yet."""


class ListDigests(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=124):
    """Asks for the digest of each record of a partition, beginning after the key `after`."""

    operation: int
    epoch: int
    partition: int
    after: bytes


class DigestPage(msgspec.Struct, frozen=True, array_like=True, tag=125):
    """The next keys with their digests; `more` if the page was full."""

    operation: int
    digests: tuple[tuple[bytes, int], ...]
    more: bool


class Close(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=126):
    """Tells an owner to refuse writes from `floor` or before, unless another owner sends them."""

    operation: int
    epoch: int
    partition: int
    floor: int


class Purge(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=127):
    """Tells an owner to drop tombstones up to `floor`: until then all owners store the same."""

    operation: int
    epoch: int
    partition: int
    floor: int


class StoreHint(msgspec.Struct, frozen=True, array_like=True, tag=134):
    """Hands records to a node that keeps them for an unreachable owner (hinted handoff)."""

    operation: int
    epoch: int
    node: int
    records: tuple[tuple[bytes, bytes], ...]


class Copy(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=128):
    """Asks for the records of a partition, beginning after the key `after`."""

    operation: int
    epoch: int
    partition: int
    after: bytes
    others: tuple[int, ...] = ()
    """Partitions to go on with, as far as the answer has space. Older nodes ignore them."""
    repairs: bool = False
    """Whether a damaged owner asks. Only then does another damaged one send what it has."""


class Copied(msgspec.Struct, frozen=True, array_like=True, tag=129):
    """The next records as the owner stores them; `more` if others of the last partition follow."""

    operation: int
    records: tuple[tuple[bytes, bytes], ...]
    more: bool
    partitions: int = 1
    """How many of the partitions these are."""


class Apply(msgspec.Struct, frozen=True, array_like=True, tag=130):
    """Asks an owner to change a merging value (CRDT) in its own replica."""

    operation: int
    epoch: int
    asker: int
    """A number unique to the asking process: with `operation` it identifies retried requests."""
    key: bytes
    level: leaderless.MapConsistency
    change: bytes


class Applied(msgspec.Struct, frozen=True, array_like=True, tag=131):
    """The version that the change created, or the refusal."""

    operation: int
    version: Version
    refusal: Refusal | None = None


class Index(msgspec.Struct, frozen=True, array_like=True):
    """Names a secondary index: a map, and the function whose results are indexed."""

    prefix: bytes
    function: str
    form: ValueEncoding


class SeekIndex(msgspec.Struct, frozen=True, array_like=True, tag=132):
    """Asks for the keys that an index has under `value`, beginning after the key `after`."""

    operation: int
    epoch: int
    index: Index
    value: bytes
    after: bytes


class IndexPage(msgspec.Struct, frozen=True, array_like=True, tag=133):
    """The next keys in order, `more` if the page was full; or the refusal."""

    operation: int
    keys: tuple[bytes, ...]
    more: bool = False
    refusal: Refusal | None = None


class SeekWitnesses(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=136):
    """Asks for keys that have a value: those of the map with `prefix`, or one of each map."""

    operation: int
    epoch: int
    prefix: bytes
    after: bytes
    """`Witnesses.last` of the reply before, empty at first."""


class Witnesses(msgspec.Struct, frozen=True, array_like=True, tag=137):
    """The next keys; `more` if the search has not ended, even if it has found none so far."""

    operation: int
    keys: tuple[bytes, ...]
    last: bytes
    more: bool


Request: TypeAlias = (
    leaderless.Request
    | PaxosRequest
    | Compare
    | ListDigests
    | Close
    | Purge
    | Copy
    | Apply
    | SeekIndex
    | StoreHint
    | SeekWitnesses
)
Reply: TypeAlias = (
    leaderless.Reply | PaxosReply | Compared | DigestPage | Copied | Applied | IndexPage | Witnesses
)
Message: TypeAlias = Request | Decision | Reply
REQUESTS = (
    leaderless.Store,
    leaderless.Keep,
    leaderless.Fetch,
    leaderless.Scan,
    PaxosRequest,
    Compare,
    ListDigests,
    Close,
    Purge,
    Copy,
    Apply,
    SeekIndex,
    StoreHint,
    SeekWitnesses,
)
MESSAGES = (
    *REQUESTS,
    Decision,
    leaderless.Stored,
    leaderless.Fetched,
    leaderless.Scanned,
    leaderless.OtherView,
    PaxosReply,
    Compared,
    DigestPage,
    Copied,
    Applied,
    IndexPage,
    Witnesses,
)


class StoredValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value of a serial map as Paxos stores it. `expires_ms` is 0 if it never expires."""

    value: bytes
    expires_ms: int = 0


encode_stored = msgspec.msgpack.Encoder().encode
decode_stored = msgspec.msgpack.Decoder(StoredValue).decode
