"""What nodes send each other about groups, besides the messages of Raft."""

from __future__ import annotations

import enum
from typing import Final, TypeAlias, get_args

import msgspec


class CreateGroup(msgspec.Struct, array_like=True, frozen=True, tag=103):
    """Asks the store's leader for a new group, because a client wants to write to it.

    From that leader, it says that the group was created.
    """

    name: str
    kind: int = 0


class Dismissed(msgspec.Struct, array_like=True, frozen=True, tag=104):
    """Notifies a node that it does not belong to a group any more."""

    group: int
    copy: int = 0
    """The `copy` of its `AskVoters`, if the group's leader has confirmed this with a quorum."""


class AskVoters(msgspec.Struct, array_like=True, frozen=True, tag=105):
    """Asks who votes in a group. Only its leader answers."""

    group: int
    copy: int = 0
    """The log number of the sender's copy, if it wants to know whether that still belongs to it."""


class Voters(msgspec.Struct, array_like=True, frozen=True, tag=106):
    """Tells the committed voters of a group."""

    group: int
    nodes: tuple[int, ...]
    learners: tuple[int, ...] = ()


class Broken(msgspec.Struct, array_like=True, frozen=True, tag=107):
    """Notifies the store's leader that the sender's copy can't be used any more."""

    group: int


class Joins(msgspec.Struct, array_like=True, frozen=True, tag=108):
    """Notifies the members of a group that the sender waits to join it, with an empty log.

    All messages that an earlier copy on that node may have sent have arrived before this one.
    """

    group: int


class WantsLead(msgspec.Struct, array_like=True, frozen=True, tag=80):
    """Asks a group's leader to hand over to the sender, which is the preferred one."""

    group: int


class AskCopy(msgspec.Struct, array_like=True, frozen=True, tag=81):
    """Asks how far a node's copy is. It may look for a majority for so many seconds."""

    group: int
    number: int
    seconds: float


class CopyState(msgspec.Struct, array_like=True, frozen=True, tag=82):
    """The answer to `AskCopy`."""

    group: int
    number: int
    is_usable: bool = False
    has_majority: bool = False
    is_intact: bool = False
    is_empty: bool = False
    """Whether no write has reached it."""
    term: int = 0
    index: int = 0
    """The last entry of its log."""


class SuccessionStep(enum.IntEnum):
    """See `staging.py`."""

    STAGE = 0
    RENEW = 1
    PUBLISH = 2
    DISCARD = 3


class Succeed(msgspec.Struct, array_like=True, frozen=True, tag=83):
    """Asks the store's leader for a step towards a group's successor, which the sender founds."""

    group: int
    step: SuccessionStep
    token: int


RecoveryMessage: TypeAlias = AskCopy | CopyState | Succeed
AboutGroup: TypeAlias = (
    Dismissed | AskVoters | Voters | Broken | Joins | WantsLead | RecoveryMessage
)
GroupMessage: TypeAlias = CreateGroup | AboutGroup
MESSAGES: Final = get_args(GroupMessage)
