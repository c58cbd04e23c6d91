"""Turn required logins on or off. See docs/how-to/users.md."""

from __future__ import annotations

import argparse
import json
import sys

from quorate.cli.connection import with_client
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.engines.cluster import ClusterStore

COMMANDS = {
    "enable": "require a login; the user root must exist and have the role root",
    "disable": "stop requiring a login, so that anyone who can connect has full access",
    "status": "print whether logins are required",
}
ZOOKEEPER = (
    "note: ZooKeeper clients can't log in to accounts. Nodes now close their sessions and refuse "
    "new ones, unless started with --zookeeper-open"
)


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("auth", __doc__ or "")
    commands = add_commands(parser)
    for name, short in COMMANDS.items():
        add_connection(add_command(commands, name, short, example=f"quorate auth {name}"))
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate auth` command."""
    parsed = build_parser().parse_args(arguments)

    async def body(client: AsyncClient) -> int:
        if parsed.command == "enable":
            store = client.store
            gateways = (await store.status()).gateways if isinstance(store, ClusterStore) else {}
            await client.accounts.enable()
            if "zookeeper" in gateways:
                print(ZOOKEEPER, file=sys.stderr)
        elif parsed.command == "disable":
            await client.accounts.disable()
            if parsed.json:
                print(json.dumps({"enabled": False}))
            return 0
        if parsed.command == "status" or parsed.json:
            await _print_status(client, parsed)
        return 0

    return with_client(parsed, body)


async def _print_status(client: AsyncClient, arguments: argparse.Namespace) -> None:
    book = await client.accounts.list()
    if arguments.json:
        print(json.dumps({"enabled": book.enabled, "revision": book.revision}))
    else:
        print("accounts are enabled" if book.enabled else "accounts are not enabled")
