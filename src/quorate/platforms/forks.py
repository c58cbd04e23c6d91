"""Keeps imports and process-wide locks usable in a forked child, which has only one thread.

Python locks a module while a thread imports it. A child inherits that lock and half of the module,
but not the thread, so its own import would wait for ever. We import on first use, in any thread.
So a fork first waits for our imports, and the child forgets those that did not finish.

A child also loses its copies of the clients' connections, so nothing that it does can reach them.
"""

from __future__ import annotations

# These two take a lock before each fork. The last hook that was registered runs first, so ours
# waits while their locks are still free: the import that it waits for may need them.
import concurrent.futures.thread  # noqa: F401  for its hook
import logging  # noqa: F401  for its hook
import os
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from threading import get_ident
from types import FrameType
from typing import Any, Final

STALLED_SECONDS: Final = 5.0
"""A fork stops waiting for an import that makes no progress: it may wait for the forking thread."""
CHECK_SECONDS: Final = 0.001
_IMPORTING: Final = ("_find_and_load", "_lock_unlock_module")
"""The functions of `importlib` that lock the module in their argument `name`."""

count = 0
"""How many forks led to this process. Asking the system for its number takes longer."""
_foreign: Final[set[str]] = set()
"""The modules that the program itself was importing at the fork. They are not ours to repair."""
_connections: Final[dict[int, int]] = {}
"""The inode of each connection, by its descriptor. Another file may have that number by now."""


def free_in_child(lock: Any) -> None:
    """Unlock a process-wide `Lock` or `RLock` in each forked child, where its holder is gone."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=lock._at_fork_reinit)  # noqa: SLF001  as `logging` does


def keep_from_children(descriptor: int) -> None:
    """Let forked children find a connection ended, while it stays open in this process."""
    if hasattr(os, "register_at_fork"):
        with suppress(OSError):  # it is lost already
            _connections[descriptor] = os.fstat(descriptor).st_ino


def _end_connections() -> None:
    if not _connections:
        return
    import socket  # loaded already, since a connection exists

    ended, other = socket.socketpair()
    other.close()
    with ended:
        ended.setblocking(False)  # noqa: FBT003  it takes no keyword
        for descriptor, inode in _connections.items():
            with suppress(OSError):
                # Without an inode, as for TCP on macOS, it can't be told from a later socket.
                if inode and os.fstat(descriptor).st_ino == inode:
                    # Not closed: its inherited owner would close the number again.
                    os.dup2(ended.fileno(), descriptor, inheritable=False)
    _connections.clear()


def _imports_of(innermost: FrameType | None) -> Iterator[tuple[str, bool]]:
    """Yield the modules that a thread is importing, and whether Quorate has asked for each."""
    frames = []
    while innermost is not None:
        frames.append(innermost)
        innermost = innermost.f_back
    is_ours = False
    for frame in reversed(frames):
        code = frame.f_code
        if code.co_name in _IMPORTING and "importlib" in code.co_filename:
            name = str(frame.f_locals.get("name"))
            is_ours = is_ours or _is_our_module(name)
            yield name, is_ours
        else:
            is_ours = is_ours or _is_our_module(str(frame.f_globals.get("__name__")))


def _is_our_module(name: str) -> bool:
    return name.partition(".")[0] == "quorate"


def _imports_of_other_threads() -> list[tuple[str, bool]]:
    threads = sys._current_frames()  # noqa: SLF001  documented, in spite of its name
    del threads[get_ident()]
    return [each for frame in threads.values() for each in _imports_of(frame)]


def _wait_for_imports() -> None:
    before: list[str] = []
    deadline = 0.0
    while True:
        imports = _imports_of_other_threads()
        ours = [name for name, is_ours in imports if is_ours]
        if ours != before:
            before, deadline = ours, time.monotonic() + STALLED_SECONDS
        if not ours or time.monotonic() >= deadline:
            break
        time.sleep(CHECK_SECONDS)
    _foreign.clear()
    _foreign.update(name for name, is_ours in imports if not is_ours)


def _forget_unfinished_imports() -> None:
    """Let the child start afresh with imports that stalled, or began just before the fork."""
    locks = getattr(sys.modules.get("_frozen_importlib"), "_module_locks", {})
    for name, reference in list(locks.items()):
        if name in _foreign or getattr(reference(), "owner", None) == get_ident():
            continue
        locks.pop(name, None)
        if getattr(getattr(sys.modules.get(name), "__spec__", None), "_initializing", False):
            # A package gets its submodules as attributes only when they are imported anew.
            for each in [each for each in sys.modules if f"{each}.".startswith(f"{name}.")]:
                del sys.modules[each]


def _begin_child() -> None:
    global count  # noqa: PLW0603  each process has its own
    count += 1
    _forget_unfinished_imports()
    _end_connections()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_wait_for_imports, after_in_child=_begin_child)
