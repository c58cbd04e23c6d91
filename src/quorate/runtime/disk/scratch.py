"""Temporary directories that only the process that made them deletes.

A forked child inherits its parent's finalizers, and runs them when it exits. So it would delete a
`tempfile.TemporaryDirectory` that the parent still uses.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp

from quorate.runtime.interpreter.process_bound import OwningProcess


class ScratchDirectory:
    """A new temporary directory."""

    def __init__(self, prefix: str) -> None:
        self.path: str = mkdtemp(prefix=prefix)
        self._process = OwningProcess()

    def remove(self) -> None:
        """Delete it with all that it contains, unless this is a forked child."""
        if not self._process.is_current:
            return
        # `shutil.rmtree` loses a descriptor to a signal handler's exception, and may ignore it.
        for directory, _, names in os.walk(self.path, topdown=False):
            for name in names:
                with suppress(OSError):
                    Path(directory, name).unlink()
            with suppress(OSError):
                Path(directory).rmdir()


@contextmanager
def scratch_directory(prefix: str) -> Iterator[str]:
    """Give the path of a temporary directory for a `with`."""
    directory = ScratchDirectory(prefix)
    try:
        yield directory.path
    finally:
        directory.remove()
