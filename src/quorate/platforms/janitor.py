"""Kills the sessions of a parent's children when that parent dies or freezes.

    python -I -S janitor.py

Each line on its standard input lists the sessions that exist now, and the parent repeats it every
second. It imports only the standard library.
"""

from __future__ import annotations

import os
import select
import signal
import sys
from contextlib import suppress

COMMAND = (sys.executable, "-I", "-S", __file__)
PS = ("/bin/ps", "ax", "-opid=")
HEARTBEAT_SECONDS = 1.0
MISSED_HEARTBEATS_MAX = 6
"""Soon after, the lease of a frozen worker may end, and others take its tasks. They are counted
one by one, so that a pause of the whole machine kills nothing."""


def main() -> None:
    """Kill the sessions of the last line when the input ends, or when nothing comes for long."""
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
                kill_sessions(*map(int, last_line.split()))


def kill_sessions(*leaders: int) -> None:
    """Kill what is left of the sessions that some processes have started. Not on Windows."""
    if sys.platform != "win32":
        killed: set[int] = set()
        groups = set(leaders)
        while groups:  # a process may start another group until it is killed
            for group in groups:
                with suppress(ProcessLookupError, PermissionError):  # macOS refuses zombies
                    os.killpg(group, signal.SIGKILL)
            killed |= groups
            groups = set()
            for process in _all_processes():
                with suppress(ProcessLookupError, PermissionError):
                    if os.getsid(process) in leaders:
                        groups.add(os.getpgid(process))
            groups -= killed


def _all_processes() -> list[int]:
    names: list[str] = []
    with suppress(OSError):
        if sys.platform == "linux":
            names = os.listdir("/proc")  # noqa: PTH208  pathlib loads slowly
        else:
            import subprocess

            names = subprocess.run(PS, capture_output=True, check=False, text=True).stdout.split()  # noqa: S603  a constant
    return [int(name) for name in names if name.isdigit()]


if __name__ == "__main__":
    main()
