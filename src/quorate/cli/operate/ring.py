"""Show how map data is spread over the nodes.

With `plan`, it shows what would move if you added or removed nodes, without changing anything.
"""

from __future__ import annotations

import argparse
import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.operate.health import health_of
from quorate.cli.options import add_connection, new_parser
from quorate.engines.cluster import ClusterStore
from quorate.errors import InvalidRequest
from quorate.protocol.placement import PlacedNode, Placement, View, moves_between, next_placement

_FORMS: Final = {
    "name": "{:<12}",
    "zone": "{:<8}",
    "weight": "{:>6}",
    "first": "{:>6}",
    "partitions": "{:>10}",
    "share": "{:>7}",
    "by_weight": "{:>9}",
    "state": " {}",
    "before": "{:>10}",
    "after": "{:>10}",
    "gains": "{:>6}",
    "loses": "{:>6}",
}
"""How each column is printed."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "ring", __doc__ or "", example="quorate ring\nquorate ring plan --add node4 --remove node1"
    )
    parser.add_argument(
        "plan",
        nargs="?",
        choices=("plan",),
        help="show which data would move after a change",
    )
    for option, what in (("--add", "joined"), ("--remove", "left")):
        parser.add_argument(
            option,
            action="append",
            default=[],
            metavar="NAME",
            help=f"with plan: as if this node had {what}; can be repeated",
        )
    add_connection(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Print the placement, or what a plan would move."""
    parser = build_parser()
    parsed = parser.parse_args(arguments)
    if bool(parsed.plan) != bool(parsed.add or parsed.remove):
        parser.error("use plan together with --add or --remove")
    return with_client(parsed, lambda client: _ring(cluster_store(client, "a ring"), parsed))


async def _ring(store: ClusterStore, arguments: argparse.Namespace) -> int:
    view = await store.ring()
    names = {member.id: member.name for member in (await store.members()).members}
    document = _plan(view, names, arguments) if arguments.plan else _owners(view, names)
    if drained := [row for row in document["nodes"] if row.get("state") == "drained"]:
        # The ring knows only the maps.
        health = await health_of(store)
        holding = {node.name for node in health.nodes if node.holds} if health else set()
        for row in drained:
            row["state"] = "leaving" if row["name"] in holding else "drained"
    if arguments.json:
        print(json.dumps(document))
        return 0
    rows = document["nodes"]
    columns = [column for column in rows[0] if column in _FORMS]
    print(" ".join(_FORMS[column] for column in columns).format(*columns).rstrip())
    for row in rows:
        cells = (f"{row[each]:.1%}" if each in _PARTS else row[each] for each in columns)
        print(" ".join(_FORMS[column] for column in columns).format(*cells).rstrip())
    print(_summary(document))
    return 0


_PARTS: Final = ("share", "by_weight")


def _owners(view: View, names: Mapping[int, str]) -> dict[str, Any]:
    held, first = _held(view.current), Counter(row[0] for row in view.current.rows)
    known = {node.identifier: node for node in (*view.current.nodes, *view.wanted)}
    weights = sum(node.weight for node in view.wanted)
    return {
        "epoch": view.epoch,
        "partitions": view.partitions,
        "replicas": len(view.current.rows[0]),
        "moving": view.target is not None,
        "nodes": [
            {
                "name": names.get(node.identifier, f"{node.identifier:x}"),
                "id": f"{node.identifier:x}",
                "zone": node.zone,
                "weight": node.weight,
                "first": first[node.identifier],
                "partitions": held[node.identifier],
                "share": held[node.identifier] / held.total(),
                "by_weight": node.weight / weights if node in view.wanted else 0.0,
                "state": view.state_of(node),
            }
            for node in _by_name(known.values(), names)
        ],
    }


def _plan(view: View, names: Mapping[int, str], arguments: argparse.Namespace) -> dict[str, Any]:
    """Return what a change would move, after a move that is in progress."""
    before = view.target or view.current
    known = {**names, **dict(enumerate(arguments.add, max(names) + 1))}
    for name in arguments.remove:
        if name not in names.values():
            raise InvalidRequest(f"unknown member {name!r}: the members are {_listed(names)}")
    for name in arguments.add:
        if name in names.values():
            raise InvalidRequest(f"{name} is already a member: the members are {_listed(names)}")
    staying = [node for node in view.wanted if known.get(node.identifier) not in arguments.remove]
    newcomers = [PlacedNode(each) for each in known if each not in names]
    after = next_placement(before, [*staying, *newcomers])
    moves = list(moves_between(before, after))
    gains = Counter(node for move in moves for node in move.gained)
    loses = Counter(node for move in moves for node in move.lost)
    held, held_after = _held(before), _held(after)
    concerned = {node.identifier: node for node in (*before.nodes, *after.nodes)}
    return {
        "partitions": view.partitions,
        "moved": gains.total(),
        "moved_share": gains.total() / held_after.total(),
        "nodes": [
            {
                "name": known.get(node.identifier, f"{node.identifier:x}"),
                "before": held[node.identifier],
                "after": held_after[node.identifier],
                "gains": gains[node.identifier],
                "loses": loses[node.identifier],
                "share": held_after[node.identifier] / held_after.total(),
            }
            for node in _by_name(concerned.values(), known)
        ],
    }


def _summary(document: Mapping[str, Any]) -> str:
    if "moved" in document:
        return (
            f"{document['moved']} replicas of partitions would be copied, "
            f"{document['moved_share']:.1%} of all; nothing was changed"
        )
    return (
        f"{document['partitions']} partitions on {document['replicas']} nodes each, "
        f"epoch {document['epoch']}: {'data moves' if document['moving'] else 'nothing moves'}"
    )


def _held(placement: Placement) -> Counter[int]:
    return Counter(node for row in placement.rows for node in row)


def _by_name(nodes: Iterable[PlacedNode], names: Mapping[int, str]) -> Sequence[PlacedNode]:
    return sorted(nodes, key=lambda node: (names.get(node.identifier, "~"), node.identifier))


def _listed(names: Mapping[int, str]) -> str:
    return ", ".join(sorted(names.values()))
