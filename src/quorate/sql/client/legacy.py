"""Reads the refusals of nodes of earlier releases, where only the message tells what is meant."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from quorate.errors import InvalidRequest
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.versions import HOSTING, RECOVERY_VERSION
from quorate.sql.requests import NEEDS_WRITER, STREAMS_ONLY_READ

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
    """Return True if a write may be committed, though such a node has answered NOT_LEADER.

    It does that also for an entry that it has proposed.
    """
    return (
        versions.get(HOSTING, 0) < RECOVERY_VERSION
        and refusal.code is RefusalCode.NOT_LEADER
        and refusal.message not in REFUSED_UNSEEN
    )


def is_write_in_stream(error: InvalidRequest) -> bool:
    """Return whether a node of any release has refused a stream because its statement writes."""
    return error.detail == NEEDS_WRITER or (not error.detail and str(error) == STREAMS_ONLY_READ)
