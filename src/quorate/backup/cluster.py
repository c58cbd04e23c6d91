"""What a save or a restore has of the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from quorate.backup.accounts import Accounts
from quorate.backup.keys import Keys
from quorate.backup.manifest import BackupInfo
from quorate.backup.part import Part
from quorate.engines.cluster import ClusterStore
from quorate.errors import PermissionDenied
from quorate.handover.takeover import OpenOther
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.ports import Ports
from quorate.store import backup_keys
from quorate.store.compare import mod_revision
from quorate.store.health import CLOCK_SKEW_MS
from quorate.store.ownership import read_ownership
from quorate.store.types import Delete, Put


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

    async def interrupted_restore(self, *, saves: bool = False) -> str:
        """Return the backup whose restore has not ended, or "". Raises PermissionDenied."""
        with suppress(PermissionDenied):
            # First, since it logs in if accounts were turned on after the client had connected.
            found = await self.store.get(backup_keys.RESTORING)
            own = await self.store.accounts.list()
            may_save = any(each.saves_backups for role in own.roles for each in role.permissions)
            if own.complete or (saves and may_save):
                return "" if found is None else found.value.decode(errors="replace")
        raise PermissionDenied(
            "a backup includes all data, so you must log in as a user with the root role"
            + (", or with a role from `quorate role add NAME --for-backups`" if saves else "")
        )

    async def discount_damaged(self, infos: Sequence[BackupInfo]) -> None:
        """Let the health show an earlier backup of a place, if it shows a damaged one of them."""
        last, series = [await self.store.get(x) for x in (backup_keys.LAST, backup_keys.SERIES)]
        if last is None or not last.value.isdigit():
            return
        # One whose manifest is unreadable has no series, and only the time at which it began.
        own = [x for x in infos if series is None or x.series.encode() in (series.value, b"")]
        time_ms, owner = int(last.value), (await read_ownership(self.store))[0]
        shown = [x for x in own if x.time_ms == time_ms]
        shown = shown or [x for x in own if not x.series and x.time_ms < time_ms + CLOCK_SKEW_MS]
        if shown and not any(each.whole for each in shown):
            good = [x.time_ms for x in own if x.whole and x.owner in (owner.id, *owner.owned)]
            await self.store.commit(
                when=[mod_revision(last.key) == last.mod_revision],
                then=[Put(last.key, b"%d" % max(good)) if good else Delete(last.key)],
            )

    def parts(self) -> list[Part]:
        """Return new parts, in the order in which they are saved and restored."""
        others = self.other_parts()
        return [Accounts(self.store), Keys(self.store, others), *others]
