"""Scrubs and heals what a node stores besides its services: log, snapshots and small files."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from quorate.hosting.host import Host
from quorate.hosting.log_care import LogCare
from quorate.hosting.scrub import paced
from quorate.node.disk import identity
from quorate.node.disk.data_directory import WAL
from quorate.node.disk.json_files import repair_json
from quorate.node.members import addresses, admission, lineage
from quorate.runtime.host.snapshots import GroupSnapshots
from quorate.store.health import STORE

SMALL_FILES: Final = (identity.FILE, lineage.FILE, admission.FILE, addresses.FILE)


class StoreCare:
    """The care of one node."""

    def __init__(self, host: Host, snapshots: GroupSnapshots) -> None:
        self._host = host
        self._snapshots = snapshots
        self._log = LogCare(host, STORE, host.journal, f"{host.directory}/{WAL}")
        snapshots.on_damage = partial(host.damage.note, STORE, "", "snapshot")

    def start(self, log_damage: str) -> None:
        """Report and heal what the start has found."""
        self._log.start(log_damage)
        self._snapshots.remove_damaged()
        self._repair_small_files(converts=False)

    async def scrub(self) -> None:
        """Verify all files, and start to heal the damaged ones."""
        self._repair_small_files(converts=True)
        await self._log.scrub()
        await self._snapshots.scrub(paced)

    def _repair_small_files(self, *, converts: bool) -> None:
        # On the event loop, as all their writes are. It writes only if something is wrong.
        host = self._host
        for name in SMALL_FILES:
            path = f"{host.directory}/{name}"
            with suppress(OSError):  # the next scrub tries it again
                if repair_json(host.ports.files, path, converts=converts):
                    host.damage.found(STORE, "", name, f"{path} does not match its checksum")
                    host.damage.healed(STORE, "", name)
