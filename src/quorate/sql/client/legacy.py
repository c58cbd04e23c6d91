"""Reads the refusals of nodes of earlier releases.

They answer NOT_LEADER also for an entry that they have proposed, and that may yet be committed.
Only the message tells the two apart.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.versions import HOSTING, RECOVERY_VERSION

REFUSED_UNSEEN: Final = frozenset(
    (
        "another node has this database",
        "the database has no leader now",
        "this node does not lead the database",
        "this node's disk is full",
    )
)
"""Their messages before a statement has run."""


def is_doubtful(refusal: Refusal, versions: Mapping[str, int]) -> bool:
    """Return True if a write may be committed, though such a node has answered NOT_LEADER."""
    return (
        versions.get(HOSTING, 0) < RECOVERY_VERSION
        and refusal.code is RefusalCode.NOT_LEADER
        and refusal.message not in REFUSED_UNSEEN
    )
