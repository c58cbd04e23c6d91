"""What a service may know of the key-value store on its node, and how it changes that."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from quorate.errors import NotLeader, OutcomeUnknown, Unavailable
from quorate.hosting.proposals import refusal_for
from quorate.kv.accounts import Rights
from quorate.kv.commands import internal_envelope
from quorate.kv.history import History
from quorate.kv.refusals import error_of
from quorate.kv.scopes.directory_rules import DirectoryRules
from quorate.protocol.raft.membership import Configuration
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.host import ProposalFailed, RaftGroup
from quorate.store.port import Limits
from quorate.store.types import Commit, Compare, KeyValue, Operation


class StoreState(Protocol):
    """The store's keys as this node has applied them. Services only read them."""

    @property
    def history(self) -> History:
        """The keys and their versions. A snapshot replaces this object."""

    @property
    def revision(self) -> int:
        """That of the last change."""

    @property
    def limits(self) -> Limits:
        """The limits for commands, with the quota that the log has set."""

    def system(self, name: str) -> tuple[int, bytes] | None:
        """Return the version and the value of a register, if it was ever written."""

    def directory_rules(self, rights: Rights) -> DirectoryRules:
        """Return what a user may do with the files of top directories."""

    def guarded_by(self, extent: bytes) -> list[KeyValue]:
        """Return the entries that have some bytes, if any file may be under object lock."""


class StoreView:
    """The store's Raft group on one node."""

    def __init__(self, group: RaftGroup) -> None:
        self._group = group

    @property
    def leader(self) -> int:
        """The node that leads, or 0."""
        return self._group.raft.leader

    @property
    def leads(self) -> bool:
        """Whether this node leads, and has applied all that earlier leaders committed."""
        return self._group.is_current_leader

    @property
    def term(self) -> int:
        """The current term on this node."""
        return self._group.raft.core.term

    @property
    def configuration(self) -> Configuration:
        """The members of the cluster."""
        return self._group.raft.configuration

    def propose(self, operations: Sequence[Operation], compares: Sequence[Compare] = ()) -> None:
        """Change the store if this node leads it, without waiting for the outcome."""
        command = Commit(tuple(compares), tuple(operations))
        self._group.propose(internal_envelope([command]), lambda _: None)

    async def commit(self, operations: Sequence[Operation]) -> bool:
        """Change the store like `require_commit`. False: it is not known to be changed."""
        with suppress(NotLeader, Unavailable, OutcomeUnknown):
            await self.require_commit(operations)
            return True
        return False

    async def require_commit(self, operations: Sequence[Operation]) -> None:
        """Change the store, on its leader. Raises NotLeader, Unavailable and OutcomeUnknown."""
        if not self.leads:
            raise NotLeader("this node does not lead the cluster")
        propose = partial(self._group.propose, internal_envelope([Commit((), tuple(operations))]))
        if isinstance(outcome := await result_of(propose), ProposalFailed):
            raise error_of(refusal_for(outcome))
