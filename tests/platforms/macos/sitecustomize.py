"""Makes Python on Linux look like Python on macOS, in each process with this folder in PYTHONPATH.

It hides what `tools/linux_only.py` lists, and adds macOS's own calls and limits. `sys.platform`
stays, since libraries would then load modules that don't exist here. For the same reason psutil
still reads /proc, in the place of what it asks macOS.
"""

import errno
import fcntl
import os
import selectors
import socket
import stat
import struct
import sys
import time
from functools import wraps
from types import SimpleNamespace

F_PREALLOCATE = 42
F_FULLFSYNC = 51
UNIX_ADDRESS_BYTES_MAX = 103

linux_only = {}
with open(f"{os.path.dirname(__file__)}/../../../tools/linux_only.py") as file:  # noqa: PTH120, PTH123  pathlib loads slowly
    exec(file.read(), linux_only)
HIDDEN = tuple(f"{each}/" for each in linux_only["DIRECTORIES"])
STANDARD = {"/dev/stdin": "fd/0", "/dev/stdout": "fd/1", "/dev/stderr": "fd/2"}

linux = SimpleNamespace(**vars(os), fcntl=fcntl.fcntl)


def is_hidden(path):
    if not isinstance(path, str | bytes | os.PathLike):
        return False
    if not f"{os.fsdecode(path)}/".startswith(HIDDEN):
        return False
    frame = sys._getframe()
    while frame and not frame.f_globals.get("__name__", "").startswith("psutil"):
        frame = frame.f_back
    return frame is None


def check_path(path, *_):
    if is_hidden(path):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def check_address(_, address):
    if isinstance(address, str | bytes):
        check_path(address)
        if len(os.fsencode(address)) > UNIX_ADDRESS_BYTES_MAX:
            raise OSError("AF_UNIX path too long")
    elif str(address[0]).startswith("127.") and address[0] != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, "macOS has only one loopback address")


def check_function(_, name):
    if name in linux_only["C_FUNCTIONS"]:
        raise AttributeError(f"dlsym(RTLD_DEFAULT, {name}): symbol not found")


CHECKS = {
    **dict.fromkeys(("open", "os.listdir", "os.scandir", "os.mkdir"), check_path),
    **dict.fromkeys(("socket.bind", "socket.connect"), check_address),
    "ctypes.dlsym": check_function,
}


def audit(event, arguments):
    if event in CHECKS:
        CHECKS[event](*arguments)


def hide_from(name):
    """Let a function of `os` that raises no audit event miss the hidden paths too."""
    function = getattr(os, name)

    @wraps(function)
    def checked(path, *more, **options):
        if name == "access" and is_hidden(path):
            return False
        check_path(path)
        return function(path, *more, **options)

    setattr(os, name, checked)
    for abilities in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks):
        if function in abilities:
            abilities.add(checked)


def control_file(descriptor, command, argument=0):
    if command == F_FULLFSYNC:
        return linux.fsync(descriptor)
    if command == F_PREALLOCATE:
        _, _, offset, size, _ = struct.unpack("Iiqqq", argument)
        return linux.posix_fallocate(descriptor, offset, size)
    return linux.fcntl(descriptor, command, argument)


def sendfile(target, *more):
    if not stat.S_ISSOCK(os.fstat(target).st_mode):
        raise OSError(errno.ENOTSOCK, os.strerror(errno.ENOTSOCK))
    return linux.sendfile(target, *more)


def is_descriptor(path):
    """On macOS, /dev/fd is a directory, and what it lists are no links."""
    return not isinstance(path, int) and f"{os.fsdecode(path)}/".startswith("/dev/fd/")


def lstat(path, **options):
    return (linux.stat if is_descriptor(path) else linux.lstat)(path, **options)


def readlink(path, **options):
    if is_descriptor(path):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), path)
    return STANDARD.get(os.fspath(path)) or linux.readlink(path, **options)


def sysconf(name):
    if name in linux_only["SETTINGS"]:
        raise ValueError("unrecognized configuration name")
    return linux.sysconf(name)


time.CLOCK_UPTIME_RAW, time.CLOCK_MONOTONIC_RAW = time.CLOCK_MONOTONIC_RAW, time.CLOCK_BOOTTIME
socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, control_file
os.lstat, os.readlink, os.sendfile, os.sysconf = lstat, readlink, sendfile, sysconf
for module, names in linux_only["NAMES"].items():
    found = vars(__import__(module))
    for name in names.split():
        if found.pop(name, None) is not None and name in found.get("__all__", ()):
            found["__all__"].remove(name)
if hasattr(os, "process_cpu_count"):
    os.process_cpu_count = os.cpu_count
selectors.DefaultSelector = selectors.PollSelector  # it has chosen epoll already
sys.modules.update(dict.fromkeys(linux_only["PACKAGES"]))
for name in ("access", "readlink", "stat"):
    hide_from(name)
sys.addaudithook(audit)
