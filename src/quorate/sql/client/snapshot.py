"""`DatabaseSnapshot`: a state of a database that a node holds until it is saved."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing, suppress
from os import PathLike, fspath
from typing import Self

from quorate.errors import InvalidRequest, QuorateError
from quorate.runtime.interpreter.callbacks import plain_function
from quorate.sql.client.router import SqlRouter
from quorate.sql.client.saving import save_file
from quorate.sql.client.streams import read_from_node
from quorate.sql.requests import NO_PIN, SavePinned, UnpinState
from quorate.store.arguments import kept_in_process


@kept_in_process
class DatabaseSnapshot:
    """A snapshot from `Database.snapshot`. It lasts until you close it, or its client.

    While it is open, its node stores all later changes twice on disk. The node releases it if the
    client's event loop is blocked for a minute.
    """

    def __init__(self, router: SqlRouter, name: str, node: str, pin: int) -> None:
        self.name: str = name
        """The name of the database."""
        self._router = router
        self.node: str = node
        """The address of the node that holds it."""
        self._pin = pin
        self._closed = False
        self._stop_signs = router.show_life(node, lambda number: UnpinState(number, name, NO_PIN))

    async def save(
        self, path: str | PathLike[str], on_progress: Callable[[int, int], object] | None = None
    ) -> int:
        """Write this state to a SQLite file like `Database.save`, and return its size in bytes.

        Raises Unavailable if its node was lost or has released it, InvalidRequest after `close`,
        StatementFailed if the node's copy is damaged, DiskFull and StorageFailed.
        """
        if self._closed:
            raise InvalidRequest(f"the snapshot of {self.name} is closed: take another")
        if on_progress is not None:
            on_progress = plain_function(on_progress, "save(): on_progress")
        seconds = self._router.timeout / 2
        parts = read_from_node(
            self._router,
            self.name,
            self.node,
            lambda request: SavePinned(request, self.name, self._pin, seconds),
        )
        async with aclosing(parts):
            return await save_file(self._router, parts, fspath(path), on_progress)

    async def close(self) -> None:
        """Release the snapshot. It is safe to call this more than once, and it never raises."""
        closed, self._closed = self._closed, True
        if not closed:
            self._stop_signs()
            with suppress(QuorateError):  # a lost connection has released it
                await self._router.ask_node(
                    self.node, lambda request: UnpinState(request, self.name, self._pin)
                )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
