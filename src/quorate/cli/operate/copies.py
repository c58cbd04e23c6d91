"""Show or set how many copies the cluster keeps of maps, databases, files, topics and znodes.

Three copies survive the failure of one node, and five survive the failure of two. A change also
applies to existing data. A database or a top directory can override this number. The key-value
store is always on every member.
"""

from __future__ import annotations

import argparse
import json

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.options import add_connection, new_parser
from quorate.engines.cluster import ClusterStore


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("copies", __doc__ or "", example="quorate copies\nquorate copies 5")
    parser.add_argument(
        "number", nargs="?", type=int, metavar="N", help="the new number of copies, from 1 to 9"
    )
    add_connection(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Print the setting, after changing it if a number is given."""
    parsed = build_parser().parse_args(arguments)
    return with_client(parsed, lambda client: _copies(cluster_store(client, "copies"), parsed))


async def _copies(store: ClusterStore, arguments: argparse.Namespace) -> int:
    copies = arguments.number
    if copies is None:
        copies = (await store.health()).copies
    else:
        await store.set_copies(copies)
    if arguments.json:
        print(json.dumps({"copies": copies}))
    elif arguments.number is None:
        print(copies)
    else:
        print(f"the cluster keeps {copies} copies now: quorate status shows what still lacks some")
    return 0
