"""Refuses a cutover that would strand data, or leave it unclear which store owns what."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress

from quorate.client.async_client import AsyncClient
from quorate.cutover.plan import Observer, Plan
from quorate.dht.client.home_check import read_home
from quorate.dht.client.rehoming import unlocked_home
from quorate.engines.cluster import ClusterStore
from quorate.engines.objects.address import parse_files_address
from quorate.errors import InvalidRequest, QuorateError, UnsupportedByEngine
from quorate.files.entries import ENTRIES
from quorate.handover.copies import is_dump
from quorate.store.optional import read_page
from quorate.store.ownership import DUMP, read_ownership
from quorate.store.types import Range, prefix_end
from quorate.tasks.outbox.outboxes import Outboxes
from quorate.tree.client.znodes import first_in_use


async def check_stores(source: AsyncClient, target: AsyncClient, plan: Plan) -> None:
    """Raise an error if one of the stores, or a location of their files, is not fit for a move."""
    await _need_keys(source)
    await unlocked_home(source.store)
    await _check_files(source, target, plan)
    await _check_outbox(source, plan)


async def _need_keys(source: AsyncClient) -> None:
    """Refuse an empty store in PostgreSQL, since a mistyped schema is created by its first use."""
    is_created = source.store.capabilities.engine == "postgresql"
    if is_created and not (await read_page(source.store, Range(b"\0", b"", 1))).items:
        raise InvalidRequest("the source has no keys: check its database and its schema")


async def _check_files(source: AsyncClient, target: AsyncClient, plan: Plan) -> None:
    """Find a wrong location before anything is copied."""
    if plan.target_files is not None:
        for client in (source,) if plan.shares_files else (source, target):
            await client.files.exists("any")


async def check_purpose(
    source: AsyncClient, plan: Plan, observer: Observer, *, moves_maps: bool
) -> None:
    """Refuse a run whose options don't say who owns what, or that would strand data."""
    home = await unlocked_home(source.store)
    shared = [] if moves_maps or home.on_nodes else [f"the maps in {home.url}"]
    if plan.shares_files:
        shared.append(f"the files in {parse_files_address(plan.source_files).url}")
    if shared and not (plan.copy or plan.handover):
        raise InvalidRequest(
            f"both stores would have {' and '.join(shared)}. For a trial beside the source, pass "
            "--copy. To move for good and seal the source, pass --handover"
        )
    ownership, _ = await read_ownership(source.store)
    if plan.handover and (ownership.is_copy or await is_dump(source.store, ownership)):
        reason = ownership.as_copy if ownership.is_copy else DUMP
        raise InvalidRequest(f"only the owner can hand over, but {reason}")
    await check_left_behind(source, plan, observer)


async def check_left_behind(source: AsyncClient, plan: Plan, observer: Observer) -> None:
    """Report the data that stays on the source. Raises InvalidRequest if that gets sealed."""
    async for left in _left_behind(source, plan):
        if plan.handover:
            raise InvalidRequest(
                f"{left}, and a sealed source would not serve them. Move or drop them first, or "
                "pass --copy and leave the source in use"
            )
        observer.on_notice(left)


async def _left_behind(source: AsyncClient, plan: Plan) -> AsyncIterator[str]:
    """Yield a sentence for each kind of data that remains on the source's nodes."""
    has_files = (await read_page(source.store, Range(ENTRIES, prefix_end(ENTRIES), 1))).items
    if has_files and plan.target_files is None:
        yield "the bytes of the files are not moved without --target-files"
    if not isinstance(source.store, ClusterStore):
        return
    # Nodes may be too old to list, or refuse this user. That must not stop a copy.
    unknown = () if plan.handover else (QuorateError,)
    with suppress(*unknown):
        is_left = plan.target_maps is None and (await read_home(source.store))[0].on_nodes
        if is_left and await _may_have(source.store, "maps") and (maps := await source.list_maps()):
            yield f"the maps, such as {maps[0].name!r}, are not moved without --target-maps"
    stay = "are not moved: they stay on the source's nodes"
    with suppress(*unknown):
        if databases := await source.list_databases():
            yield f"the databases, such as {databases[0].name!r}, {stay}"
    with suppress(*unknown):
        if await _may_have(source.store, "streams") and (topics := await source.list_topics()):
            yield f"the topics, such as {topics[0].name!r}, {stay}"
    with suppress(*unknown):
        if await _may_have(source.store, "znodes") and await first_in_use(
            source.znodes.router, "/"
        ):
            yield f"the znodes {stay}"


async def _may_have(store: ClusterStore, service: str) -> bool:
    """Ask without a listing, which would make a cluster start that service."""
    try:
        return any(each.name == service and each.total for each in (await store.health()).services)
    except UnsupportedByEngine:
        return service == "maps"


async def _check_outbox(source: AsyncClient, plan: Plan) -> None:
    """Refuse to leave tasks where the target's workers would not look by themselves."""
    if plan.copy or plan.leave_outbox:
        return
    for database in await Outboxes(source.store).existing():
        raise InvalidRequest(
            f"programs start tasks in the outbox of {database}, which stays there. Give the "
            "target's workers `--outbox URL` for it, unless they reach it through Django or "
            "SQLAlchemy, and add --leave-outbox here"
        )
