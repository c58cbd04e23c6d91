"""What the coordinator's `step` takes and returns. Times are milliseconds of a monotonic clock."""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

from quorate.codecs.kafka.error_codes import ErrorCode


class Phase(enum.Enum):
    """The state of a group, by Kafka's names."""

    EMPTY = "Empty"
    JOINING = "PreparingRebalance"
    SYNCING = "CompletingRebalance"
    STABLE = "Stable"


class Member(msgspec.Struct, frozen=True):
    """A member of a group."""

    id: str
    instance: str | None
    """The name of a static member, which keeps its assignment over a restart."""
    client_id: str
    host: str
    session_ms: int
    rebalance_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    """The assignors that it knows, each with its subscription. It prefers the first."""
    assignment: bytes = b""

    def metadata(self, protocol: str) -> bytes:
        """Return its subscription for an assignor."""
        return dict(self.protocols).get(protocol, b"")

    def only_for(self, protocol: str) -> Member:
        """Return it with one subscription. It brings the others when it joins again."""
        names = [name for name, _ in self.protocols]
        kept = names.index(protocol) if protocol in names else 0
        protocols = ((e, self.metadata(e) if at == kept else b"") for at, e in enumerate(names))
        return msgspec.structs.replace(self, protocols=tuple(protocols))


class GroupRecord(msgspec.Struct, frozen=True):
    """All that the next coordinator needs. The first member leads."""

    phase: Phase = Phase.EMPTY
    generation: int = 0
    protocol_type: str = ""
    protocol: str = ""
    members: tuple[Member, ...] = ()


class Identity(msgspec.Struct, frozen=True):
    """Who a client says that it is."""

    member: str
    instance: str | None = None
    generation: int = -1


class Join(msgspec.Struct, frozen=True):
    """A client wants to be in the next generation. Without an id, it gets `new_id`."""

    ticket: int
    """Names the request in its reply."""
    member: Member
    protocol_type: str
    new_id: str
    confirms_id: bool = False
    """Whether a new client joins again with its id, so that its retries add no members."""
    can_skip: bool = False
    """Whether a static leader can be told that the assignment stays as it is."""


class Sync(msgspec.Struct, frozen=True):
    """A member asks for its assignment. The leader brings those of all."""

    ticket: int
    who: Identity
    assignments: dict[str, bytes] = {}
    protocol: tuple[str | None, str | None] = (None, None)
    """The type and the name of the protocol that the member believes in, if it says."""


class Heartbeat(msgspec.Struct, frozen=True):
    """A member is alive, and asks whether its generation is still current."""

    ticket: int
    who: Identity


class Leave(msgspec.Struct, frozen=True):
    """A member leaves. A static one can be removed by its instance alone."""

    ticket: int
    who: Identity


class Tick(msgspec.Struct, frozen=True):
    """Time has passed."""


Event: TypeAlias = Join | Sync | Heartbeat | Leave | Tick


class Reply(msgspec.Struct, frozen=True):
    """The answer to any request."""

    error: ErrorCode = ErrorCode.NONE
    member: str = ""
    generation: int = -1
    protocol: str = ""
    leader: str = ""
    members: tuple[Member, ...] = ()
    """Only the leader gets them."""
    assignment: bytes = b""
    is_assigned: bool = False
    """Whether the leader has no assignment to compute."""


class Output(msgspec.Struct):
    """What the host must do: store the record, and only then send the replies."""

    record: GroupRecord | None = None
    replies: dict[int, Reply] = {}
    wake_at: int | None = None
    """When a `Tick` is due."""
