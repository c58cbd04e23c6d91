"""Reads standard input without blocking the event loop."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from concurrent.futures import Future

from quorate.errors import InvalidRequest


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
