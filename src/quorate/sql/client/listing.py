"""Lists the databases of a cluster."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from quorate.errors import PermissionDenied, QuorateError, Unavailable
from quorate.protocol.quorum import quorum_size
from quorate.sql.client.router import SqlRouter
from quorate.sql.requests import DatabaseAbout, DatabasesListed, ListDatabases, RunStatements
from quorate.store.types import ReadConsistency


@dataclass(frozen=True)
class DatabaseInfo:
    """Information about one database."""

    name: str
    nodes: tuple[str, ...]
    """The addresses of the nodes that hold it. Empty for `memory:`."""
    leader: str
    """The address of its leader, or "" if none of the reachable nodes knows it."""
    size_bytes: int | None
    """The size on disk of its largest replica; None if no replica was reachable."""
    copies: int = 3
    """How many copies it should have, given enough nodes."""
    own_copies: int | None = None
    """The number from `set_copies`; None if it uses the cluster's setting."""


async def list_databases(router: SqlRouter, name: str = "") -> list[DatabaseInfo]:
    """Ask all nodes for a database, or for all of them, and return these by name.

    All are those that the user may read. Raises PermissionDenied if it may not read the one.
    """
    known = await ask_about(router, name)
    return [_joined(known[name]) for name in sorted(known)]


async def ask_about(router: SqlRouter, name: str) -> dict[str, list[DatabaseAbout]]:
    """Return what the nodes say about databases, once each has applied all that is committed."""
    known: dict[str, list[DatabaseAbout]] = {}
    try:
        answers = await router.ask_all(lambda request: ListDatabases(request, name))
    except PermissionDenied as error:
        if name:
            raise
        # Nodes of older releases don't filter the list.
        raise PermissionDenied("only users with the role root can list all databases") from error
    for answer in answers:
        assert isinstance(answer, DatabasesListed)
        for about in answer.databases:
            known.setdefault(about.name, []).append(about)
    return known


async def can_load(router: SqlRouter, name: str) -> bool:
    """Return whether all nodes have a release that loads files and pins states."""
    if not router.is_upgraded:
        answers = await router.ask_all(lambda request: ListDatabases(request, name))
        router.is_upgraded = all(isinstance(e, DatabasesListed) and e.can_load for e in answers)
    return router.is_upgraded


async def require_nodes_in_touch(router: SqlRouter, name: str) -> None:
    """Raise Unavailable if a database could go on taking writes after it is replaced or dropped.

    It could if most of its nodes run, but are cut off from the store. The nodes that answer here
    have heard of a staged load, and from then on ask the store before each request.
    """
    reports = (await ask_about(router, name)).get(name)
    if not reports:
        return
    nodes, in_touch = reports[0].nodes, sum(each.size >= 0 for each in reports)
    if len(nodes) - in_touch < quorum_size(len(nodes)):
        return

    async def serves(node: str) -> bool:
        stale = RunStatements(0, name, (), ReadConsistency.STALE, router.timeout, 0, 0, 0, 0)
        with suppress(QuorateError):
            await router.ask_node(node, lambda request: replace(stale, id=request))
            return True
        return False

    if sum(await asyncio.gather(*map(serves, filter(None, nodes)))) > in_touch:
        raise Unavailable(
            f"the database {name} is unchanged: most of its nodes ({', '.join(nodes)}) are cut off "
            "from the cluster, and would go on taking writes. Connect or stop them first"
        )


def _joined(reports: list[DatabaseAbout]) -> DatabaseInfo:
    """Join what several nodes say about a database."""
    leader = next((each.leader for each in reports if each.leader), "")
    size = max(each.size for each in reports)
    first, own = reports[0], max(each.own_copies for each in reports)
    return DatabaseInfo(
        first.name, first.nodes, leader, size if size >= 0 else None, first.copies, own or None
    )
