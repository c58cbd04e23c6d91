"""Where a client was made. It can't be used in another event loop or process."""

from __future__ import annotations

import asyncio
import threading

from quorate.errors import InvalidRequest
from quorate.platforms import forks
from quorate.runtime.interpreter.process_bound import FORKED


class OwningLoop:
    """The event loop and the process of an async client."""

    def __init__(self) -> None:
        """Raise InvalidRequest if no event loop runs."""
        try:
            self._loop = asyncio.get_running_loop()
        except RuntimeError as error:
            raise InvalidRequest(
                "an async client needs a running event loop: create it in an `async def`, or use "
                "quorate.Client"
            ) from error
        self._forks = forks.count
        self._thread_id = threading.get_ident()

    def check_process(self) -> None:
        """Raise InvalidRequest in a forked child."""
        if forks.count != self._forks:
            raise InvalidRequest(FORKED)

    def check(self) -> None:
        """Raise InvalidRequest in another process or event loop."""
        self.check_process()
        if self._loop.is_running() and threading.get_ident() == self._thread_id:
            return  # a thread runs one loop at a time
        # Without a loop the call fails by itself, or needs none.
        running = asyncio._get_running_loop()  # noqa: SLF001  the public one raises an error
        if running is not None and running is not self._loop:
            raise InvalidRequest(
                "this belongs to another client, or to another event loop: use a client only with "
                "its own objects, and create an AsyncClient in each loop, as in each asyncio.run"
            )
