"""The keys that the store has about files in an object store.

All begin with `ROOT`, apart from the keys of files on nodes. So no node, and no client of an
earlier release, changes a name without counting its bytes.
"""

from __future__ import annotations

from typing import Final

from quorate.files.entries import OBJECT_KEYS
from quorate.store.backup_keys import OBJECT_HOLDS

ROOT: Final = OBJECT_KEYS
NAMES: Final = ROOT + b"names/"
"""The entries: the id of the directory in hexadecimal digits, a slash, and the name."""
PERMITS: Final = ROOT + b"permits/"
TOUCHED: Final = ROOT + b"touched/"
"""For each directory a key that each change in it writes, if the store can't compare ranges."""
EXTENTS: Final = ROOT + b"extents/"
"""For each extent that has a name, how many entries have it."""
RELEASED: Final = ROOT + b"released/"
"""Lists of extents that entries have given up, and whose counts are still to be lowered."""
UNUSED: Final = ROOT + b"unused/"
"""The extents whose counts have fallen to zero, with their sizes."""
UPLOADS: Final = ROOT + b"uploads/"
"""The permits whose objects were not yet compared with the counts. Unlike permits, they stay."""
PLACES: Final = ROOT + b"places/"
"""The key of each directory, and of each file that was renamed or edited, by its identity."""
HOLDS: Final = ROOT + b"holds/"
"""Lists of the extents of open files, on leases."""
BACKUPS: Final = OBJECT_HOLDS
"""Among them, an empty key for each backup that is being saved, which may read any extent."""
ELECTION: Final = ROOT.decode() + "collector"
NONCE_BYTES: Final = 12
EXTENT_BYTES: Final = NONCE_BYTES + 8


def new_extent_id(nonce: bytes, permit: int) -> bytes:
    """Return the id of new bytes. It tells under which permit they were written."""
    return nonce + permit.to_bytes(8)


def permit_of(extent: bytes) -> int:
    """Return the number of the permit under which an extent was written."""
    return int.from_bytes(extent[NONCE_BYTES:])


def counts_of(permit: int) -> bytes:
    """Return how the keys with the counts of a permit's extents begin."""
    return EXTENTS + b"%016x/" % permit


def count_key(extent: bytes) -> bytes:
    """Return the key that says how many entries have an extent."""
    return counts_of(permit_of(extent)) + extent[:NONCE_BYTES].hex().encode()


def unused_key(extent: bytes) -> bytes:
    """Return the key that asks the collector to look at an extent."""
    return UNUSED + extent.hex().encode()


def upload_key(permit: int) -> bytes:
    """Return the key that asks the collector to look at all that was written under a permit."""
    return UPLOADS + b"%016x" % permit


def place_key(identity: bytes) -> bytes:
    """Return the key that says where a file or directory is."""
    digits = identity.hex().encode()
    # ZooKeeper suffers from very many keys in one directory.
    return PLACES + digits[:2] + b"/" + digits[2:]
