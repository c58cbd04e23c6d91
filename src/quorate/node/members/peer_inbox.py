"""Decodes the messages of other nodes, and hands each to the part of the node that it is for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import msgspec

from quorate.hosting.groups.groups import Groups
from quorate.hosting.host import STORE_GROUP
from quorate.node.members.admission import CountedVoters, lacks_acknowledged
from quorate.node.members.peer_outbox import PeerOutbox
from quorate.node.wire import decode_messages
from quorate.protocol.raft.messages import AppendRequest, Heartbeat
from quorate.runtime.host import Journal, RaftGroup


class PeerInbox:
    """Receives a node's messages. `store` is the Raft group of the key-value store."""

    def __init__(
        self,
        store: RaftGroup,
        groups: Groups,
        outbox: PeerOutbox,
        journal: Journal,
        relied_on: CountedVoters,
    ) -> None:
        self._store = store
        self._groups = groups
        self._outbox = outbox
        self._journal = journal
        self._relied_on = relied_on
        self.handlers: dict[type, Callable[[int, Any], None]] = {}
        """The handler for each type of message that isn't Raft's."""
        self.takes_part = True
        """False while the node waits for its admission: then Raft's messages are dropped."""
        self.on_trouble: Callable[[int, str], None] = lambda _sender, _text: None
        """Called with a sender, and what is wrong with its messages."""
        self.on_old_copy: Callable[[], None] = lambda: None
        """Called if this node's disk lacks entries that it has acknowledged."""
        self.received_bytes: Counter[int] = Counter()
        """How many bytes came from each node."""

    def received(self, sender: int, frames: list[bytes]) -> None:
        """Decode a peer's frames and deliver their messages."""
        self.received_bytes[sender] += sum(len(frame) for frame in frames)
        if self._outbox.cut_off:
            return
        try:
            for frame in frames:
                for group, message in decode_messages(frame):
                    self._deliver(sender, group, message)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            self.on_trouble(sender, f"can't be decoded: {error}")
        # What was posted meanwhile are replies: the peer waits for them.
        self._outbox.flush()

    def _deliver(self, sender: int, group: int, message: Any) -> None:
        kind = type(message)
        handler = self.handlers.get(kind)
        if handler is not None:
            handler(sender, message)
            return
        if not self.takes_part:
            return
        if kind is AppendRequest and (self._journal.disk_full or self._journal.is_paused):
            # Don't collect in memory what the disk has no space for: the leader sends it again.
            return
        if group != STORE_GROUP:
            self._groups.deliver(sender, group, message)
            return
        try:
            self._relied_on.note(sender, message)
        except OSError as error:
            self.on_trouble(sender, f"can't be used: {error}")
            return
        if kind is Heartbeat and lacks_acknowledged(message, self._store.raft):
            self.on_old_copy()
            return
        self._store.receive(sender, message)
