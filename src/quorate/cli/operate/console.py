"""Serve the console and the metrics of task queues without a node, for any engine."""

from __future__ import annotations

import argparse
import asyncio
import json

from quorate.cli.connection import with_client
from quorate.cli.options import add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import need_store


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "console",
        f"{__doc__}\n\nIt has no login: every visitor acts with the credentials of --url.\n"
        "So it only listens on loopback. It runs until stopped.",
        example="quorate console --url postgresql://app@localhost/shop",
    )
    parser.add_argument(
        "--host", default="127.0.0.1", help="a loopback address to listen on (default: %(default)s)"
    )
    parser.add_argument(
        "--port", type=int, default=7600, help="0 picks a free port (default: %(default)s)"
    )
    add_connection(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Serve the console until it is stopped."""
    # Help and completion build this command's parser, and must not load the web server.
    from quorate.gateways.console.standalone import serving

    parsed = build_parser().parse_args(arguments)
    need_store(parsed.url)

    async def body(client: AsyncClient) -> int:
        async with serving(client, parsed.host, parsed.port) as url:
            line = json.dumps({"url": url}) if parsed.json else f"the console is at {url}"
            print(line, flush=True)
            await asyncio.Event().wait()
        return 0

    return with_client(parsed, body)
