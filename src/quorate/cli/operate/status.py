"""Show the nodes, any unavailable or under-replicated data, and how many nodes may still fail.

Exits with 1 if a node is unhealthy, the store is sealed, or a migration has locked the maps. Exits
with 3 if there is no leader, or if data is unavailable, read-only or partly restored.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from dataclasses import asdict
from functools import partial
from typing import Any, Final

import msgspec

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.exit_codes import EXIT_UNAVAILABLE
from quorate.cli.operate.health import describe_data, describe_health, health_of
from quorate.cli.options import add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.dht.home import HOME, home_in
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.probe import members_at, probe
from quorate.errors import QuorateError, StoreSealed, Unavailable, UnsupportedByEngine
from quorate.kv.requests import Members, MemberStatus
from quorate.store.health import ClusterHealth
from quorate.store.ownership import current_ownership

HANDSHAKES: Final = 12
"""The time of so many is added to the timeout, since each step connects to nodes again."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "status", __doc__ or "", example="quorate status --url quorate://10.0.0.1:7400"
    )
    add_connection(parser)
    parser.set_defaults(command="status")
    return parser


def run(arguments: list[str]) -> int:
    """Print the status; return 1 if a node is not healthy, and 3 if data is unavailable."""
    parsed = build_parser().parse_args(arguments)
    return with_client(parsed, lambda client: _status(client, parsed))


async def _status(client: AsyncClient, arguments: argparse.Namespace) -> int:
    store = cluster_store(client, "a status")
    until = asyncio.get_running_loop().time() + arguments.timeout
    if store.capabilities.engine == "file":
        raise UnsupportedByEngine(
            f"{client.url} has no nodes to show: only quorate:// has a status"
        )
    patience = arguments.timeout / 3  # a frozen node may be waited for in each of three steps
    members = await _members(store, patience, until)
    until += HANDSHAKES * store.dialer.handshake_seconds
    asked = (_node(store, member, members.cluster_id, patience) for member in members.members)
    nodes, (data, unknown) = await asyncio.gather(asyncio.gather(*asked), _data(store, until))
    healths = await describe_health(nodes, members.cluster_id, store.dialer)
    for node, health in zip(nodes, healths, strict=True):
        node["health"] = health
    reaches_leader = any(node["role"] == "leader" for node in nodes)
    # A leader that answers only the other nodes leads all the same.
    hidden = {int(node["id"], 16) for node in nodes if not node["version"]}
    hidden &= {each.id for each in data.nodes if each.up} if data else set()
    has_leader = reaches_leader or any(node["leader"] in hidden for node in nodes)
    _mark_cut_off(nodes, data)
    _mark_surveyed(nodes, data)
    # Without a leader, nobody knows whether the list is complete, and the client would wait.
    databases = await _databases(client, until) if reaches_leader else []
    move = await _move(store, until) if reaches_leader else ""
    if arguments.json:
        whole = {"cluster_id": f"{members.cluster_id:x}", "nodes": nodes, "databases": databases}
        print(json.dumps({**whole, "health": data and _document(data)}))
    else:
        print(f"cluster {members.cluster_id:x}")
        for node in nodes:
            print(
                f"  {node['name']:<12} {node['address']:<22} {node['role']:<10} "
                f"term {node['term']:<4} commit {node['commit_index']:<9} {node['health']}"
                + (" (reached through another address)" if node["detoured"] else "")
            )
        for database in databases:
            leader = database["leader"] or "unknown"
            size = database["size_bytes"]
            print(f"  database {database['name']}: leader {leader}, {size} bytes")
        for line in describe_data(data) if data else ():
            print(f"  {line}")
    if not has_leader:
        print(
            "quorate: there is no leader, so nothing can be written: start more of the nodes, "
            "until a majority is running. If their addresses have changed, start each with all "
            "new addresses in --peers",
            file=sys.stderr,
        )
        return EXIT_UNAVAILABLE
    if unknown or (data is not None and not data.available):
        print(f"quorate: {unknown or 'some data is unavailable'}", file=sys.stderr)
        return EXIT_UNAVAILABLE
    if move:
        print(f"quorate: {move}", file=sys.stderr)
        return 1
    return 0 if all(node["healthy"] for node in nodes) else 1


def _mark_cut_off(nodes: list[dict[str, Any]], health: ClusterHealth | None) -> None:
    """Mark the nodes that answer this client, but know no leader and miss the others' survey."""
    missed = {each.name for each in health.nodes if not each.up} if health else set()
    for node in nodes:
        if not node.pop("leader") and node["healthy"] and node["name"] in missed:
            node.update(healthy=False, health="CUT OFF from the other nodes")


def _mark_surveyed(nodes: list[dict[str, Any]], health: ClusterHealth | None) -> None:
    """Mark the nodes that only others reach, or that have damage, cut links or a wrong clock."""
    surveyed = {each.name: each for each in health.nodes} if health else {}
    for node in nodes:
        if (found := surveyed.get(node["name"])) is None:
            continue
        if found.up and not node["version"]:
            node["health"] = "UNREACHABLE from here, but up"
        troubles = ["DAMAGED"] if found.damaged else []
        troubles += [f"CUT OFF from {', '.join(found.unreached)}"] if found.unreached else []
        troubles += [f"CLOCK {found.clock_skew}"] if found.clock_skew else []
        if troubles:
            others = [] if node["health"] == "healthy" else [node["health"]]
            node.update(healthy=False, health="; ".join((*others, *troubles)))


async def _data(store: ClusterStore, until: float) -> tuple[ClusterHealth | None, str]:
    """Return the health of the data, or why it is unknown. Older releases have neither."""
    try:
        async with asyncio.timeout_at(until):
            return await health_of(store), ""
    except (QuorateError, TimeoutError) as error:
        return None, f"the health of the data is unknown: {str(error) or 'no answer in time'}"


def _document(health: ClusterHealth) -> dict[str, Any]:
    document: dict[str, Any] = msgspec.to_builtins(health)
    for row, node in zip(document["nodes"], health.nodes, strict=True):
        row.update(id=f"{node.id:x}", drained=node.drained)
    return {
        "available": health.available,
        "failures_tolerated": health.failures_tolerated,
        **document,
    }


async def _databases(client: AsyncClient, until: float) -> list[dict[str, Any]]:
    """Return the SQL databases that the user may see."""
    try:
        async with asyncio.timeout_at(until):
            return [asdict(database) for database in await client.list_databases()]
    except QuorateError, TimeoutError:
        return []


async def _move(store: ClusterStore, until: float) -> str:
    """Return how a move keeps programs from using the store or its maps, as far as known."""
    try:
        async with asyncio.timeout_at(until):
            await current_ownership(store)
            trouble = home_in(await store.get(HOME)).trouble
    except StoreSealed as error:
        return str(error)
    except QuorateError, TimeoutError:
        return ""
    return trouble and f"the maps are not accepting writes: {trouble}"


async def _members(store: ClusterStore, patience: float, until: float) -> Members:
    """Return the members that one of the nodes knows, if possible one that knows the leader."""
    ask = partial(members_at, dialer=store.dialer, credentials=store.credentials, patience=patience)
    asked = await asyncio.gather(*map(ask, store.addresses), return_exceptions=True)
    found = [answer for answer in asked if isinstance(answer, Members)]
    if found:
        return max(found, key=lambda answer: answer.leader != 0)
    # The client may still find a node. In an earlier release, only the leader takes logins.
    try:
        async with asyncio.timeout_at(until + HANDSHAKES * store.dialer.handshake_seconds):
            return await store.members()
    except TimeoutError:
        raise Unavailable(store.explain()) from None


async def _node(
    store: ClusterStore, member: MemberStatus, cluster_id: int, patience: float
) -> dict[str, Any]:
    row: dict[str, Any] = {
        "name": member.name,
        "id": f"{member.id:x}",
        "address": member.address,
        "role": member.part,
        "term": 0,
        "commit_index": 0,
        "applied_index": 0,
        "healthy": False,
        "fault": "",
        "leader": 0,
        "version": "",
        "store_bytes": 0,
        "quota_bytes": 0,
        "detoured": False,
    }
    try:
        status = await probe(member.address, cluster_id, dialer=store.dialer, patience=patience)
    except QuorateError, OSError:
        return row
    found = msgspec.structs.asdict(status)
    row.update({key: found[key] for key in row if key in found and key not in ("id", "name")})
    row["detoured"] = store.dialer.is_detoured(member.address)
    if member.part == "learner":
        row["role"] = "learner"
    return row
