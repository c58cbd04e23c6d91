"""Close a barrier (raise), open it (lift), or wait until it is open."""

from __future__ import annotations

import argparse
import asyncio
import json

from quorate.cli.connection import with_client
from quorate.cli.options import (
    DEADLINE_SECONDS,
    add_cluster,
    add_command,
    add_commands,
    add_connection,
    add_json,
    new_parser,
)
from quorate.client.async_client import AsyncClient
from quorate.errors import WaitTimeout


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("barrier", __doc__ or "")
    commands = add_commands(parser)
    for name, short in (
        ("raise", "close the barrier, so that later arrivals wait"),
        ("lift", "open the barrier and release everyone who is waiting"),
    ):
        command = add_command(commands, name, short, example=f"quorate barrier {name} deploy")
        command.add_argument("name", help="the barrier's name; its key is NAME/barrier")
        add_connection(command)
    wait = add_command(
        commands,
        "wait",
        "wait until the barrier is open",
        example="quorate barrier wait deploy --timeout 60 && ./start.sh",
    )
    wait.add_argument("name", help="the barrier's name; its key is NAME/barrier")
    wait.add_argument(
        "--timeout",
        dest="wait_timeout",
        type=float,
        metavar="SECONDS",
        help="give up after this time, with exit code 3 (default: wait forever)",
    )
    # `--timeout` is the waiting time here: single calls keep the usual limit.
    wait.set_defaults(timeout=DEADLINE_SECONDS)
    add_cluster(wait)
    add_json(wait)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate barrier` command."""
    parsed = build_parser().parse_args(arguments)

    async def body(client: AsyncClient) -> int:
        barrier = client.barrier(parsed.name)
        if parsed.command == "raise":
            await barrier.raise_()
        elif parsed.command == "lift":
            await barrier.lift()
        else:
            await _wait(client, parsed.name, parsed.wait_timeout)
        if parsed.json:
            print(json.dumps({"name": parsed.name, "up": parsed.command == "raise"}))
        return 0

    return with_client(parsed, body)


async def _wait(client: AsyncClient, name: str, wait_timeout: float | None) -> None:
    try:
        async with asyncio.timeout(wait_timeout):
            await client.barrier(name).wait()
    except TimeoutError as error:
        raise WaitTimeout(
            f"the barrier {name!r} was not lifted within {wait_timeout:g} s: "
            "wait longer, or lift it"
        ) from error
