"""What the recovery of a database reports."""

from __future__ import annotations

from dataclasses import astuple, dataclass

from quorate.engines.cluster.group_recovery import GroupRecovery


@dataclass(frozen=True)
class DatabaseRecovery:
    """What a recovery of a database has done, or would do. `str` says it in sentences."""

    database: str
    source: str
    """The address of the node with the best copy."""
    last_write_ms: int
    """When the last write of that copy was made, since 1970; 0 if this is unknown."""
    lost: tuple[str, ...]
    """The nodes whose copies can't be used. They may have later writes."""
    is_done: bool = False

    def __str__(self) -> str:
        return str(GroupRecovery(*astuple(self)))
