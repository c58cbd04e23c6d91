"""Turns a failed proposal into the refusal that a client gets, for the store and all groups."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol.raft.step import RejectReason
from quorate.runtime.host import ProposalFailed

Proposals: TypeAlias = Sequence[tuple[int, bytes]]
"""Entries that replicas have proposed, each after its index."""


def refusal_for(failure: ProposalFailed) -> Refusal:
    """Return a refusal whose code is OUTCOME_UNKNOWN if and only if the entry may yet commit."""
    if failure.placed:
        return Refusal(RefusalCode.OUTCOME_UNKNOWN, f"{failure}: it may have happened")
    if failure.reason is RejectReason.OVERLOADED:
        return Refusal(RefusalCode.UNAVAILABLE, str(failure))
    return Refusal(RefusalCode.NOT_LEADER, str(failure))
