"""Decodes the requests of clients and the messages of nodes, for the node and all its services.

The import fails if two types have the same tag.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import reduce
from operator import or_
from typing import Any, Final

import msgspec

from quorate.hosting.groups.messages import GroupMessage
from quorate.hosting.placement import RingMessage
from quorate.kv.requests import Request
from quorate.kv.versions import HOSTING, HOSTING_VERSION
from quorate.node.disk.reserve import DiskIsFull
from quorate.node.members.clocks import ClockReading
from quorate.node.members.gossip import Gossiped
from quorate.node.members.newer_accounts import AccountsSent, WantsAccounts
from quorate.node.monitoring.survey import SurveyMessage
from quorate.node.services import SERVICES
from quorate.protocol.raft import Message
from quorate.protocol.raft.messages import AppendRequest, CommitAdvanced, SnapshotChunk


def _union(kinds: Iterable[Any]) -> Any:
    return reduce(or_, kinds)


_REQUEST: Final = _union((Request, *(kind for each in SERVICES for kind in each.requests)))
_OWN_MESSAGES: Final = (
    Message,
    Gossiped,
    ClockReading,
    RingMessage,
    GroupMessage,
    SurveyMessage,
    DiskIsFull,
    WantsAccounts,
    AccountsSent,
)
_MESSAGE: Final = _union((*_OWN_MESSAGES, *(kind for each in SERVICES for kind in each.messages)))
_FRAME: Final[Any] = list[tuple[int, _MESSAGE]]  # type: ignore[valid-type]  # built at run time

decode_request: Final[Callable[[Any], Any]] = msgspec.msgpack.Decoder(_REQUEST).decode
decode_messages: Final[Callable[[Any], list[tuple[int, Any]]]] = msgspec.msgpack.Decoder(
    _FRAME
).decode
"""Returns the messages of a frame, each with the number of its group."""

RECOVERY_MESSAGES: Final[frozenset[type]] = frozenset(
    (SnapshotChunk, *(kind for each in SERVICES for kind in each.bulk_messages))
)
ORDERED_MESSAGES: Final[frozenset[type]] = frozenset(
    (AppendRequest, CommitAdvanced, *(kind for each in SERVICES for kind in each.ordered_messages))
)
UNORDERED_MESSAGES: Final = frozenset(kind for each in SERVICES for kind in each.unordered_messages)
VERSIONS: Final = {HOSTING: HOSTING_VERSION} | {each.name: each.version for each in SERVICES}
"""What a node announces in its handshake."""
