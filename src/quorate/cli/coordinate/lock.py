"""Run a command while holding a distributed lock, or list who holds locks.

The command gets the fencing token in QUORATE_FENCING_TOKEN and the lock's name in QUORATE_LOCK. The
exit code is the command's. If the lock is lost, the command gets SIGTERM, then SIGKILL, and the
exit code is 75.
"""

from __future__ import annotations

import argparse
import json

import msgspec

from quorate.cli.connection import with_client
from quorate.cli.coordinate.run_command import held_command_parser, run_while_held, split_command
from quorate.cli.options import add_json
from quorate.client.async_client import AsyncClient
from quorate.recipes import Claim
from quorate.recipes.locks import is_lock_key
from quorate.store.types import Content, prefix_range


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = held_command_parser(
        "lock",
        __doc__ or "",
        options="",
        example="jobs/nightly --timeout 60 -- ./nightly.sh --all",
    )
    parser.add_argument(
        "--list",
        action="store_true",
        help="instead of running a command, list the locks whose names begin with NAME, with "
        "their holders and the number of waiters",
    )
    add_json(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Run a command while holding a lock, and return its exit code; or list the locks."""
    parser = build_parser()
    if "--list" in split_command(arguments)[0]:
        parsed = parser.parse_args(arguments)
        parsed.timeout = parsed.wait_timeout or parsed.timeout
        return with_client(parsed, lambda client: _list(client, parsed))
    return run_while_held(parser, arguments, _make, {"QUORATE_LOCK": "{name}"})


def _make(client: AsyncClient, arguments: argparse.Namespace) -> Claim:
    return client.lock(arguments.name, ttl=arguments.ttl)


async def _list(client: AsyncClient, arguments: argparse.Namespace) -> int:
    for name in await _names(client, arguments.name):
        queue = await client.lock(name).queue()
        if not queue:
            continue
        holder, *waiting = queue
        if arguments.json:
            row = {"name": name, "holder": holder.client, "token": holder.token}
            print(json.dumps({**row, "waiting": [each.client for each in waiting]}))
        else:
            who = holder.client or "unknown"
            print(f"{name:<24} held by {who:<24} token {holder.token:<8} {len(waiting)} waiting")
    return 0


async def _names(client: AsyncClient, prefix: str) -> list[str]:
    """Return the names of all locks and elections that somebody holds."""
    names: dict[str, None] = {}
    query = msgspec.structs.replace(prefix_range(prefix.encode()), content=Content.KEYS)
    while True:
        page = await client.kv.query(query)
        for item in page.items:
            name, slash, _ = item.key.rpartition(b"/")
            if is_lock_key(name + slash, item):
                names[name.decode(errors="replace")] = None
        if not page.more:
            return list(names)
        query = msgspec.structs.replace(query, start=page.items[-1].key + b"\x00")
