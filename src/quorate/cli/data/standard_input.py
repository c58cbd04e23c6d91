"""Reads standard input without blocking the event loop."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import AsyncGenerator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial

from quorate.errors import InvalidRequest
from quorate.files.requests import PIECE_BYTES
from quorate.platforms import standard_streams
from quorate.runtime.concurrency.tasks import end_of


async def read_input(size: int) -> bytes:
    """Read what standard input has. The thread may wait for ever, so it is none of a pool."""
    if sys.stdin is None:
        raise InvalidRequest("standard input is closed")
    read: Future[bytes] = Future()
    read.set_running_or_notify_cancel()

    def wait() -> None:
        try:
            read.set_result(os.read(sys.stdin.fileno(), size))
        except OSError as error:
            read.set_exception(InvalidRequest(f"standard input can't be read: {error}"))

    threading.Thread(target=wait, daemon=True).start()
    return await asyncio.wrap_future(read)


async def parts_of_input() -> AsyncGenerator[bytes]:
    """Iterate over the bytes of standard input."""
    descriptor = sys.stdin.fileno()
    loop = asyncio.get_running_loop()
    while True:
        if standard_streams.CAN_BE_WATCHED:
            with suppress(PermissionError):  # a file of a disk, which is always ready
                await end_of(partial(loop.add_reader, descriptor))
                loop.remove_reader(descriptor)
            part = os.read(descriptor, PIECE_BYTES)
        else:
            part = await read_input(PIECE_BYTES)
        if not part:
            return
        yield part
