"""The versions of what all services of a node share. Nodes announce theirs to peers and clients."""

from __future__ import annotations

from typing import Final

HOSTING: Final = "hosting"
"""Stands beside the names of the services."""
MANAGED_VERSION: Final = 1
"""Reports of health, the setting of copies, the deletion of groups, and scoped rights."""
HEALING_VERSION: Final = 2
"""Tables whose checksums cover the keys, and surveys of the links between nodes."""
RECOVERY_VERSION: Final = 3
"""Online recovery of all groups, leaders that spread, and accounts for full nodes. NOT_LEADER
means that nothing was done, also for databases."""
CLOCKS_VERSION: Final = 4
"""Nodes send each other the readings of their clocks."""
LOCKS_VERSION: Final = 5
"""The store enforces S3's object lock, and the other rules of buckets."""
RECEIPTS_VERSION: Final = 6
"""Links between nodes confirm what has arrived, and carry large messages in fragments."""
HOSTING_VERSION: Final = RECEIPTS_VERSION
