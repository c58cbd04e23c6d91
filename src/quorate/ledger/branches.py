"""How the branches of a transaction are named, and which are in the cluster's own databases."""

from __future__ import annotations

from typing import Final

from quorate.ledger.records import TOPIC, Part, PartKind
from quorate.protocol.commit import PartState

PREFIX: Final = "quorate:"
"""How the names of these databases begin among all that take part in transactions."""


def is_own(database: str) -> bool:
    """Return whether a name stands for a `Database`. Those of engines may be URLs of a cluster."""
    return database.startswith(PREFIX) and not database.startswith(f"{PREFIX}//")


def is_own_branch(part: Part) -> bool:
    """Return whether a part is a branch in the cluster's databases that a commit has to end."""
    is_open = part.state not in (PartState.ENDED, PartState.FAILED)
    return is_open and part.kind is PartKind.TWO_PHASE and is_own(part.action)


def is_held(part: Part) -> bool:
    """Return whether a part may be in the cluster's databases or topics: backups hold it back."""
    if part.kind is PartKind.MESSAGE:
        return part.confirm.startswith(TOPIC)
    # An engine with undo may reach one under any name.
    return part.kind is PartKind.UNDOABLE or (
        part.kind is PartKind.TWO_PHASE and is_own(part.action)
    )


def part_name_in(store_id: str, transaction: str, part: int) -> str:
    """Return the name in its database of a part whose record is in the store with this id."""
    return f"q-{store_id}-{transaction}-{part:x}"


def transaction_in(part_name: str) -> str:
    """Return the id of the transaction that a part's name contains."""
    return part_name.split("-")[2]
