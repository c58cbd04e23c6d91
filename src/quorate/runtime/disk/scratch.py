"""Temporary directories that only the process that made them deletes.

A forked child inherits its parent's finalizers, and runs them when it exits. So it would delete a
`tempfile.TemporaryDirectory` that the parent still uses.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from shutil import rmtree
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
        try:
            rmtree(self.path)
        except OSError:
            # Not at once: on Python 3.11 this would also ignore a signal handler's exception.
            rmtree(self.path, ignore_errors=True)


@contextmanager
def scratch_directory(prefix: str) -> Iterator[str]:
    """Give the path of a temporary directory for a `with`."""
    directory = ScratchDirectory(prefix)
    try:
        yield directory.path
    finally:
        directory.remove()
