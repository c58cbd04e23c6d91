"""Starts the map service of a node on its storage, and replaces both if the storage is damaged.

Damage stops the service at once: nothing that it has computed since may leave the node. Then the
table is salvaged, a second service fetches what is missing, and a third one serves again.

Without other owners nothing could be fetched. Then the service goes on, and only the requests that
meet the damage fail, until the operator gives the damaged entries up.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

from quorate.dht.functions import FunctionAllowlist, Functions
from quorate.dht.messages import Message
from quorate.dht.requests import MapRequest, MapResponse
from quorate.dht.server.drop_log import StoreDropLog
from quorate.dht.server.partition_repair import partitions_in
from quorate.dht.server.recovery import DIRECTORY, GROUP, SERVICE
from quorate.dht.server.service import MapService, MapTuning, Repairing
from quorate.errors import DiskFull, StorageError, TableDamaged
from quorate.hosting.host import Host
from quorate.hosting.scrub import paced
from quorate.hosting.status import ALL, ServiceStatus
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.protocol.placement import View
from quorate.runtime.concurrency.tasks import ended, outcome_of
from quorate.runtime.disk.storage import LoggedStorage
from quorate.runtime.ports import Table

RETRY_SECONDS: Final = 5.0
"""The pause between attempts to start or to salvage the maps on a full disk."""
CONSENT_SECONDS: Final = 1.0
CONSENT: Final = "give-up-damaged-maps"
"""A file in the data directory, by which the operator gives up entries without an intact copy."""
REPAIRING: Final = "its maps were damaged, and it is still fetching them from all other owners"
NO_COPY: Final = "the only copy of some entries of the maps is damaged: see quorate status"

Reply = Callable[[MapResponse], None]

logger = logging.getLogger("quorate.maps")


class MapLifecycle:
    """The map service of one node, from the first placement on."""

    def __init__(self, host: Host) -> None:
        self.maps: MapService | None = None
        self.on_begun: Callable[[MapService], None] = lambda _: None
        """Called with each new service."""
        self._host = host
        self._functions = FunctionAllowlist(host.settings.map_functions)
        self._recovered = host.logs.pop(GROUP, None)
        self._drop_log = StoreDropLog(host)
        self._directory = f"{host.directory}/{DIRECTORY}"
        self._consent = f"{host.directory}/{CONSENT}"
        self._storage: LoggedStorage | None = None
        self._last: MapService | None = None
        """The last service, also while it is being replaced."""
        self._retry: asyncio.TimerHandle | None = None
        self._replacing: asyncio.Task[None] | None = None
        self._awaiting: asyncio.Task[None] | None = None
        """Waits for the operator's consent."""
        self._is_repairing = self._closed = False
        self._trouble = "the cluster has not placed its maps yet: try again"
        """Why clients have to wait for the maps."""
        self._requests = 0
        self._waiting: dict[int, tuple[int, Reply]] = {}
        """The id of each request that the service has not answered yet, and where to answer."""

    def place(self, view: View) -> None:
        """Use a new placement; the first one starts the maps, or later if the disk is full."""
        if self._closed or self._replacing is not None:
            return
        try:
            if self._storage is None:
                self._begin(view)
            if self.maps is not None:
                self.maps.place(view, self._drop_log.upto(view.epoch))
        except TableDamaged:
            return  # it was reported, and no other node can help
        except DiskFull as error:
            if str(error) != self._trouble:
                logger.error("this node can't serve maps until its disk has free space: %s", error)  # noqa: TRY400  a traceback would not help
            self._trouble = str(error)
            if self._retry is not None:
                self._retry.cancel()
            self._retry = asyncio.get_running_loop().call_later(RETRY_SECONDS, self.place, view)
        except StorageError as error:
            self._host.fail(error)

    def refusal(self) -> Refusal | None:
        """Return why this node serves no client now, if so."""
        if self.maps is not None and not self._is_repairing:
            return None
        return Refusal(RefusalCode.UNAVAILABLE, self._trouble)

    def serve(self, request: MapRequest, reply: Reply) -> None:
        """Carry out a request, if there is no `refusal`. It is answered also if damage is met."""
        assert self.maps is not None
        self._requests = number = self._requests + 1
        self._waiting[number] = request.id, reply
        try:
            self.maps.serve(request, partial(self._answer, number))
        except TableDamaged:
            return  # `_on_damage` has answered

    def _answer(self, number: int, response: MapResponse) -> None:
        if waiting := self._waiting.pop(number, None):
            waiting[1](response)

    def _fail_waiting(self) -> None:
        """Answer all requests, since any may have met the damage. Their clients try again."""
        waiting, self._waiting = self._waiting, {}
        for request, reply in waiting.values():
            reply(Failed(request, Refusal(RefusalCode.OUTCOME_UNKNOWN, self._trouble)))

    def status(self) -> ServiceStatus:
        """Return the size of this node's partitions, or why they can't be used."""
        storage, maps = self._storage, self.maps
        if storage is not None and maps is not None and not self._is_repairing:
            return ServiceStatus(storage.size_bytes, reusable_bytes=storage.reusable_bytes)
        if self._awaiting is not None or (maps is not None and maps.lacks_source):
            return ServiceStatus(unusable={ALL: self._no_copy()})
        if self._is_repairing or self._host.journal.lacks_entries(GROUP):
            return ServiceStatus(unusable={ALL: REPAIRING})
        if self._retry:  # they wait for space
            return ServiceStatus(unusable={ALL: self._trouble}, whole=(ALL,))
        return ServiceStatus()

    async def scrub(self) -> None:
        """Verify all entries of the table."""
        storage = self._storage
        start: bytes | None = b""
        while storage is not None and not storage.is_stopped and start is not None:
            try:
                start = await paced(outcome_of(partial(storage.check, start)))
            except TableDamaged as error:
                self._on_damage(storage, error)
                return
        if self.maps is not None:
            self.maps.scrubbed()

    async def close(self) -> None:
        """Stop the maps and close their storage."""
        self._closed = True
        if self._retry is not None:
            self._retry.cancel()
        for task in filter(None, (self._awaiting, self._replacing)):
            task.cancel()
            await ended(task)
        await self._close_service()

    async def _close_service(self) -> None:
        if self._last is not None:
            await self._last.close()
        if self._storage is not None:
            self._storage.close()
            self._storage = None

    def _begin(self, view: View) -> None:
        """Open the storage, and start a service on it. Raises StorageError."""
        host, ports = self._host, self._host.ports
        storage = self._open_storage()
        maps = MapService(
            host.node_id,
            storage,
            ports,
            post=partial(self._post, storage),
            peers=host.peers,
            is_member=host.placement.is_member,
            on_ready=lambda epoch: None if storage.is_stopped else host.placement.ready(epoch),
            on_fatal=lambda error: None if isinstance(error, TableDamaged) else host.fail(error),
            tuning=host.settings.tuning(MapTuning),
            functions=Functions(self._functions.find, ports.background),
            drop_log=self._drop_log,
            time=host.time,
        )
        if self._last is not None:
            maps.succeed(self._last)
        self._last = maps
        if storage.is_stopped:
            return
        self.maps, self._is_repairing = maps, bool(storage.gaps)
        if self._is_repairing:
            self._trouble = REPAIRING
            host.damage.found(SERVICE, "", DIRECTORY, f"{self._directory} lacks entries")
            partitions = partitions_in(storage.gaps, view.partitions)
            maps.repair_first(Repairing(partitions, self._is_loss_accepted, self._repaired))
        else:
            host.damage.healed(SERVICE, "", DIRECTORY)
        self.on_begun(maps)

    def _open_storage(self) -> LoggedStorage:
        host = self._host
        tuning: MapTuning = host.settings.tuning(MapTuning)
        storage = LoggedStorage(
            GROUP,
            self._recovered,
            host.journal,
            self._open_table,
            host.ports.background("quorate-maps"),
            on_fatal=host.fail,
            recent_bytes=tuning.recent_bytes,
        )
        try:
            storage.open()
        except StorageError:
            storage.close()
            raise
        storage.on_damage = partial(self._on_damage, storage)
        self._storage, self._recovered = storage, None
        return storage

    def _open_table(self) -> Table:
        table = self._host.open_table(self._directory)
        if table.is_new and self._recovered is not None and self._recovered.snapshot[0] > 0:
            # The log has let entries go for a table that is gone.
            table.close()
            self._salvage()
            return self._host.open_table(self._directory)
        return table

    def _post(self, storage: LoggedStorage, node: int, message: Message) -> None:
        if not storage.is_stopped:
            self._host.mailbox.post(node, GROUP, message)

    def _on_damage(self, storage: LoggedStorage, error: TableDamaged) -> bool:
        """Stop the service and salvage the table. Return False if no other node could help."""
        host, view = self._host, self._host.placement.view
        if storage.is_stopped or self._closed:
            return storage.is_stopped
        if view is None or len(view.current.rows[0]) > 1:
            host.damage.found(SERVICE, "", DIRECTORY, str(error))
            self._replace_service(storage, salvages=True)
            return True
        self._trouble = NO_COPY
        self._fail_waiting()
        host.damage.found(SERVICE, "", DIRECTORY, f"{error}; {self._no_copy()}")
        if self._awaiting is None:
            self._awaiting = host.scope.spawn(self._await_consent(storage), "maps-damaged")
        return False

    async def _await_consent(self, storage: LoggedStorage) -> None:
        while not self._is_loss_accepted():  # noqa: ASYNC110  a file has no event
            await asyncio.sleep(CONSENT_SECONDS)
        self._awaiting = None
        self._replace_service(storage, salvages=True)

    def _is_loss_accepted(self) -> bool:
        return self._host.ports.files.exists(self._consent)

    def _no_copy(self) -> str:
        return (
            "no other node has the damaged entries of the maps. To continue without them, create "
            f"the file {self._consent}, and then restore the maps from a backup"
        )

    def _repaired(self) -> None:
        assert self._storage is not None
        self._host.scope.spawn(self._close_gaps(self._storage), "maps-repaired")

    async def _close_gaps(self, storage: LoggedStorage) -> None:
        while not storage.is_stopped:
            try:
                await outcome_of(storage.close_gaps)
            except DiskFull, TableDamaged:
                await asyncio.sleep(RETRY_SECONDS)
            else:
                with suppress(OSError):
                    self._host.ports.files.remove(self._consent)
                self._replace_service(storage, salvages=False)

    def _replace_service(self, storage: LoggedStorage, *, salvages: bool) -> None:
        if storage.is_stopped or self._closed:
            return
        self._recovered = storage.stop()
        self.maps, self._is_repairing, self._trouble = None, True, REPAIRING
        self._fail_waiting()
        self._replacing = self._host.scope.spawn(self._restart(salvages=salvages), "maps-restart")

    async def _restart(self, *, salvages: bool) -> None:
        host = self._host
        await self._close_service()
        with closing(host.ports.background("quorate-maps")) as thread:
            while salvages:
                with suppress(DiskFull):
                    await thread.run(self._salvage)
                    break
                await asyncio.sleep(RETRY_SECONDS)
        self._replacing = None
        assert host.placement.view is not None
        self.place(host.placement.view)

    def _salvage(self) -> None:
        with closing(self._host.open_table(self._directory)) as table:
            table.salvage()
