"""Move a store from one engine to another while it is in use.

Copies keys, leases, users and roles into an empty store, and then follows changes. To finish, stop
your writers and press Ctrl-C (or send SIGTERM): the command copies the rest and compares both
stores. Then start your programs with the new URL. If the command was killed, run it again to
resume. It does not move databases, topics and znodes of a cluster: `quorate backup` does.

For a trial, pass --copy: the source stays in use, and the target leaves the source's open
transactions, objects and external maps alone. For the real move, pass --handover: at the end the
source is sealed, so that its programs stop with the new URL, and the target owns everything.
Without either, it makes a copy, or stops if both stores would share files or maps.

With --target-files, the files are also copied and compared after the writers have stopped. If both
stores use the same location for their files, the contents stay there.

With --target-maps, the maps are copied and compared in the same way. To move only the maps to
another engine, stop their writers and leave out the target. The maps are locked during the move; if
it was killed, run --unlock-maps before you try again. To keep a password out of `ps`, put the maps
URL in an environment variable and pass env:NAME.

With --znodes, it makes a one-time copy of the persistent znodes from ZooKeeper into a cluster. A
path in the source URL selects a subtree. If znodes keep changing, nothing is copied without --copy.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import json
import os
import signal
import sys
from functools import partial
from typing import Final

import msgspec
from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TaskID,
    TextColumn,
    TimeElapsedColumn,
)

from quorate.cli.backups import migrate_znodes
from quorate.cli.connection import run_until_signal
from quorate.cli.options import add_json, add_timeout, add_tls, client_tls_of, new_parser, tls_of
from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import need_store
from quorate.cutover.maps import adopt_maps, move_maps, unlock_maps
from quorate.cutover.plan import Moved, Plan
from quorate.cutover.stores import finish_handover, move_store
from quorate.dht.client.migration import MapsReport
from quorate.dht.home import NODES
from quorate.engines.maps.address import parse_maps_address
from quorate.errors import InvalidRequest
from quorate.migration import Report
from quorate.platforms import loops, signals
from quorate.store.credentials import without_password

VARIABLE: Final = "env:"
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "migrate",
        __doc__ or "",
        example="quorate migrate --handover etcd://10.0.0.9:2379 quorate://10.0.0.1:7400\n"
        "quorate migrate --copy --once file:./store postgresql://app@10.0.0.5/trial\n"
        "quorate migrate --once file:./store postgresql://app@db/app --target-files s3://app/files\n"
        "quorate migrate quorate://10.0.0.1:7400 --target-maps cassandra://10.0.0.7/app\n"
        "quorate migrate --znodes zookeeper://10.0.0.9:2181/app quorate://10.0.0.1:7400",
    )
    parser.add_argument(
        "source",
        help="the URL of a store; with --znodes, zookeeper://HOST:PORT,...[/PATH]",
    )
    parser.add_argument(
        "target",
        nargs="?",
        help="the URL of the target store, which must be empty when keys are copied",
    )
    parser.add_argument(
        "--once",
        action="store_true",
        help="copy once and exit; use this if the writers have already stopped",
    )
    _add_purpose(parser)
    parser.add_argument(
        "--source-files",
        default=NODES,
        metavar="URL",
        help="where the source keeps its files, such as s3://bucket/prefix (default: %(default)s)",
    )
    parser.add_argument(
        "--target-files",
        metavar="URL",
        help=f"also move the files, to this URL or, with `{NODES}`, to the target's own nodes",
    )
    _add_maps(parser)
    parser.add_argument("--znodes", action="store_true", help="copy znodes instead of keys")
    parser.add_argument(
        "--replace", action="store_true", help="with --znodes: replace the cluster's subtree"
    )
    parser.add_argument(
        "--source-user",
        action="append",
        default=[],
        metavar="NAME[:PASSWORD]",
        help="with --znodes: a digest login; can be repeated (prompts for a missing password)",
    )
    add_timeout(parser)
    add_json(parser)
    add_tls(parser, "source-")
    add_tls(parser, "target-")
    return parser


def _add_purpose(parser: argparse.ArgumentParser) -> None:
    purpose = parser.add_mutually_exclusive_group()
    purpose.add_argument(
        "--copy",
        action="store_true",
        help="make a trial copy, which harms nothing of the source's; see `quorate owner`",
    )
    purpose.add_argument(
        "--handover",
        action="store_true",
        help="move for good: seal the source, and let the target take over",
    )
    parser.add_argument(
        "--leave-outbox",
        action="store_true",
        help="go on although the source's database has an outbox of tasks, which stays there",
    )
    parser.add_argument(
        "--reset-tokens",
        action="store_true",
        help="go on although fencing tokens start again at a target on etcd or ZooKeeper",
    )


def _add_maps(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--source-maps",
        type=_maps_url,
        default=NODES,
        metavar="URL",
        help="where the source keeps its maps, such as mongodb://host/app (default: %(default)s)",
    )
    parser.add_argument(
        "--target-maps",
        type=_maps_url,
        metavar="URL",
        help=f"move the maps, to this URL or, with `{NODES}`, to the target's own nodes",
    )
    parser.add_argument(
        "--unlock-maps",
        action="store_true",
        help="only release the lock that a killed migration left on this store's maps. Make sure "
        "that its process is dead: a suspended one could still write to Cassandra or MongoDB",
    )
    parser.add_argument(
        "--adopt-maps",
        type=_maps_url,
        metavar="URL",
        help=f"only record that this store's maps are now at this URL, or on its `{NODES}`, "
        "without copying anything. Stop your programs first",
    )
    parser.add_argument(
        "--force", action="store_true", help="with --adopt-maps: accept an unfinished copy"
    )


def _maps_url(text: str) -> str:
    """Return an option's URL. With `env:NAME`, other users can't see its password in `ps`."""
    if not text.startswith(VARIABLE):
        return text
    if not (place := os.environ.get(text.removeprefix(VARIABLE))):
        raise argparse.ArgumentTypeError(
            f"{text} refers to an environment variable that is not set"
        )
    return place


def run(arguments: list[str]) -> int:
    """Move the store; return 1 if the two stores differ at the end."""
    parser = build_parser()
    parsed = parser.parse_intermixed_args(arguments)
    if parsed.unlock_maps or parsed.adopt_maps:
        option = "--unlock-maps" if parsed.unlock_maps else "--adopt-maps"
        moves = parsed.target or parsed.target_maps or parsed.target_files or parsed.znodes
        moves = moves or parsed.copy or parsed.handover
        if moves or parsed.source_maps != NODES or (parsed.unlock_maps and parsed.adopt_maps):
            parser.error(f"{option} moves nothing: give only the store that the maps belong to")
        need_store(parsed.source)
        loops.run(_change_record(parsed))
        return 0
    if parsed.target is None and (parsed.target_maps is None or parsed.target_files is not None):
        parser.error("the following arguments are required: target")
    _check_options(parsed)
    if parsed.znodes:
        return migrate_znodes.run(parsed)
    need_store(parsed.source)
    if parsed.target is None:
        return _print_all(run_until_signal(partial(_move_only_maps, parsed)), parsed)
    if parsed.handover and run_until_signal(partial(_end_handover, parsed)):
        print(json.dumps({"equal": True}) if parsed.json else "an earlier run has moved everything")
        return 0
    return _print_all(run_until_signal(partial(_move, parsed)), parsed)


def _check_options(parsed: argparse.Namespace) -> None:
    for part in ("files", "maps"):
        is_moved = getattr(parsed, f"target_{part}") is not None
        if not is_moved and getattr(parsed, f"source_{part}") != NODES:
            raise InvalidRequest(f"--source-{part} needs --target-{part}")
        if is_moved and parsed.znodes:
            raise InvalidRequest(f"--znodes does not move {part}: leave out --target-{part}")
    if parsed.force:
        raise InvalidRequest("--force needs --adopt-maps")
    if parsed.target is None and (parsed.copy or parsed.handover):
        raise InvalidRequest(
            "--copy and --handover need a target store: the maps alone always move"
        )
    if parsed.znodes and parsed.handover:
        raise InvalidRequest("--znodes can't seal ZooKeeper: stop its clients, without --handover")
    if not parsed.znodes and (parsed.replace or parsed.source_user):
        raise InvalidRequest("--replace and --source-user need --znodes")


def _print_all(moved: Moved, parsed: argparse.Namespace) -> int:
    """Print what was moved, and return the exit code."""
    (report, files, maps), is_equal = moved, moved.is_equal
    parts = {name: each for name, each in (("files", files), ("maps", maps)) if each is not None}
    if parsed.json:
        keys = {} if report is None else msgspec.structs.asdict(report)
        others = {name: each._asdict() for name, each in parts.items()}
        print(json.dumps({**keys, **others, "equal": is_equal}))
    elif files and files.different:
        print(f"{len(files.different)} files differ, such as {files.different[0]!r}: run it again")
    else:
        if files:
            print(f"moved {files.files} files with {files.bytes} bytes: all are equal")
        if maps and (is_equal or maps.different):
            _print_maps_report(maps, parsed)
        if report and not (maps and maps.different):
            _print_report(report, parsed.target, is_trial=parsed.copy)
    return 0 if is_equal else 1


def _client(url: str, arguments: argparse.Namespace, whose: str) -> AsyncClient:
    # The certificates of the environment are those of a cluster, not of the etcd that it replaces.
    find_tls = client_tls_of if url.startswith("quorate:") else tls_of
    files = arguments.source_files if whose == "source-" else arguments.target_files
    # A collector would write to the stores while they are compared.
    files = "" if files in (None, NODES) else f"{files}{'&' if '?' in files else '?'}collect=no"
    return AsyncClient(
        url, tls=find_tls(arguments, whose), timeout=arguments.timeout, files=files, maps=""
    )


async def _change_record(arguments: argparse.Namespace) -> None:
    async with _client(arguments.source, arguments, "source-") as client:
        if arguments.unlock_maps:
            was_locked = await unlock_maps(client)
            print("the maps are unlocked" if was_locked else "the maps were not locked")
            return
        place, display = arguments.adopt_maps, _Display(arguments)
        await adopt_maps(client, place, arguments.timeout, display, force=arguments.force)
        print("the store has recorded the place of its maps, and no entry was moved")
        _print_map_settings(place)


async def _end_handover(arguments: argparse.Namespace) -> bool:
    async with (
        _client(arguments.source, arguments, "source-") as source,
        _client(arguments.target, arguments, "target-") as target,
    ):
        return await finish_handover(source, target, _plan_of(arguments), _Display(arguments))


async def _move_only_maps(arguments: argparse.Namespace) -> Moved:
    display = _Display(arguments)
    async with _client(arguments.source, arguments, "source-") as client:
        with display.bars:
            return Moved(maps=await move_maps(client, _plan_of(arguments), display))


async def _move(arguments: argparse.Namespace) -> Moved:
    cut_over = asyncio.Event()
    task = asyncio.current_task()
    assert task is not None

    def finish() -> None:
        cut_over.set()
        # The next signal interrupts, and leaves time to unlock the maps.
        signals.restore_interrupt()
        signals.handle(signal.SIGTERM, task.cancel)

    if arguments.once:
        cut_over.set()
    else:
        for number in STOP_SIGNALS:
            signals.handle(number, finish)
    async with (
        _client(arguments.source, arguments, "source-") as source,
        _client(arguments.target, arguments, "target-") as target,
    ):
        display = _Display(arguments)
        with display.bars:
            return await move_store(source, target, _plan_of(arguments), display, cut_over)


def _plan_of(arguments: argparse.Namespace) -> Plan:
    return Plan(**{each.name: getattr(arguments, each.name) for each in dataclasses.fields(Plan)})


class _Display:
    """Shows a bar for each part on a terminal, and prints notices."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        console = Console(stderr=True)
        self.bars = Progress(
            TextColumn("{task.description}"),
            BarColumn(),
            MofNCompleteColumn(),
            TextColumn("{task.fields[unit]} {task.fields[lag]}"),
            TimeElapsedColumn(),
            console=console,
            disable=arguments.json or not console.is_terminal,
        )
        self._tasks: dict[str, TaskID] = {}

    def on_keys(self, copied: int, total: int, revisions_behind: int) -> None:
        following = "copying changes; stop the writers, then press Ctrl-C"
        lag = f"{revisions_behind} revisions behind" if revisions_behind else ""
        self._show("keys", "copying" if copied < total else following, copied, total, lag)

    def on_files(self, phase: str, done_bytes: int, total_bytes: int) -> None:
        self._show("MiB of files", phase, done_bytes >> 20, total_bytes >> 20)

    def on_maps(self, phase: str, entries: int) -> None:
        self._show("entries of maps", phase, entries, None)

    def on_notice(self, text: str) -> None:
        print(text, file=sys.stderr)

    def _show(self, unit: str, phase: str, done: int, total: int | None, lag: str = "") -> None:
        if unit not in self._tasks:
            self._tasks[unit] = self.bars.add_task(phase, total=total, unit=unit, lag=lag)
        self.bars.update(self._tasks[unit], description=phase, completed=done, total=total, lag=lag)


def _print_report(report: Report, target: str, *, is_trial: bool) -> None:
    if not report.equal:
        print("the stores differ, because one of them was written to: run the command again")
        print("if it was the target, save its new data, empty it, and start over")
        return
    print(f"moved {report.keys} keys and {report.leases} leases: both stores are equal")
    if not report.tokens_rise:
        print("fencing tokens start again at the target: reset the tokens that resources remember")
    if report.keys_left_out:
        print(f"left out {report.keys_left_out} keys with a lease: ZooKeeper can't move leases")
    if report.users_left_out:
        print(f"left out the users {', '.join(report.users_left_out)}: the target has no accounts")
    if report.passwords_needed:
        names = ", ".join(report.passwords_needed)
        print(f"passwords can't be moved: set new ones for {names}")
    if report.must_enable_accounts:
        print("the target requires no login: once its users can log in, run quorate auth enable")
    use = "try the copy" if is_trial else "start your programs"
    print(f"{use} with the URL {without_password(target)}")


def _print_maps_report(report: MapsReport, arguments: argparse.Namespace) -> None:
    """Say what was moved, and what to do next."""
    if report.different:
        print(
            f"the map {report.different[0]!r} differs, because somebody wrote to it: stop the "
            "writers, and run the command again"
        )
        return
    print(f"moved {report.maps} maps with {report.entries} entries: all are equal")
    _print_map_settings(arguments.target_maps)


def _print_map_settings(place: str) -> None:
    if place == NODES:
        print("start your programs without maps= and QUORATE_MAPS")
        return
    address = parse_maps_address(place)
    print(f"start your programs with the maps {address.url}, in maps= or QUORATE_MAPS")
    if address.login or address.query:
        print("add their login and the URL's options, which are not shown here")
