"""The requests of clients for the key-value store, and the answers of nodes.

One frame has one of these messages. The client chooses `id`, and the answer repeats it. The id of a
watch identifies it as long as it is open.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from quorate.kv.commands import Alarm, Refusal
from quorate.store.accounts import AccountList
from quorate.store.health import ClusterHealth
from quorate.store.types import (
    Get,
    KeyValue,
    LeaseStatus,
    Range,
    RangeResult,
    ReadConsistency,
    WatchBatch,
    WatchRequest,
)

TICKET_BYTES: Final = 16
Ticket: TypeAlias = Annotated[bytes, msgspec.Meta(max_length=TICKET_BYTES)]


class Write(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """Append commands to the log. The fields are those of an `Envelope`."""

    id: int
    session: int
    birth: int
    sequence: int
    acked_upto: int
    body: bytes


class ReadAll(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """Run several reads with one quorum round."""

    id: int
    consistency: ReadConsistency
    operations: tuple[Get | Range, ...]


class KeepAlive(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """Renew leases. The answer has the ttl of each in ms, or 0 if it has ended."""

    id: int
    leases: tuple[int, ...]


class TimeToLive(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """Ask for the remaining time of a lease, and for its keys.

    The keys are shown only to users who may read all of them.
    """

    id: int
    lease: int
    keys: bool = True


class OpenWatch(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """Open a watch."""

    id: int
    request: WatchRequest


class CloseWatch(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """Close a watch. There is no answer."""

    id: int


class AskMembers(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """Ask for the members of the cluster."""

    id: int


class ChangeMembers(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """Change the members of the cluster. `change` is an encoded `Change` of Raft."""

    id: int
    change: bytes
    force: bool = False
    """Whether a member that is down is removed even if data is lost with it."""


class TransferLeadership(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    """Make another member the leader. If `target` is 0, the leader chooses it."""

    id: int
    target: int


class AskStatus(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """Ask for the status of a node, or for its metrics.

    Older releases don't know `metrics`, and answer with their status.
    """

    id: int
    metrics: bool = False


class SaveSnapshot(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """Ask for a snapshot of the state: a `SnapshotStart`, then `SnapshotPart`s."""

    id: int


class AskLeases(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """Ask for the ids of all leases."""

    id: int


class AskChallenge(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """Ask for the challenge that a user must answer to log in."""

    id: int
    user: str


class LogIn(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """Log in by answering the last challenge of this connection."""

    id: int
    user: str
    proof: bytes


class ShowToken(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """Log in with a token. The answer has a new one, or the same if it is a provider's."""

    id: int
    token: str

    def __repr__(self) -> str:
        return f"ShowToken(id={self.id})"


class Vouch(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    """Log in as a user whose certificate another member checked. Only members may do this."""

    id: int
    user: str


class AskAccounts(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=17):
    """Ask for the users and roles."""

    id: int


class AskAlarms(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=18):
    """Ask for the raised alarms."""

    id: int


class AskGossip(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=19):
    """Ask for the nodes that a node knows by gossip, with their states."""

    id: int


class AskRing(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=20):
    """Ask which nodes hold the data of maps. The first request makes the cluster place it."""

    id: int


class PlaceNode(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=21):
    """Set how much of the maps a member holds, and in which failure zone it is.

    A member with weight 0 gives all its data to others. None leaves a setting unchanged.
    """

    id: int
    node: int
    weight: float | None = None
    zone: str | None = None


class AskHealth(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=22):
    """Ask a node to survey all members, and to report the cluster's health. It needs no leader."""

    id: int


class SetCopies(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=23):
    """Set how many copies maps, databases and files have."""

    id: int
    copies: int


class OfferLine(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=24):
    """Offer this connection as a direct line. The `ticket` is a secret of the client."""

    id: int
    ticket: Ticket


class AttachLine(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=25):
    """Make the connection that was offered with a ticket the direct line of this one."""

    id: int
    ticket: Ticket


class Recall(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=26):
    """Answer here the request that has the id `number` on the line, or run it if it is not in."""

    id: int
    ticket: Ticket
    number: int
    request: bytes
    """The same request, encoded with this `id`."""


class RecoverGroup(msgspec.Struct, array_like=True, frozen=True):
    """Replace a Raft group that has lost its majority by its best copy; without `force`, find that.

    Each kind of data has a subclass with a tag. The answer is `GroupRecovered`.
    """

    id: int
    name: str
    force: bool
    seconds: float
    """How long the copies may look for a majority."""


Request: TypeAlias = (
    Write
    | ReadAll
    | KeepAlive
    | TimeToLive
    | OpenWatch
    | CloseWatch
    | AskMembers
    | ChangeMembers
    | TransferLeadership
    | AskStatus
    | SaveSnapshot
    | AskLeases
    | AskChallenge
    | LogIn
    | ShowToken
    | Vouch
    | AskAccounts
    | AskAlarms
    | AskGossip
    | AskRing
    | PlaceNode
    | AskHealth
    | SetCopies
    | OfferLine
    | AttachLine
    | Recall
)


class Written(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """The outcomes of a `Write`, encoded, in the order of its commands."""

    id: int
    outcomes: bytes


class ReadDone(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """The results of a `ReadAll`, in order."""

    id: int
    results: tuple[KeyValue | RangeResult | Refusal | None, ...]


class KeptAlive(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """The ttl of each lease in ms, or 0 if it has ended."""

    id: int
    ttls_ms: tuple[int, ...]


class LeaseAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """The remaining time of a lease, and its keys."""

    id: int
    status: LeaseStatus


class WatchOpened(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """The watch is open, and delivers changes from `revision` on."""

    id: int
    revision: int


class WatchEvents(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """New events, for each watch of this connection that matches them."""

    batches: tuple[tuple[int, WatchBatch], ...]


class MemberStatus(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One member, as the answering node sees it."""

    id: int
    name: str
    address: str
    part: str


class Members(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """The members of the cluster. `leader` is an id, or 0 while none is known."""

    id: int
    cluster_id: int
    leader: int
    members: tuple[MemberStatus, ...]


class Done(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """The request succeeded."""

    id: int


class Status(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    """The status of a node. Sizes are in bytes."""

    id: int
    cluster_id: int
    node_id: int
    name: str
    role: str
    term: int
    leader: int
    commit_index: int
    applied_index: int
    revision: int
    store_bytes: int
    version: str
    healthy: bool
    etcd: str = ""
    """The address of this node's etcd API, or empty if it has none."""
    quota_bytes: int = 0
    """The largest `store_bytes`; 0 from older releases."""
    http: str = ""
    """The address of this node's HTTP port, or empty if it has none."""
    time_ms: int = 0
    """The node's clock, in Unix milliseconds; 0 from older releases."""
    fault: str = ""
    """Why it is not healthy. Empty from older releases, where the reason is a full disk."""
    services: dict[str, int] = {}
    """The version of each service that the node hosts. Empty from older releases."""
    gateways: dict[str, str] = {}
    """The address of each gateway that the node serves, as clients are to be told."""
    relied_on: tuple[int, ...] = ()
    """The members whose votes or copies this node has counted. They can't start empty again."""
    agreed_ms: tuple[int, int] | None = None
    """The earliest and the latest that the time may be, by the clocks of most nodes. None until the
    node has heard a majority, and from older releases."""
    is_replicating: bool = False
    """Whether writes are waiting for a link to another node, and advancing."""
    is_committing: bool = False
    """Whether one of them is known to be of the client that asks."""


class Metrics(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=19):
    """The metrics of a node: the names, with labels, and the values of its page /metrics."""

    id: int
    values: dict[str, float]


class SnapshotPart(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """A part of a snapshot. The last part is empty."""

    id: int
    data: bytes


class SnapshotStart(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """Describes the snapshot that follows: its last log entry, and the encoded configuration."""

    id: int
    index: int
    term: int
    configuration: bytes


class LeaseList(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """The ids of all leases, sorted by their ends."""

    id: int
    leases: tuple[int, ...]


class Challenge(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """The challenge to answer for a login: see `passwords`."""

    id: int
    salt: bytes
    cost: int
    nonce: bytes


class Token(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """The login succeeded. The token allows further logins for a limited time."""

    id: int
    token: str
    user: str = ""
    """Empty from older releases."""
    seconds: float = 0.0
    """How long the login lasts, if it is by a provider's token; else 0."""

    def __repr__(self) -> str:
        return f"Token(id={self.id})"


class Accounts(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """The users and roles that the caller may see."""

    id: int
    book: AccountList


class Alarms(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    """The raised alarms."""

    id: int
    alarms: tuple[Alarm, ...]


class GossipMember(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node knows about another one by gossip, or about itself."""

    id: int
    name: str
    address: str
    state: str
    """alive, suspect, dead or left."""
    incarnation: int
    since_ms: int
    """When the answering node saw the change to this state, in Unix milliseconds."""
    load: float
    """The share of one CPU core that it used recently."""
    healthy: bool
    version: str


class GossipMembers(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=17):
    """The nodes that the answering node knows by gossip, including nodes that are gone."""

    id: int
    members: tuple[GossipMember, ...]


class RingView(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=18):
    """Which nodes hold the partitions of maps, encoded. If it is empty, ask again soon."""

    id: int
    view: bytes


class HealthReport(msgspec.Struct, array_like=True, frozen=True, tag=20):
    """The health of the cluster."""

    id: int
    health: ClusterHealth


class GroupRecovered(msgspec.Struct, array_like=True, frozen=True, tag=21):
    """The answer to `RecoverGroup`. Without a `source`, nothing was done."""

    id: int
    group: int = 0
    """The number of the group that had the name; 0 if none had."""
    has_majority: bool = False
    source: str = ""
    """The address of the node with the best copy."""
    last_write_ms: int = 0
    lost: tuple[str, ...] = ()
    """The addresses of the group's nodes that have no usable copy."""
    gaps: tuple[str, ...] = ()
    """What is damaged in the best copy."""


class Failed(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=50):
    """The request failed. For a write, UNAVAILABLE and NOT_LEADER mean that nothing happened."""

    id: int
    refusal: Refusal
    leader: str = ""


Response: TypeAlias = (
    Written
    | ReadDone
    | KeptAlive
    | LeaseAnswer
    | WatchOpened
    | WatchEvents
    | Members
    | Done
    | Status
    | SnapshotStart
    | SnapshotPart
    | LeaseList
    | Challenge
    | Token
    | Accounts
    | Alarms
    | GossipMembers
    | RingView
    | Metrics
    | HealthReport
    | Failed
)

encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(Request).decode
decode_response = msgspec.msgpack.Decoder(Response).decode
