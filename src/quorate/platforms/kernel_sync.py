"""Syncs files with the kernel's asynchronous I/O, without a thread that waits for the disk.

This saves two thread switches per sync, and the wait for Python's interpreter lock. Source: Linux,
io_submit(2), `IOCB_CMD_FDSYNC`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from os import strerror
from typing import Any, Final

from quorate.platforms.syncs import needs_full_sync

REQUESTS_MAX: Final = 8
"""The maximum number of syncs at a time."""


def _is_offered() -> bool:
    return sys.platform == "linux" and not needs_full_sync()


class KernelSync:
    """Syncs file descriptors. Raises OSError if the kernel does not support it."""

    def __init__(self) -> None:
        if not _is_offered():
            raise OSError("only Linux has asynchronous syncs")
        try:
            # Only nodes need it, and it takes a while to load.
            aio = import_module("caio.linux_aio")
        except ImportError as error:
            raise OSError("asynchronous syncs are not available here") from error
        self._context = aio.Context(REQUESTS_MAX)
        self._fdsync = aio.Operation.fdsync
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._context.fileno, self._ready)
        self._running = 0

    def start(self, done: Callable[[Any, BaseException | None], None], descriptor: int) -> None:
        """Start a sync (fdatasync), and later call `done(None, error)`.

        Raises OSError if it can't start.
        """
        operation = self._fdsync(descriptor)
        operation.set_callback(partial(self._ended, done))
        try:
            self._context.submit(operation)
        except (ValueError, RuntimeError, SystemError) as error:
            raise OSError(f"the kernel did not accept the sync: {error}") from error
        self._running += 1

    def close(self) -> None:
        """Wait for the running syncs, then end."""
        with suppress(RuntimeError):  # the loop was closed before
            self._loop.remove_reader(self._context.fileno)
        while self._running:
            self._context.process_events(REQUESTS_MAX, 1, 1)

    def _ready(self) -> None:
        with suppress(BlockingIOError):
            self._context.poll()
        self._context.process_events()

    def _ended(self, done: Callable[[Any, BaseException | None], None], result: int) -> None:
        self._running -= 1
        code = -result % (1 << 64)  # before caio 1.0, the negative code of an error is unsigned
        done(None, OSError(code, strerror(code)) if result else None)
