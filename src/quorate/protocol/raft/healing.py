"""Lets a member take part whose disk has lost entries that it may have acknowledged.

The member knows the position of the last of them, its *floor*, and its term and vote. Until its log
reaches the floor again, it votes as if it still had these entries, and it does not campaign. So no
leader is elected without an entry that was committed with this member's help.

A leader never sends again what a follower has acknowledged. So the member begins in the next term,
which ends the term of that leader: the next one knows nothing of its followers' logs.
"""

from __future__ import annotations

from quorate.protocol.raft.core import Core
from quorate.protocol.raft.messages import HardState, HeartbeatReply


def after_loss(state: HardState, last: tuple[int, int]) -> HardState:
    """Return the state of a member that has lost entries, up to the term and index `last`."""
    return HardState(state.term + 1, floor=max(last, state.floor or last))


def promised_position(core: Core) -> tuple[int, int]:
    """Return the term and index of the last entry that a candidate has to have."""
    last = core.log.last_term, core.log.last_index
    return last if core.floor is None else max(last, core.floor)


def ask_for_election(core: Core) -> None:
    """Tell the others this member's term. A leader that rests would not learn it otherwise."""
    core.become_follower(core.term, 0)
    for node in core.others:
        core.send_after_sync(node, HeartbeatReply(core.term, 0))
