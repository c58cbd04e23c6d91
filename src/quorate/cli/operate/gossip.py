"""List which nodes are alive, according to gossip. Works without a leader."""

from __future__ import annotations

import argparse
import json
from datetime import UTC, datetime

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.probe import gossip_at
from quorate.errors import PermissionDenied, TransportError, Unauthenticated, Unavailable
from quorate.kv.requests import GossipMembers


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("gossip", __doc__ or "")
    members = add_command(
        add_commands(parser),
        "members",
        "list the nodes, and whether they are alive, suspect, dead or have left",
        about="Prints the view of the first node in --url that answers.",
        example="quorate gossip members --url quorate://10.0.0.2:7400",
    )
    add_connection(members)
    return parser


def run(arguments: list[str]) -> int:
    """Print the members that a node knows by gossip."""
    parsed = build_parser().parse_args(arguments)
    return with_client(parsed, lambda client: _members(cluster_store(client, "gossip"), parsed))


async def _members(store: ClusterStore, arguments: argparse.Namespace) -> int:
    found = await _ask(store, arguments)
    rows = [
        {
            "name": member.name,
            "id": f"{member.id:x}",
            "address": member.address,
            "state": member.state,
            "incarnation": member.incarnation,
            "since": datetime.fromtimestamp(member.since_ms // 1000, UTC).isoformat(),
            "load": member.load,
            "healthy": member.healthy,
            "version": member.version,
        }
        for member in sorted(found.members, key=lambda member: (member.name, member.id))
    ]
    if arguments.json:
        print(json.dumps({"members": rows}))
        return 0
    columns = ("name", "address", "state", "incarnation", "since", "load")
    form = "{:<12} {:<22} {:<8} {:>11}  {:<25} {:>5}"
    print(form.format(*columns).rstrip())
    for row in rows:
        print(form.format(*(str(row[column]) for column in columns)))
    return 0


async def _ask(store: ClusterStore, arguments: argparse.Namespace) -> GossipMembers:
    """Ask one node after the other: the first may be dead."""
    reason: Exception | None = None
    for address in store.addresses:
        try:
            return await gossip_at(
                address,
                dialer=store.dialer,
                credentials=store.credentials,
                patience=arguments.timeout / 3,
            )
        except Unauthenticated, PermissionDenied:
            # This node may not know a new user yet. In an earlier release, it takes no logins.
            return await store.gossip()
        except (TransportError, Unavailable) as error:
            reason = error
    raise Unavailable(f"no node answers at {', '.join(store.addresses)}: {reason}") from reason
