"""Where the store keeps transactions. Programs write these keys, and nodes check their rights."""

from __future__ import annotations

from typing import Final

ROOT: Final = b"quorate.transactions/"
"""How all keys of transactions begin."""
OPEN: Final = ROOT + b"open/"
"""Below it is the key of each transaction that has not ended."""
PARTS: Final = ROOT + b"parts/"
OWNERS: Final = ROOT + b"owners/"
"""Below it is a key with a lease for each process that runs transactions."""
WAKE: Final = OWNERS + b"!"
"""Writing this key lets workers look at the transaction that its value names, or else at all."""
HOLD: Final = OWNERS + b"!backup"
"""While it exists, the records of transactions in the cluster's databases don't change, and no
transaction of a Kafka client commits.

Every user who may run transactions can read it here."""
NAMES: Final = ROOT + b"names/"
"""Below it are the names of transactions that must not run again."""
ENDED: Final = ROOT + b"ended/"
"""Below it are indexes of finished transactions. Each value is a name: rights depend on it."""
BY_ID: Final = ENDED + b"id/"
BY_EXPIRY: Final = ENDED + b"until/"
STORE: Final = ROOT + b"store"
"""A random number that tells this store from others, in the names of branches."""
PARKED: Final = ROOT + b"parked/"
"""Below it is a key for each transaction that needs manual resolution, so that they can be
counted."""
LANES: Final = ROOT + b"lanes/"
"""Below it is a key for each message that others have to wait for."""
ROWS: Final = ROOT + b"rows/"
"""Below it is a key for each locked row of a database."""
NAME_BYTES_MAX: Final = 1024
