"""The write-ahead log that all Raft groups of a node share.

Everything that a group must not forget goes through `Wal.append`. The log uses only the `Files`
port: no clock, thread or event loop. So the same code runs on a simulated disk.
"""

from quorate.runtime.wal.batches import GroupWrite
from quorate.runtime.wal.log import DEFAULT_SEGMENT_BYTES, Wal
from quorate.runtime.wal.recovery import RecoveredGroup

__all__ = ["DEFAULT_SEGMENT_BYTES", "GroupWrite", "RecoveredGroup", "Wal"]
