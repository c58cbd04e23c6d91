"""The temporary directory of a local replica. The next one deletes those of killed processes."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.platforms.file_locks import open_locked
from quorate.runtime.disk.scratch import ScratchDirectory

PREFIX: Final = "quorate-replica-"
LOCK: Final = "lock"
"""The file that is locked for as long as the directory is in use. It is empty until then."""


class ReplicaDirectory:
    """A new directory that only this user can read. It blocks, and raises OSError."""

    def __init__(self) -> None:
        self._scratch = ScratchDirectory(PREFIX)
        own = Path(self._scratch.path)
        self.file = str(own / "replica.db")
        try:
            self._lock = open_locked(own / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
            os.write(self._lock, b"1")
        except OSError:
            self._scratch.remove()
            raise
        for other in own.parent.glob(f"{PREFIX}*"):
            if other != own:
                _remove_if_abandoned(other)

    def remove(self) -> None:
        """Delete it, unless this is a forked child. Call it once."""
        os.close(self._lock)
        self._scratch.remove()


def _remove_if_abandoned(directory: Path) -> None:
    with suppress(OSError):  # it is in use, or belongs to another user
        if (directory / LOCK).stat().st_size:
            os.close(open_locked(directory / LOCK, os.O_RDWR))
            shutil.rmtree(directory)
