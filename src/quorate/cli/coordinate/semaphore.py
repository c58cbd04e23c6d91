"""Run a command, at most N at a time across all machines.

The command gets the fencing token in QUORATE_FENCING_TOKEN and the semaphore's name in
QUORATE_SEMAPHORE. If its permit is lost, the command is stopped, and the exit code is 75.
"""

from __future__ import annotations

import argparse

from quorate.cli.coordinate.run_command import held_command_parser, run_while_held
from quorate.client.async_client import AsyncClient
from quorate.recipes import Claim


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = held_command_parser(
        "semaphore", __doc__ or "", options="-n N ", example="imports -n 4 -- ./import.sh"
    )
    parser.add_argument(
        "-n",
        "--permits",
        type=int,
        required=True,
        metavar="N",
        help="how many commands may run at the same time",
    )
    return parser


def run(arguments: list[str]) -> int:
    """Run a command under a semaphore and return its exit code."""
    return run_while_held(build_parser(), arguments, _make, {"QUORATE_SEMAPHORE": "{name}"})


def _make(client: AsyncClient, arguments: argparse.Namespace) -> Claim:
    return client.semaphore(arguments.name, arguments.permits, ttl=arguments.ttl)
