"""What the store keeps about backups. Clients write these keys, and nodes read them."""

from __future__ import annotations

from typing import Final

ROOT: Final = b"quorate.backups/"
LAST: Final = ROOT + b"last"
"""The moment of the last whole backup, in Unix milliseconds, as decimal digits."""
SERIES: Final = ROOT + b"series"
"""A random name for the backups of this cluster, and of those that are restored from them."""
REVISIONS_PER_MS: Final = 1_000
"""More than any cluster commits. A restore skips so many, to keep fencing tokens increasing."""
RUNNING: Final = ROOT + b"running/"
"""Below it is a key with a lease for each backup that is being saved."""
OBJECT_HOLDS: Final = b"quorate.objects/holds/backup-"
"""The same for the collectors of files in an object store, which need no rights on other keys."""
RESTORING: Final = ROOT + b"restoring"
"""The id of the backup, from the beginning of a whole restore to its end."""
RESTORING_ONE: Final = RESTORING + b"/"
"""The same for one map or prefix, which follows as `PART/NAME`."""
