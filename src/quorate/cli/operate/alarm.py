"""List the alarms that block the store, and clear them once the cause is fixed."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence
from typing import Final

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.kv.commands import Alarm, AlarmKind

WAY_OUT: Final = (
    "the store rejects new data until it has free space: delete keys, or restart the nodes with a "
    "larger --quota-bytes"
)


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("alarm", __doc__ or "")
    commands = add_commands(parser)
    for name, short in (
        ("list", "list the active alarms"),
        ("disarm", "clear all alarms, and list them"),
    ):
        add_connection(add_command(commands, name, short, example=f"quorate alarm {name}"))
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate alarm` command."""
    parsed = build_parser().parse_args(arguments)

    async def body(client: AsyncClient) -> int:
        store = cluster_store(client, "alarms")
        alarms = await store.alarms()
        left: Sequence[Alarm] = alarms
        if parsed.command == "disarm":
            for alarm in alarms:
                await store.disarm_alarm(alarm)
            # A full store raises its alarm again.
            left = await store.alarms()
            alarms = tuple(alarm for alarm in alarms if alarm not in left)
        rows = [{"member": f"{alarm.member:x}", "alarm": alarm.kind.name} for alarm in alarms]
        if parsed.json:
            print(json.dumps({"alarms": rows}))
        else:
            for row in rows:
                print(f"{row['member']:<18} {row['alarm']}")
        if any(alarm.kind is AlarmKind.NO_SPACE for alarm in left):
            print(f"quorate: {WAY_OUT}", file=sys.stderr)
        return int(parsed.command == "disarm" and bool(left))

    return with_client(parsed, body)
