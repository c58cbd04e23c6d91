"""`quorate transaction triggers`: installs the row triggers of automatic undo, or removes them."""

from __future__ import annotations

import argparse
import asyncio
import json
from importlib import import_module
from typing import Any

from quorate.cli.options import add_command
from quorate.cli.tasks.worker_program import load_program
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.transactions.enlisting.engines import django_support


def add_to(commands: Any) -> None:
    """Add the command to those of `quorate transaction`."""
    command = add_command(
        commands,
        "triggers",
        "install row triggers, so that undo=True supports more kinds of statements",
        about="This affects all tables of the databases that `work` would find in the modules.\n"
        "Run it again after each migration.",
        example="quorate transaction triggers shop.orders",
    )
    command.add_argument("module", nargs="*", help="a module that creates your engines")
    command.add_argument("--remove", action="store_true", help="remove the triggers")
    command.add_argument("--json", action="store_true", help="print a line of JSON for each table")


def run(arguments: argparse.Namespace) -> int:
    """Run the command. Raises InvalidRequest if the modules have no engine."""
    engines = [
        django_support().engine_of(each) if isinstance(each, str) else each
        for each in load_program(arguments.module).resources
        if isinstance(each, str) or hasattr(each, "dialect")
    ]
    if not engines:
        raise InvalidRequest(
            "specify a module that defines an engine, or set DJANGO_SETTINGS_MODULE"
        )
    for engine in dict.fromkeys(engines):
        reasons = asyncio.run(_change(engine, remove=arguments.remove))
        for table, reason in reasons.items():
            state = "left out" if reason else "removed" if arguments.remove else "installed"
            if arguments.json:
                print(json.dumps({"table": table, "state": state, "reason": reason}))
            else:
                print(f"{table}: {state}" + (f", since {reason}" if reason else ""))
        if engine.dialect.name == "sqlite" and not arguments.json:
            print("SQLite needs no installed triggers")
    return 0


async def _change(engine: Any, *, remove: bool) -> dict[str, str]:
    from quorate.transactions.databases.undo.branch import set_triggers

    try:
        reasons: dict[str, str] = await set_triggers(engine, remove=remove)
    except import_module("sqlalchemy.exc").DBAPIError as error:
        raise ConfigurationError(f"the triggers can't be changed: {error.orig}") from error
    finally:
        if (closing := engine.dispose()) is not None:
            await closing
    return reasons
