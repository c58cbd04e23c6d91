"""Starts the maps of a node once the cluster uses maps, and passes them requests and messages.

Law: in a cluster without maps, nodes do nothing for maps. They don't even draw a random number.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Final

from quorate.dht.functions import Allowed, Functions
from quorate.dht.messages import Message
from quorate.dht.requests import MapRequest
from quorate.dht.server.service import MapService, MapTuning, Tell
from quorate.errors import DiskFull, StorageError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.node.data_directory import MAPS_GROUP
from quorate.node.placement import PlacementDriver
from quorate.protocol.placement.table import View
from quorate.runtime.host import Journal
from quorate.runtime.ports import Ports
from quorate.runtime.prometheus import Metric
from quorate.runtime.storage import LoggedStorage
from quorate.runtime.transport.peer_links import PeerLinks
from quorate.runtime.wal import RecoveredGroup

RETRY_SECONDS: Final = 5.0
"""The pause between attempts to start the maps on a full disk."""

logger = logging.getLogger("quorate.maps")


class HostedMaps:
    """The maps of a node. `path` is their table, `recovered` their entries in the log."""

    def __init__(  # noqa: PLR0913  assembled in one place, `Node`
        self,
        node: int,
        path: str,
        recovered: RecoveredGroup | None,
        journal: Journal,
        ports: Ports,
        *,
        post: Callable[[int, Message], None],
        ring: PlacementDriver,
        on_fatal: Callable[[BaseException], None],
        tuning: MapTuning,
        functions: Allowed,
    ) -> None:
        self._node = node
        self._path = path
        self._recovered = recovered
        self._journal = journal
        self._ports = ports
        self._post = post
        self._ring = ring
        ring.on_change = self.place
        self._on_fatal = on_fatal
        self._tuning = tuning
        self._functions = functions
        self._links: PeerLinks
        self._storage: LoggedStorage | None = None
        self._maps: MapService | None = None
        self._retry: asyncio.TimerHandle | None = None
        self._closed = False
        self._trouble = "the cluster has not placed its maps yet: try again"
        """Why clients have to wait for the maps."""
        self.on_begun: Callable[[MapService], None] = lambda _: None
        """Called when the maps have started."""

    def connect(self, links: PeerLinks) -> None:
        """Set the links to the other nodes."""
        self._links = links

    def place(self, view: View) -> None:
        """Use a new placement of keys; the first one starts the maps.

        If the disk is full, they start once it has space again.
        """
        if self._closed:
            return
        if self._maps is None:
            try:
                self._maps = self._begin()
            except DiskFull as error:
                if str(error) != self._trouble:
                    logger.error("the maps can't start: %s", error)  # noqa: TRY400  a traceback would not help
                self._trouble = str(error)
                self._retry_later(view)
                return
            except StorageError as error:
                self._on_fatal(error)
                return
            self.on_begun(self._maps)
        self._maps.place(view)

    def serve(self, request: MapRequest, tell: Tell) -> None:
        """Carry out a client's request and send the response to `tell`."""
        if self._maps is None:
            self._ring.begin()
            tell(Failed(request.id, Refusal(RefusalCode.UNAVAILABLE, self._trouble)))
        else:
            self._maps.serve(request, tell)

    def received(self, sender: int, message: Message) -> None:
        """Handle a message from another node. It is dropped until the maps have started."""
        if self._maps is not None:
            self._maps.received(sender, message)

    def met(self, node: int) -> None:
        """Handle a new link to another node."""
        if self._maps is not None:
            self._maps.met(node)

    def metrics(self, *, names: bool) -> Iterator[Metric]:
        """Return the metrics of the maps, none if the cluster has no maps."""
        if self._maps is not None:
            yield from self._maps.metrics(names=names)

    async def close(self) -> None:
        """Stop the maps and close their storage."""
        self._closed = True
        if self._retry is not None:
            self._retry.cancel()
        if self._maps is not None:
            await self._maps.close()
        if self._storage is not None:
            self._storage.close()

    def _retry_later(self, view: View) -> None:
        if self._retry is not None:
            self._retry.cancel()
        self._retry = asyncio.get_running_loop().call_later(RETRY_SECONDS, self.place, view)

    def _begin(self) -> MapService:
        ports = self._ports
        storage = LoggedStorage(
            MAPS_GROUP,
            self._recovered,
            self._journal,
            lambda: ports.tables(self._path),
            ports.background("quorate-maps"),
            on_fatal=self._on_fatal,
            recent_bytes=self._tuning.recent_bytes,
        )
        try:
            storage.open()
        except StorageError:
            storage.close()
            raise
        self._storage = storage
        self._recovered = None
        return MapService(
            self._node,
            storage,
            ports,
            post=self._post,
            is_up=self._links.is_up,
            is_member=self._ring.is_member,
            on_ready=self._ring.ready,
            on_fatal=self._on_fatal,
            tuning=self._tuning,
            functions=Functions(self._functions.find, ports.background),
        )
