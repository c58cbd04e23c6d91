"""Kills the process groups of a parent's children when that parent dies or freezes.

    python -I -S janitor.py

Each line on its standard input lists the groups that exist now, and the parent repeats it every
second. It imports only the standard library.
"""

from __future__ import annotations

import os
import select
import signal
import sys
from contextlib import suppress

COMMAND = (sys.executable, "-I", "-S", __file__)
HEARTBEAT_SECONDS = 1.0
MISSED_HEARTBEATS_MAX = 10
"""By then the parent's leases have ended, and others take its work. They are counted one by one,
so that a pause of the whole machine kills nothing."""


def main() -> None:
    """Kill the groups of the last line when the input ends, or when nothing comes for long."""
    if sys.platform != "win32":
        # A supervisor may signal all processes of a service.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        last_line, rest, missed, has_ended = b"", b"", 0, False
        while not has_ended:
            if select.select([0], [], [], HEARTBEAT_SECONDS)[0]:
                data = os.read(0, 65536)
                *_, last_line, rest = (last_line + b"\n" + rest + data).split(b"\n")
                missed, has_ended = 0, not data
            else:
                missed += 1
            if has_ended or missed == MISSED_HEARTBEATS_MAX:
                for group in last_line.split():
                    with suppress(ProcessLookupError, PermissionError):
                        os.killpg(int(group), signal.SIGKILL)


if __name__ == "__main__":
    main()
