"""What a save or a restore has of the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from quorate.backup.accounts import Accounts
from quorate.backup.keys import Keys
from quorate.backup.part import Part
from quorate.engines.cluster import ClusterStore
from quorate.errors import PermissionDenied
from quorate.handover import OpenOther
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.ports import Ports
from quorate.store import backup_keys


@dataclass(frozen=True)
class Cluster:
    """A client's store, and the parts of the kinds of data beside it."""

    store: ClusterStore
    keeper: LeaseKeeper
    ports: Ports
    other_parts: Callable[[], Sequence[Part]]
    fixing: asyncio.Lock
    """A client fixes one moment at a time: its connection carries one snapshot."""
    url: str
    """The client's, without a secret, and the same in every working directory."""
    open_other: OpenOther

    async def members_url(self) -> str:
        """Return the URL by which other machines reach the cluster."""
        if self.url.startswith("file:"):
            return self.url
        return "quorate://" + ",".join(x.address for x in (await self.store.members()).members)

    async def interrupted_restore(self) -> str:
        """Return the backup whose restore has not ended, or "". Only root may ask."""
        with suppress(PermissionDenied):
            # First, since it logs in if accounts were turned on after the client had connected.
            found = await self.store.get(backup_keys.RESTORING)
            if (await self.store.accounts.list()).complete:
                return "" if found is None else found.value.decode(errors="replace")
        raise PermissionDenied(
            "a backup includes all data, so you must log in as a user with the root role"
        )

    def parts(self) -> list[Part]:
        """Return new parts, in the order in which they are saved and restored."""
        others = self.other_parts()
        return [Accounts(self.store), Keys(self.store, others), *others]
