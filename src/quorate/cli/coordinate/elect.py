"""Run a command while this process is the leader.

Waits to be elected, runs the command, and resigns when the command ends. The command gets the
fencing token in QUORATE_FENCING_TOKEN and the election's name in QUORATE_ELECTION. If leadership is
lost, the command is stopped, and the exit code is 75.
"""

from __future__ import annotations

import argparse
import os
import platform

from quorate.cli.coordinate.run_command import held_command_parser, run_while_held
from quorate.client.async_client import AsyncClient
from quorate.recipes import Claim


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = held_command_parser(
        "elect",
        __doc__ or "",
        options="[--value TEXT] ",
        example="scheduler --value 10.0.0.7:9000 -- ./scheduler",
    )
    parser.add_argument(
        "--value",
        default=f"{platform.node()}:{os.getpid()}",
        metavar="TEXT",
        help="the value to publish while this process is the leader (default: HOST:PROCESS-ID)",
    )
    return parser


def run(arguments: list[str]) -> int:
    """Run a command while leading and return its exit code."""
    return run_while_held(build_parser(), arguments, _make, {"QUORATE_ELECTION": "{name}"})


def _make(client: AsyncClient, arguments: argparse.Namespace) -> Claim:
    return client.election(arguments.name, arguments.value, ttl=arguments.ttl)
