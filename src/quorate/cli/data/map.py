"""Read, write, list and drop maps, save and restore them, and repair their replicas."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from typing import Any, Final

import msgspec
from rich.console import Console
from rich.progress import Progress, TextColumn

from quorate.cli.connection import with_client
from quorate.cli.data.sql_output import json_field
from quorate.cli.options import add_command, add_commands, add_connection, add_maps, new_parser
from quorate.cli.passphrases import add_key, passphrase_of
from quorate.client.async_client import AsyncClient
from quorate.dht.client.backup import check_fits, read_about, restore_map, save_map
from quorate.dht.client.external import ExternalEngine, maps_in
from quorate.dht.client.home_check import MapsOnNodesError
from quorate.dht.client.maps import Map
from quorate.dht.keys import KINDS, MERGING, PLAIN, SERIAL
from quorate.dht.requests import Version
from quorate.dht.writes import MapWrites
from quorate.errors import InvalidRequest
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.placement import Key
from quorate.runtime.real.ports import real_ports
from quorate.sorting.files.endings import check_ending

LEVELS: Final = tuple(level.name.lower() for level in MapConsistency)
EXIT_ABSENT: Final = 1
CONSOLE: Final = Console(stderr=True)
BYTES: Final = "bytes"
TYPED: Final = "typed"


LEFT_OUT = (
    "note: this leaves out other maps, keys, databases and files: quorate backup save saves "
    "everything"
)


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("map", __doc__ or "")
    commands = add_commands(parser)
    for name, positionals, short, example in (
        (
            "get",
            ("map", "key"),
            "print a key's value; exit with 1 if the key does not exist",
            "ann",
        ),
        (
            "put",
            ("map", "key", "value"),
            "write a key; a VALUE of - reads standard input",
            "ann 10",
        ),
        ("delete", ("map", "key"), "delete a key", "ann"),
        ("scan", ("map",), "print all keys of a map, and their values", "--json"),
    ):
        command = add_command(commands, name, short, example=f"quorate map {name} users {example}")
        for positional in positionals:
            command.add_argument(positional)
        command.add_argument(
            "--consistency",
            choices=LEVELS,
            help="how many replicas must answer (default: quorum, or serial with --serial)",
        )
        command.add_argument(
            "--serial", action="store_true", help="use the serial (linearizable) map of this name"
        )
        if name != "delete":
            command.add_argument(
                "--values",
                choices=(BYTES, TYPED),
                help="with typed, values are JSON and match client.map(..., values=TYPE); with "
                "bytes, they are raw. Without this option, put refuses to write to a typed map",
            )
        if name == "put":
            command.add_argument(
                "--ttl",
                type=float,
                default=0.0,
                metavar="SECONDS",
                help="expire the key after this time",
            )
        _add_places(command)
    _add_whole_maps(commands)
    _add_backups(commands)
    stats = add_command(
        commands,
        "stats",
        "show how much map data each node stores and has repaired",
        example="quorate map stats --json",
    )
    _add_places(stats)
    repair = add_command(
        commands,
        "repair",
        "compare all replicas of map data, and repair differences",
        about="Nodes do this automatically every ten minutes. Exits with 1 if some replicas "
        "could\n"
        "not be reached, or still differ because of concurrent writes.",
        example="quorate map repair",
    )
    _add_places(repair)
    return parser


def _add_places(command: argparse.ArgumentParser) -> None:
    add_connection(command)
    add_maps(command)


def _add_whole_maps(commands: Any) -> None:
    listing = add_command(
        commands,
        "list",
        "list the maps that have entries, with their kinds",
        example="quorate map list --json",
    )
    _add_places(listing)
    info = add_command(
        commands,
        "info",
        "show a map's kind and number of entries; exit with 1 if it is empty",
        about="This reads the whole map.",
        example="quorate map info sessions",
    )
    info.add_argument("map")
    _add_places(info)
    drop = add_command(
        commands,
        "drop",
        "permanently delete a map and all its entries",
        about="Deletes the plain, the serial and the merging map of this name. Exits with 1 if\n"
        "there was none.",
        example="quorate map drop sessions",
    )
    drop.add_argument("map")
    drop.add_argument(
        "--kind", choices=tuple(KINDS.values()), help="drop only the map of this kind"
    )
    _add_places(drop)


def _add_backups(commands: Any) -> None:
    save = add_command(
        commands,
        "save",
        "write a map to a file",
        about="This is not a snapshot: concurrent writes may or may not be included.",
        example="quorate map save users users.map",
    )
    save.add_argument("map")
    save.add_argument("file")
    kinds = save.add_mutually_exclusive_group()
    kinds.add_argument(
        "--serial", action="store_true", help="use the serial (linearizable) map of this name"
    )
    kinds.add_argument(
        "--merging", action="store_true", help="use the merging (CRDT) map of this name"
    )
    _add_places(save)
    restore = add_command(
        commands,
        "restore",
        "restore a map from a file",
        about="Entries in the file replace existing ones, or are merged into a merging map. "
        "Other\n"
        "entries are kept. If the restore fails, run it again.",
        example="quorate map restore users.map --map users-of-june",
    )
    restore.add_argument("file")
    restore.add_argument("--map", default="", metavar="NAME", help="restore into another map")
    _add_places(restore)
    for command in (save, restore):
        add_key(command)


def run(arguments: list[str]) -> int:
    """Run one `quorate map` command; `get` exits with 1 when the key is absent."""
    parsed = build_parser().parse_args(arguments)
    return with_client(parsed, lambda client: _COMMANDS[parsed.command](client, parsed))


def _open(client: AsyncClient, arguments: argparse.Namespace) -> Map[Key, bytes]:
    writes = MapWrites.SERIAL if arguments.serial else MapWrites.PLAIN
    return client.map(arguments.map, writes=writes)


def _level(arguments: argparse.Namespace) -> MapConsistency | None:
    return MapConsistency[arguments.consistency.upper()] if arguments.consistency else None


async def _get(client: AsyncClient, arguments: argparse.Namespace) -> int:
    found = await _open(client, arguments).get(arguments.key, consistency=_level(arguments))
    if found is None:
        print(f"quorate: {arguments.map} has no key {arguments.key!r}", file=sys.stderr)
        return EXIT_ABSENT
    if arguments.values is None and _is_typed(found):
        print("quorate: this looks like a typed value: try --values typed", file=sys.stderr)
    _print(arguments.key, found, arguments)
    return 0


async def _put(client: AsyncClient, arguments: argparse.Namespace) -> int:
    text = arguments.value
    value = sys.stdin.buffer.read() if text == "-" else text.encode()
    users = _open(client, arguments)
    if arguments.values == TYPED:
        value = _packed(value)
    elif arguments.values is None and await _has_types(users):
        raise InvalidRequest(
            f"{arguments.map} has typed values, and its readers could not decode this one: pass "
            "it as JSON with --values typed, or force it with --values bytes"
        )
    version = await users.put(
        arguments.key, value, ttl=arguments.ttl, consistency=_level(arguments)
    )
    _print_version(version, arguments)
    return 0


def _packed(text: bytes) -> bytes:
    """Return the bytes of a typed value that is given as JSON. Raises InvalidRequest."""
    try:
        return msgspec.msgpack.encode(msgspec.json.decode(text), order="deterministic")
    except msgspec.MsgspecError as error:
        shown = text.decode(errors="replace")
        raise InvalidRequest(
            f"{shown!r} is not JSON ({error}): for text, write {json.dumps(shown)!r}"
        ) from error


async def _has_types(users: Map[Key, bytes]) -> bool:
    """Return whether the first values of a map are typed ones, and not text."""
    async with aclosing(users.pages()) as pages:
        async for page in pages:
            return all(_is_typed(value) for _, value in page)
    return False


def _is_typed(value: bytes) -> bool:
    if value.isascii() and value.decode().isprintable():
        return False
    try:
        msgspec.msgpack.decode(value)
    except msgspec.MsgspecError:
        return False
    return True


async def _delete(client: AsyncClient, arguments: argparse.Namespace) -> int:
    version = await _open(client, arguments).delete(arguments.key, consistency=_level(arguments))
    _print_version(version, arguments)
    return 0


def _print_version(version: Version, arguments: argparse.Namespace) -> None:
    if arguments.json:
        print(json.dumps({"time": version.time, "node": f"{version.node:x}"}))


async def _scan(client: AsyncClient, arguments: argparse.Namespace) -> int:
    async for key, value in _open(client, arguments).items(consistency=_level(arguments)):
        _print(key, value, arguments, named=f"{_shown(key)} ")
    return 0


async def _list(client: AsyncClient, arguments: argparse.Namespace) -> int:
    try:
        maps = await client.list_maps()
    except MapsOnNodesError as error:
        # This command also creates the tables of a database, before the maps move there.
        engine = client.maps.engine
        assert isinstance(engine, ExternalEngine)
        print(f"note: {engine.url} is ready, but {error}", file=sys.stderr)
        maps = await maps_in(engine.store)
    if arguments.json:
        print(json.dumps({"maps": [{"name": each.name, "kind": each.kind} for each in maps]}))
        return 0
    for each in maps:
        print(f"{each.kind:<8} {each.name if each.name.isprintable() else repr(each.name)}")
    return 0


async def _info(client: AsyncClient, arguments: argparse.Namespace) -> int:
    name = arguments.map
    found: list[tuple[str, int]] = []
    for each in await client.list_maps():
        if each.name == name and each.kind == "merging":
            pages = client.merging_map(name).pages()
            found.append((each.kind, sum([len(page) async for page in pages])))
        elif each.name == name:
            writes = MapWrites.SERIAL if each.kind == "serial" else MapWrites.PLAIN
            found.append((each.kind, await client.map(name, writes=writes).count()))
    if not found:
        print(f"quorate: there is no map {name!r}", file=sys.stderr)
        return EXIT_ABSENT
    for kind, entries in found:
        described = {"name": name, "kind": kind, "entries": entries}
        print(json.dumps(described) if arguments.json else f"{kind} map, entries: {entries}")
    return 0


async def _drop(client: AsyncClient, arguments: argparse.Namespace) -> int:
    existed = await client.maps.drop(arguments.map, arguments.kind)
    if not existed:
        print(f"quorate: there is no map {arguments.map!r}", file=sys.stderr)
        return EXIT_ABSENT
    name = arguments.map
    place = client.maps.engine.url or f"the nodes of {client.url}"
    done = f"deleted map {name!r} from {place}"
    print(json.dumps({"dropped": name}) if arguments.json else done)
    return 0


async def _stats(client: AsyncClient, arguments: argparse.Namespace) -> int:
    rows = []
    for address, status in (await client.maps.statuses()).items():
        rows.append(
            {
                "address": address,
                "table_bytes": status.table_bytes,
                "repaired": status.repaired,
                "copied_bytes": status.copied_bytes,
            }
        )
    if arguments.json:
        print(json.dumps({"nodes": rows}))
        return 0
    form = "{:<22} {:>14} {:>9} {:>13}"
    print(form.format("address", "table_bytes", "repaired", "copied_bytes"))
    for row in rows:
        print(form.format(*map(str, row.values())))
    return 0


async def _repair(client: AsyncClient, arguments: argparse.Namespace) -> int:
    agreed = 0
    with Progress(console=CONSOLE, transient=True, disable=_is_quiet(arguments)) as progress:
        count = await client.maps.partitions()
        task = progress.add_task("comparing partitions", total=count)
        async for done, found in client.maps.repair():
            agreed = found
            progress.update(task, completed=done)
    if arguments.json:
        print(json.dumps({"partitions": count, "agreed": agreed}))
    else:
        print(f"the owners of {agreed} of {count} partitions agree")
    return 0 if agreed == count else 1


def _is_quiet(arguments: argparse.Namespace) -> bool:
    """Return whether nobody watches the progress."""
    return arguments.json or not CONSOLE.is_terminal


async def _save(client: AsyncClient, arguments: argparse.Namespace) -> int:
    check_ending(arguments.file, "in the format of quorate map restore")
    kind = SERIAL if arguments.serial else MERGING if arguments.merging else PLAIN
    ports = real_ports()
    saved = save_map(
        client.maps.key_client(kind),
        arguments.map,
        arguments.file,
        files=ports.files,
        clock=ports.clock,
        passphrase=passphrase_of(arguments),
    )
    code = await _count(saved, arguments, f"saved to {arguments.file}")
    if client.maps.capabilities.nodes:
        print(LEFT_OUT, file=sys.stderr)
    with suppress(InvalidRequest):  # older nodes can't list maps
        for each in await client.list_maps():
            if each.name == arguments.map and each.kind != KINDS[kind]:
                print(f"note: the {each.kind} map {each.name!r} is not included", file=sys.stderr)
    return code


async def _restore(client: AsyncClient, arguments: argparse.Namespace) -> int:
    file, passphrase = arguments.file, passphrase_of(arguments)
    about = await asyncio.to_thread(read_about, file, passphrase)
    name = arguments.map or about.name
    encoded_keys = client.maps.key_client(about.kind)
    has_idle = client.maps.capabilities.max_idle
    await asyncio.to_thread(
        check_fits, file, name, about.kind, max_idle=has_idle, passphrase=passphrase
    )
    restored = restore_map(encoded_keys, name, file, store=client.store, passphrase=passphrase)
    return await _count(restored, arguments, f"restored to {name}")


async def _count(counts: AsyncIterator[int], arguments: argparse.Namespace, done: str) -> int:
    """Show the number of entries while it grows, and print it at the end."""
    entries = 0
    progress = Progress(
        TextColumn("{task.completed} entries"),
        console=CONSOLE,
        transient=True,
        disable=_is_quiet(arguments),
    )
    with progress:
        task = progress.add_task("entries", total=None)
        async for entries in counts:
            progress.update(task, completed=entries)
    print(json.dumps({"entries": entries}) if arguments.json else f"{entries} entries {done}")
    return 0


_COMMANDS = {
    "get": _get,
    "put": _put,
    "delete": _delete,
    "scan": _scan,
    "list": _list,
    "info": _info,
    "drop": _drop,
    "stats": _stats,
    "repair": _repair,
    "save": _save,
    "restore": _restore,
}


def _print(key: Key, value: bytes, arguments: argparse.Namespace, named: str = "") -> None:
    typed = arguments.values == TYPED
    if arguments.json:
        shown = {"value": msgspec.msgpack.decode(value)} if typed else json_field("value", value)
        print(json.dumps({"key": key, **shown}, default=repr))
        return
    if typed:
        value = json.dumps(msgspec.msgpack.decode(value), default=repr).encode()
    sys.stdout.buffer.write(named.encode() + value + b"\n")
    sys.stdout.buffer.flush()


def _shown(key: Key) -> str:
    return key if isinstance(key, str) else repr(key)
