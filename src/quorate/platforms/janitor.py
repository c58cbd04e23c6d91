"""Kills the process groups of a parent's children when that parent dies, for whatever reason.

    python -I -S janitor.py

Each line on its standard input lists the groups that exist now. It imports only the standard
library.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress

COMMAND = (sys.executable, "-I", "-S", __file__)


def main() -> None:
    """Wait for the end of the input, and kill the groups of its last line."""
    if sys.platform != "win32":
        # A supervisor may signal all processes of a service.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        groups: list[str] = []
        for line in sys.stdin:
            groups = line.split()
        for group in groups:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(int(group), signal.SIGKILL)


if __name__ == "__main__":
    main()
