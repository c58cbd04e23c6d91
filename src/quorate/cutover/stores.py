"""Moves a store: first its keys, while it is in use, and then its files and maps."""

from __future__ import annotations

import asyncio

from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import shareable_url
from quorate.cutover.checks import check_left_behind, check_purpose, check_stores
from quorate.cutover.maps import migration_of
from quorate.cutover.plan import Moved, Observer, Plan
from quorate.dht.client.migration import MapMigration
from quorate.dht.client.rehoming import carry_home
from quorate.dht.home import HOME
from quorate.files.client.migration import FILE_KEYS, FileMigration
from quorate.files.entries import BINDING
from quorate.handover.sealing import Successor, seal
from quorate.handover.takeover import become_owner
from quorate.migration import Migration, MigrationOptions
from quorate.store.ownership import TAKE, read_ownership


async def move_store(
    source: AsyncClient,
    target: AsyncClient,
    plan: Plan,
    observer: Observer,
    cut_over: asyncio.Event,
) -> Moved:
    """Copy the keys and follow their changes. Once `cut_over` is set, move the rest and compare.

    The clients must have the plan's locations of files, and no collector: it would write to the
    stores while they are compared. Raises InvalidRequest for a move that would strand data.
    """
    await check_stores(source, target, plan)
    async with migration_of(source, target, plan, observer) as maps:
        await check_purpose(source, plan, observer, moves_maps=maps is not None)
        rest = _FilesAndMaps(source, target, maps, plan, observer)
        options = MigrationOptions(
            shareable_url(source.url),
            shareable_url(target.url) if plan.handover else "",
            rest.own_places,
            plan.reset_tokens,
            is_recorded=plan.copy or plan.handover,
        )
        keys = await Migration(
            *(source.store, target.store, source.url, observer.on_keys),
            left_out=rest.keys,
            rest=rest.move,
            options=options,
        ).run(cut_over)
        is_done = keys.equal and rest.is_equal
        if maps is not None and is_done:
            await maps.finish()
    if is_done:
        await _announce_owner(source, target, plan, observer)
    return rest.moved._replace(keys=keys)


async def finish_handover(
    source: AsyncClient, target: AsyncClient, plan: Plan, observer: Observer
) -> bool:
    """Do the last steps of a handover that has copied everything. Return False if there is none."""
    sealed, _ = await read_ownership(source.store)
    if not sealed.successor:
        return False
    record, _ = await read_ownership(target.store)
    if record.is_unfinished or record.id != sealed.successor_id:
        return False
    await seal(source.store, Successor(sealed.successor, record.id))
    await become_owner(target.store)
    await _announce_owner(source, target, plan, observer)
    return True


async def _announce_owner(
    source: AsyncClient, target: AsyncClient, plan: Plan, observer: Observer
) -> None:
    if plan.handover:
        if plan.shares_files and await target.store.get(BINDING):
            await target.files.adopt()  # so that collectors of an earlier release stop, too
        observer.on_notice(f"{source.url} is sealed, and sends its programs to the target")
    elif (await read_ownership(target.store))[0].is_copy:
        observer.on_notice(
            "the target is a copy, and leaves the source's open transactions, objects and "
            f"external maps alone. If it is to replace the source, run `{TAKE} --url TARGET "
            "--from SOURCE`"
        )


class _FilesAndMaps:
    """The files and the maps, which are moved after the writers have stopped.

    `keys` are those of the store that stand for them, and so must not be copied.
    """

    def __init__(
        self,
        source: AsyncClient,
        target: AsyncClient,
        maps: MapMigration | None,
        plan: Plan,
        observer: Observer,
    ) -> None:
        self._source = source
        self._target = target
        self._plan = plan
        self._maps = maps
        self._observer = observer
        self._has_files = plan.target_files is not None and not plan.shares_files
        self.keys = (*(FILE_KEYS if self._has_files else ()), HOME)
        self.own_places = (*([BINDING] if self._has_files else ()), *([HOME] if maps else ()))
        self.moved = Moved()
        self.is_equal = False

    async def move(self) -> bool:
        """Copy and compare them; return whether all are equal."""
        source, target = self._source, self._target
        if self._plan.handover:  # again, since the source could get such data until its seal
            await check_left_behind(source, self._plan, self._observer)
        files = maps = None
        if self._has_files:
            files = await FileMigration(source.files, target.files, self._observer.on_files).run()
        if self._maps is not None:
            maps = await self._maps.run()
        else:
            await carry_home(source.store, target.store)
        self.moved = Moved(files=files, maps=maps)
        self.is_equal = self.moved.is_equal
        return self.is_equal
