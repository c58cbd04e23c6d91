"""Runs a program as if on Windows: `python windows_imitation.py CODE ARGUMENT...`.

It hides what Windows lacks. So `make test` notices a new use of it, without Wine.
"""

import asyncio
import ctypes  # noqa: F401  these choose their behaviour by the real system
import getpass  # noqa: F401
import multiprocessing.connection  # noqa: F401
import os
import select
import shutil  # noqa: F401
import signal
import socket
import ssl  # noqa: F401
import sys
import sysconfig
import time
import uuid  # noqa: F401

MISSING = {
    os: "fork register_at_fork pread preadv pwrite sendfile fdatasync posix_fadvise "
    "posix_fallocate sched_getaffinity sysconf getuid geteuid chown O_CLOEXEC O_DIRECTORY",
    select: "poll",
    signal: "SIGHUP SIGQUIT SIGKILL SIGPIPE SIGSTOP SIGCONT SIGUSR1 SIGUSR2 SIGCHLD",
    socket: "TCP_INFO",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC CLOCK_MONOTONIC_RAW clock_gettime clock_gettime_ns",
}


def not_implemented(*_: object) -> None:
    raise NotImplementedError


sysconfig.get_config_vars()
asyncio.set_event_loop(None)  # at its first use, asyncio chooses by the system too
for module, names in MISSING.items():
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count  # as wherever there is no `sched_getaffinity`
sys.modules.update(dict.fromkeys(("fcntl", "resource", "uvloop", "caio", "pwd", "termios")))
asyncio.SelectorEventLoop.add_signal_handler = not_implemented
sys.platform = "win32"
del sys.argv[0]
exec(sys.argv[0], {"__name__": "__main__"})
