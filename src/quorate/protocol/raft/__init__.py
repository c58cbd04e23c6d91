"""Raft as a pure state machine: `Raft.step(event) -> Output`.

Ongaro, "Consensus: Bridging Theory and Practice" (2014), with pre-vote, check-quorum,
pipelining, ReadIndex, leadership transfer, learners, joint consensus and chunked snapshot
installation. `step.py` lists the events, and what a host must do with the output.
"""

from typing import TYPE_CHECKING

from quorate.protocol.raft.config import RaftConfig
from quorate.protocol.raft.membership import Configuration, Member, bootstrap
from quorate.protocol.raft.messages import Entry, EntryKind, HardState, Message, SnapshotIdentity
from quorate.protocol.raft.step import Output, Role

if TYPE_CHECKING:
    from quorate.protocol.raft.machine import Raft
else:

    def __getattr__(name: str) -> object:
        """Load the protocol at its first use: clients need only the types of the members."""
        if name != "Raft":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from quorate.protocol.raft.machine import Raft

        return Raft


__all__ = [
    "Configuration",
    "Entry",
    "EntryKind",
    "HardState",
    "Member",
    "Message",
    "Output",
    "Raft",
    "RaftConfig",
    "Role",
    "SnapshotIdentity",
    "bootstrap",
]
