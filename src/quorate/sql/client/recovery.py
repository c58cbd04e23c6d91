"""What the recovery of a database reports."""

from __future__ import annotations

from dataclasses import astuple, dataclass

from quorate.engines.cluster.group_recovery import GroupRecovery


@dataclass(frozen=True)
class DatabaseRecovery:
    """What a database recovery did, or would do. `str()` gives a readable summary."""

    database: str
    source: str
    """The address of the node with the best copy."""
    last_write_ms: int
    """The time of that copy's last write, in Unix milliseconds; 0 if unknown."""
    lost: tuple[str, ...]
    """The nodes whose copies can't be used. They may have later writes."""
    is_done: bool = False

    def __str__(self) -> str:
        return str(GroupRecovery(*astuple(self)))
