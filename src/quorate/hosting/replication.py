"""The cluster's setting for the number of copies. It is a register of the replicated state.

A new cluster chooses it by its size, and raises it when it grows, until an operator sets it. A
cluster that an earlier release founded has no such register, and keeps three copies.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from quorate.errors import InvalidRequest
from quorate.hosting.peers import Peers
from quorate.hosting.replay import Replay
from quorate.kv.commands import Refusal, RefusalCode, SetSystem, internal_envelope
from quorate.kv.versions import HOSTING, MANAGED_VERSION
from quorate.protocol.raft import EntryKind, Role
from quorate.runtime.host import ProposalFailed, RaftGroup

REGISTER: Final = "copies"
COPIES: Final = 3
LARGE_COPIES: Final = 5
"""What clusters of at least so many voters choose: their store survives two failures, too."""
COPIES_MAX: Final = 9


class Setting(msgspec.Struct, array_like=True, frozen=True):
    """The value of the register."""

    copies: int = COPIES
    is_automatic: bool = False


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Setting).decode


class Replication:
    """The setting on one node. `initial` is what a new cluster begins with; 0: by its size."""

    def __init__(self, store: RaftGroup, replay: Replay, peers: Peers, *, initial: int) -> None:
        self._store = store
        self._replay = replay
        self._peers = peers
        self._initial = initial
        self._version = 0
        self._setting: Setting | None = None
        self._first: Setting | None = None
        """What this node has proposed for a new cluster, until that is committed or lost."""
        self._proposing = False
        replay.follow(REGISTER)

    @property
    def copies(self) -> int:
        """How many copies data should have, if there are so many nodes."""
        self._refresh()
        # A new cluster's leader may place data before its first setting is committed.
        setting = self._setting or self._first
        return COPIES if setting is None else setting.copies

    @property
    def is_set(self) -> bool:
        """Whether there is a setting. Then no member had a release without it at that time."""
        self._refresh()
        return self._setting is not None

    def update(self) -> None:
        """Choose the setting if this node leads. Call it after each entry and change of role."""
        self._refresh()
        raft = self._store.raft
        if self._proposing or raft.role is not Role.LEADER:
            return
        voters = raft.configuration.voters
        by_size = LARGE_COPIES if len(voters) >= LARGE_COPIES else COPIES
        if self._setting is None:
            if self._is_new():
                self._first = Setting(self._initial or by_size, not self._initial)
                self._propose(self._first)
        elif self._setting.is_automatic and self._setting.copies < by_size:  # noqa: SIM102  the rare case is the expensive one
            if self._store.is_current_leader and not self._peers.older(
                voters, HOSTING, MANAGED_VERSION
            ):
                self._propose(Setting(by_size, is_automatic=True))

    def set(self, copies: int, answer: Callable[[Refusal | None], None]) -> None:
        """Change the setting, and call `answer` once that is committed. Raises InvalidRequest."""
        self._refresh()
        if not self._store.is_current_leader:
            answer(Refusal(RefusalCode.NOT_LEADER, "this node does not lead"))
            return
        self.check(copies)
        self._propose(Setting(copies), answer)

    def check(self, copies: int) -> None:
        """Raise InvalidRequest if the members can't keep so many copies of something now."""
        if not 1 <= copies <= COPIES_MAX:
            raise InvalidRequest(
                f"the number of copies must be between 1 and {COPIES_MAX}, not {copies}"
            )
        self.require_upgraded("changing the number of copies")

    def require_upgraded(self, what: str) -> None:
        """Raise InvalidRequest if a member is known to run a release that would undo `what`."""
        configuration = self._store.raft.configuration
        older = self._peers.older(configuration.identifiers, HOSTING, MANAGED_VERSION)
        if names := [each.name for each in configuration.members if each.id in older]:
            raise InvalidRequest(
                f"{what} requires all nodes to run the new release: upgrade {', '.join(names)} "
                "first"
            )

    def _is_new(self) -> bool:
        """Return whether this leader founds the cluster, perhaps from a backup."""
        if self._version:
            return self._store.is_current_leader  # a restore has emptied the register
        log = self._store.raft.core.log
        # One entry for each election: an old cluster fails this at its first write.
        if log.evicted_index or log.last_index > self._store.raft.term + 1:
            return False
        entries = log.between(1, log.last_index)
        return not any(entry.kind is EntryKind.NORMAL for entry in entries)

    def _refresh(self) -> None:
        version, encoded = self._replay.register(REGISTER)
        if version != self._version:
            self._version = version
            self._setting = _decode(encoded) if encoded else None

    def _propose(
        self, setting: Setting, answer: Callable[[Refusal | None], None] = lambda _: None
    ) -> None:
        def done(outcome: object) -> None:
            self._proposing, self._first = False, None
            self._refresh()
            failed = isinstance(outcome, ProposalFailed) or self._setting != setting
            answer(
                Refusal(RefusalCode.UNAVAILABLE, "the setting was not saved") if failed else None
            )

        self._proposing = True
        command = SetSystem(REGISTER, self._version, _encode(setting))
        self._store.propose(internal_envelope([command]), done)
