"""The process between `quorate lock` and its command. It ends all processes of the command.

On Linux it is a subreaper, so every descendant stays below it, also one that daemonizes or starts a
session. macOS has no subreapers: there it finds them with `ps`, as `Family` describes.
It has a process group of its own, so it survives when `quorate` is killed or suspended.

    python -I -S supervisor.py DESCRIPTOR GROUP CLOCK MARKER COMMAND...

GROUP is the process group of the command, or 0 for a new one. DESCRIPTOR is a pipe with a line
`SIGNAL TIME` for each order: send the signal now, and SIGKILL at that time of the clock CLOCK. With
the signal 0, the time is when the lock expires. At the end of the pipe, everything is killed.
MARKER is the result of `new_marker`.

It exits with the command's code when no descendant is left. It imports only the standard library,
since it starts for each command.
"""

from __future__ import annotations

import ctypes
import errno
import math
import os
import select
import signal
import sys
import time
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

EXIT_NOT_FOUND: Final = 127
EXIT_NOT_RUN: Final = 126
LOST_SECONDS: Final = 2.0
"""How long processes may take to end once the claim is lost, or the command has ended."""
POLL_SECONDS: Final = 0.05
IDLE_SECONDS: Final = 1.0
"""The longest wait: the timeout of `select` does not count the time that the machine sleeps."""
PR_SET_PDEATHSIG: Final = 1
PR_SET_CHILD_SUBREAPER: Final = 36
PS: Final = (
    "/bin/ps",
    "axeww",
    *(f"-o{each}=" for each in ("pid", "ppid", "pgid", "stat", "args")),
)
"""Without a dash, `e` adds the environment to the arguments."""
_prctl: Final = None if sys.platform == "win32" else getattr(ctypes.CDLL(None), "prctl", None)


def command_line(orders: int, group: int, clock: int, marker: str) -> list[str]:
    """Return what starts a supervisor, once a command is added to it."""
    return [sys.executable, "-I", "-S", __file__, *map(str, (orders, group, clock)), marker]


def new_marker() -> str:
    """Return the name of a variable by which to know a command's processes; "" if `can_adopt`."""
    return "" if can_adopt() else f"QUORATE_COMMAND_{os.urandom(8).hex()}"


def can_adopt() -> bool:
    """Return whether this system has subreapers, and shows their descendants."""
    return _prctl is not None and sys.platform == "linux" and os.access("/proc/self/stat", os.R_OK)


def adopt_orphans(*, enabled: bool) -> None:
    """Set whether this process becomes the parent of descendants whose parent has ended."""
    if _prctl is not None:
        _prctl(PR_SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0)


def descendants(*, without: Collection[int] = ()) -> dict[int, bool]:
    """Return the processes below this one, parents first, and whether each is a zombie.

    Empty unless `can_adopt`.
    """
    children: dict[int, dict[int, bool]] = {}
    names = os.listdir("/proc") if can_adopt() else ()  # noqa: PTH208  pathlib loads slowly
    for name in filter(str.isdigit, names):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:  # noqa: PTH123
            state, parent, *_ = file.read().rpartition(b")")[2].split()
            if int(name) not in without:
                children.setdefault(int(parent), {})[int(name)] = state == b"Z"
    return _below([os.getpid()], children)


def _below(parents: list[int], children: dict[int, dict[int, bool]]) -> dict[int, bool]:
    found: dict[int, bool] = {}
    while parents:
        below = children.pop(parents.pop(), {})
        found.update(below)
        parents += below
    return found


class Family:
    """The processes of a command, where orphans get another parent.

    They have the marker in their environment, are in the command's process group, or descend from
    one that was known. So only one escapes that detaches between two listings, and that also
    clears its environment or is one of the programs whose environment macOS hides.
    """

    def __init__(self, marker: str, command: int | None = None) -> None:
        self._marker = f"{marker}=".encode()
        self._command = command
        self._members = [] if command is None else [command]
        self.listed_at = time.monotonic()

    def members(self) -> list[int]:
        """Return those that still run."""
        import subprocess

        # The end of `ps` wakes the supervisor, which may ask again.
        time.sleep(max(self.listed_at + POLL_SECONDS - time.monotonic(), 0))
        try:
            table = subprocess.run(PS, capture_output=True, check=True, env={}).stdout  # noqa: S603  a constant
        except OSError, subprocess.CalledProcessError:
            return self._without_ps()
        finally:
            self.listed_at = time.monotonic()
        known: list[int] = []
        children: dict[int, dict[int, bool]] = {}
        for line in table.splitlines():
            *numbers, state = line.split(None, 4)[:4]
            process, parent, group = map(int, numbers)
            if not state.startswith(b"Z"):
                children.setdefault(parent, {})[process] = False
                if process in self._members or group == self._command or self._marker in line:
                    known.append(process)
        self._members = [*dict.fromkeys([*known, *_below(known[:], children)])]
        return self._members

    def _without_ps(self) -> list[int]:
        """Return the command's group, as `kill` names one, or else what is left of the known."""
        if self._command is not None and _exists(-self._command):
            return [-self._command]
        self._members = list(filter(_exists, self._members))
        return self._members


def _exists(process: int) -> bool:
    try:
        os.kill(process, 0)
    except OSError:
        return False
    return True


def send(processes: Collection[int], number: int) -> None:
    """Send a signal to those of some processes that still exist, and that this user may signal."""
    for process in processes:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)


def exit_code(code: int) -> int:
    """Return the exit code as shells report it: 128 plus the signal, if one ended it."""
    return code if code >= 0 else 128 - code


class _Supervisor:
    def __init__(self, command: int, clock: int, marker: str) -> None:
        self._command = command
        self._now = partial(time.clock_gettime, clock)
        self._family = Family(marker, command) if marker else None
        self._descendants = descendants if self._family is None else self._family.members
        self._code: int | None = None
        self._expires_at = math.inf
        self._kill_at = math.inf
        self._terminated = False

    def run(self, orders: int, wakeups: int) -> int:
        """Follow the orders until no descendant is left, and return the command's exit code."""
        sources, unread = [orders, wakeups], b""
        while self._reap():
            if self._family and time.monotonic() >= self._family.listed_at + IDLE_SECONDS:
                self._family.members()
            left = max(min(self._expires_at, self._kill_at) - self._now(), POLL_SECONDS)
            ready, _, _ = select.select(sources, [], [], min(left, IDLE_SECONDS))
            if wakeups in ready:
                os.read(wakeups, 4096)
            if orders in ready:
                data = os.read(orders, 4096)
                *lines, unread = (unread + data).split(b"\n")
                for number, at in map(bytes.split, lines):
                    self._obey(int(number), float(at))
                if not data:
                    sources.remove(orders)
                    self._kill_at = 0.0
            elif self._now() >= self._expires_at:
                self._expires_at = math.inf
                self._terminate()
            if self._now() >= self._kill_at:
                # Again and again: a process may fork while the others are listed.
                send(self._descendants(), signal.SIGKILL)
        assert self._code is not None
        return self._code

    def _obey(self, number: int, at: float) -> None:
        if not number:
            self._expires_at = at
            return
        self._kill_at = min(self._kill_at, at)
        self._terminated |= number == signal.SIGTERM
        send(self._descendants(), number)

    def _terminate(self) -> None:
        if not self._terminated:
            self._obey(signal.SIGTERM, math.inf)
        self._kill_at = min(self._kill_at, self._now() + LOST_SECONDS)

    def _reap(self) -> bool:
        """Collect the children that have ended. Return whether any descendant is left."""
        while True:
            try:
                process, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                if self._family is None or not self._family.members():
                    return False
                process = status = 0
            if process == self._command:
                self._code = exit_code(os.waitstatus_to_exitcode(status))
            elif not process:
                if self._code is not None:
                    self._terminate()
                return True


def given_environment() -> dict[str, str]:
    """Return the environment without the LC_CTYPE that Python sets in the C locale (PEP 538)."""
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8"):
        with suppress(OSError), open("/proc/self/environ", "rb") as file:  # noqa: PTH123
            given = os.fsdecode(file.read()).split("\0")
            del environment["LC_CTYPE"]
            pairs = (each.partition("=")[::2] for each in given)
            environment.update(pair for pair in pairs if pair[0] == "LC_CTYPE")
    return environment


def _execute(command: list[str]) -> NoReturn:
    """Do what execvp(3) does. Unlike Python's, it gives a script without `#!` to the shell."""
    environment = given_environment()
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606  running it is the purpose
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
    os.execve("/bin/sh", ["sh", "-c", 'exec "$0" "$@"', *command], environment)  # noqa: S606


def _become(command: list[str], group: int, mask: Collection[int], parent: int) -> NoReturn:
    """Run the command in this new process, with the signals that a shell would give it."""
    code = EXIT_NOT_RUN
    try:
        if _prctl is not None:
            _prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() == parent:
            os.setpgid(0, group)
            for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            _execute(command)
    except (OSError, ValueError) as error:
        print(f"quorate: can't run {command[0]}: {error}", file=sys.stderr, flush=True)  # noqa: T201  the command's stderr
        code = EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_NOT_RUN
    finally:
        os._exit(code)


def main(arguments: list[str]) -> int:
    """Run the command, and return its exit code."""
    orders, group, clock = map(int, arguments[:3])
    marker, command = arguments[3], arguments[4:]
    os.set_inheritable(orders, False)  # noqa: FBT003  it takes no keyword
    # Service managers signal all processes. This one must stay until the others have ended.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() - {signal.SIGCHLD})
    os.setpgid(0, 0)
    adopt_orphans(enabled=not marker)
    wakeups, waker = os.pipe()
    os.set_blocking(waker, False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(waker, warn_on_full_buffer=False)
    own = os.getpid()
    child = os.fork()
    if not child:
        if marker:
            os.environ[marker] = "1"
        _become(command, group, mask, own)
    return _Supervisor(child, clock, marker).run(orders, wakeups)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
