"""List, load, save, check and drop SQL databases. To run statements, see quorate sql."""

from __future__ import annotations

import argparse
import dataclasses
import json
from collections.abc import Sequence
from typing import Any

from quorate.cli.connection import with_client
from quorate.cli.data.sql_files import load, save, size_for_people, unknown
from quorate.cli.data.sql_output import visible
from quorate.cli.options import Commands, add_command, add_commands, add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import need_store
from quorate.errors import InvalidRequest
from quorate.sql.client.listing import DatabaseInfo


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("database", __doc__ or "")
    commands = add_commands(parser)
    _add(commands, "list", "list the databases, with their leaders, sizes and nodes", "")
    _add(commands, "info", "show a database's leader, size and nodes", "shop")
    _add(commands, "drop", "permanently delete a database and all its rows", "shop")
    copies = _add(commands, "copies", "set how many copies of a database are kept", "shop 5")
    copies.add_argument(
        "copies", type=int, help="the number of copies; 0 uses the cluster's setting"
    )
    _add_files(commands)
    about = "compare all replicas, and replace those that differ from the majority"
    _add(commands, "check", about, "shop", default="all")
    about = "recover a database that has lost its majority, from the best remaining replica"
    _add(commands, "recover", about, "shop --force").add_argument(
        "--force",
        action="store_true",
        help="recover, and discard any writes that only the lost replicas had",
    )
    for command in commands.choices.values():
        add_connection(command)
    return parser


def _add(
    commands: Commands, name: str, short: str, example: str, default: str = ""
) -> argparse.ArgumentParser:
    command = add_command(
        commands, name, short, example=f"quorate database {name} {example}".strip()
    )
    if default:
        command.add_argument("database", nargs="?", default="", help=f"(default: {default})")
    elif example:
        command.add_argument("database")
    return command


def _add_files(commands: Commands) -> None:
    about = "load a SQLite file into a new database, or load every file in a directory"
    loading = _add(commands, "load", about, "shop old.db", default="one for each file")
    loading.add_argument("load", metavar="FILE", help="a SQLite file, or a directory")
    loading.add_argument(
        "--replace",
        action="store_true",
        help="replace a database that already has tables or is unavailable",
    )
    about = "write a database to a SQLite file; for backups, see quorate backup"
    saving = _add(commands, "save", about, "shop shop.db", default="all, into a directory")
    saving.add_argument("save", metavar="FILE", help="a SQLite file, or a directory")
    saving.add_argument(
        "--stale",
        action="store_true",
        help="if the majority is lost, read from any replica, which may miss recent writes",
    )


def run(arguments: list[str]) -> int:
    """Run one `quorate database` command."""
    parsed = build_parser().parse_args(arguments)
    body = {
        "list": list_all,
        "info": _info,
        "drop": drop,
        "copies": set_copies,
        "load": load,
        "save": save,
        "check": check,
        "recover": recover,
    }[parsed.command]
    if body is not load:
        need_store(parsed.url)
    return with_client(parsed, lambda client: body(client, parsed))


def _name(parsed: argparse.Namespace) -> str:
    if not parsed.database:
        raise InvalidRequest("specify a database: see quorate database list")
    return str(parsed.database)


async def drop(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Delete a database."""
    name = _name(parsed)
    if not await client.database(name).drop():
        raise unknown(name)
    print(json.dumps({"dropped": name}) if parsed.json else f"deleted database {name!r}")
    return 0


async def set_copies(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Set a database's number of copies."""
    name = _name(parsed)
    database = client.database(name)
    await database.set_copies(parsed.copies or None)
    info = await database.info()
    copies = info.copies if info else parsed.copies
    done = f"{name} gets {copies} copies, if there are so many nodes"
    print(json.dumps({"database": name, "copies": copies}) if parsed.json else done)
    return 0


async def recover(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Bring a database back from its best copy, or say what that would do."""
    name = parsed.database
    if not name:
        raise InvalidRequest("specify a database: see quorate status")
    recovery = await client.database(name).recover(force=parsed.force)
    if not recovery.is_done:
        raise InvalidRequest(f"{recovery} If those nodes will not come back, add --force")
    print(json.dumps(dataclasses.asdict(recovery)) if parsed.json else recovery)
    return 0


async def check(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Compare the copies of a database, or of all. It fails unless all are equal."""
    names = (
        [parsed.database] if parsed.database else [e.name for e in await client.list_databases()]
    )
    found = []
    for name in names:
        for copy in await client.database(name).check():
            found.append({"database": name, **dataclasses.asdict(copy)})
            if not parsed.json:
                print(visible(f"{name} on {copy}" if copy.node else f"{name}: {copy}"), flush=True)
    if parsed.json:
        print(json.dumps(found))
    return int(not all(each["is_equal"] for each in found))


async def list_all(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Print all databases."""
    found = await client.list_databases()
    if parsed.json:
        print(json.dumps({"databases": [_document(each) for each in found]}))
    else:
        _print_table(found)
    return 0


async def _info(client: AsyncClient, parsed: argparse.Namespace) -> int:
    info = await client.database(parsed.database).info()
    if info is None:
        raise unknown(parsed.database)
    if parsed.json:
        print(json.dumps(_document(info)))
    else:
        _print_table([info])
    return 0


def _document(info: DatabaseInfo) -> dict[str, Any]:
    return {
        "name": info.name,
        "leader": info.leader or None,
        "bytes": info.size_bytes,
        "nodes": info.nodes,
        "copies": info.copies,
    }


def _print_table(found: Sequence[DatabaseInfo]) -> None:
    width = max([len(each.name) for each in found] + [8])
    form = f"{{:<{width}}} {{:<22}} {{:>10}}  {{}}"
    print(form.format("database", "leader", "size", "nodes"))
    for each in found:
        size = "?" if each.size_bytes is None else size_for_people(each.size_bytes)
        print(form.format(each.name, each.leader or "none", size, ", ".join(each.nodes)))
