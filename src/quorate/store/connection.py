"""Tells the log and the program when a client loses its servers, and when it reaches them again."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, Protocol, runtime_checkable

logger: Final = logging.getLogger("quorate.client")


class ServerConnection:
    """Whether a client reaches its servers. `servers` names them in the log."""

    def __init__(self, servers: str) -> None:
        self._servers = servers
        self._listeners: list[Callable[[bool], None]] = []
        self.works: bool | None = None
        """None until it is known."""
        self.starting = False
        """Whether the client has just started its server, and waits for it."""

    def follow(self, listener: Callable[[bool], None]) -> None:
        """Call a function with True once a server answers, and with False when none does."""
        self._listeners.append(listener)

    def made(self, server: str) -> None:
        """Note that a server answers."""
        if self.works is False:
            logger.warning("connected to %s again", server)
        elif self.works is None:
            logger.debug("connected to %s", server)
        self._set(works=True)

    def lost(self, reason: str) -> None:
        """Note that no server answers."""
        if self.starting and self.works is None:
            return
        if self.works is not False:
            logger.warning("no connection to %s: %s", self._servers, reason)
        self._set(works=False)

    def _set(self, *, works: bool) -> None:
        if works is self.works:
            return
        self.works = works
        for listener in self._listeners:
            try:
                listener(works)
            except Exception:
                logger.exception("the connection state callback failed")


@runtime_checkable
class HasConnection(Protocol):
    """A store with servers that it may lose."""

    @property
    def connection(self) -> ServerConnection:
        """Whether the servers are reached."""
