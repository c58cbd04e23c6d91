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
import json
import signal
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate.cli import migrate_maps, migrate_znodes
from quorate.cli.connection import run_until_signal
from quorate.cli.options import add_json, add_timeout, add_tls, client_tls_of, new_parser, tls_of
from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import need_store, shareable_url
from quorate.dht.client.home_check import read_home
from quorate.dht.client.migration import MapMigration, MapsReport
from quorate.dht.client.rehoming import carry_home, unlocked_home
from quorate.dht.home import HOME
from quorate.engines.cluster import ClusterStore
from quorate.engines.objects.address import parse_files_address
from quorate.errors import InvalidRequest, QuorateError, UnsupportedByEngine
from quorate.files.client.migration import FILE_KEYS, FileMigration, FilesReport
from quorate.files.entries import BINDING, ENTRIES
from quorate.handover.copies import is_dump
from quorate.handover.sealing import Successor, seal
from quorate.handover.takeover import become_owner
from quorate.migration import Migration, MigrationOptions, Report
from quorate.platforms import loops, signals
from quorate.store.credentials import without_password
from quorate.store.optional import read_page
from quorate.store.ownership import DUMP, TAKE, read_ownership
from quorate.store.types import Range, prefix_end
from quorate.tasks.outbox.outboxes import Outboxes
from quorate.tree.client.znodes import first_in_use

NODES: Final = "nodes"
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
SERVER_OPTIONS: Final = ("endpoint", "profile")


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
        type=migrate_maps.place_of,
        default=NODES,
        metavar="URL",
        help="where the source keeps its maps, such as mongodb://host/app (default: %(default)s)",
    )
    parser.add_argument(
        "--target-maps",
        type=migrate_maps.place_of,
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
        type=migrate_maps.place_of,
        metavar="URL",
        help=f"only record that this store's maps are now at this URL, or on its `{NODES}`, "
        "without copying anything. Stop your programs first",
    )
    parser.add_argument(
        "--force", action="store_true", help="with --adopt-maps: accept an unfinished copy"
    )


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
        return _print_all(None, None, run_until_signal(partial(_move_only_maps, parsed)), parsed)
    if parsed.handover and run_until_signal(partial(_end_handover, parsed)):
        print(json.dumps({"equal": True}) if parsed.json else "an earlier run has moved everything")
        return 0
    return _print_all(*run_until_signal(partial(_move, parsed)), parsed)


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


def _print_all(
    report: Report | None,
    files: FilesReport | None,
    maps: MapsReport | None,
    parsed: argparse.Namespace,
) -> int:
    """Print what was moved, and return the exit code."""
    parts = {name: each for name, each in (("files", files), ("maps", maps)) if each is not None}
    is_equal = (report is None or report.equal) and not any(x.different for x in parts.values())
    if parsed.json:
        keys = {} if report is None else msgspec.structs.asdict(report)
        moved = {name: each._asdict() for name, each in parts.items()}
        print(json.dumps({**keys, **moved, "equal": is_equal}))
    elif files and files.different:
        print(f"{len(files.different)} files differ, such as {files.different[0]!r}: run it again")
    else:
        if files:
            print(f"moved {files.files} files with {files.bytes} bytes: all are equal")
        if maps and (is_equal or maps.different):
            migrate_maps.print_report(maps, parsed)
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


def _stay(arguments: argparse.Namespace) -> bool:
    """Return whether both stores name the same object store."""
    places = arguments.source_files, arguments.target_files
    if None in places or NODES in places:
        return False
    source, target = map(parse_files_address, places)
    # Buckets of one name may be on two servers.
    servers = (source.options.get(each) == target.options.get(each) for each in SERVER_OPTIONS)
    return source.url == target.url and all(servers)


async def _need_keys(source: AsyncClient) -> None:
    """Refuse an empty store in PostgreSQL, since a mistyped schema is created by its first use."""
    is_created = source.store.capabilities.engine == "postgresql"
    if is_created and not (await read_page(source.store, Range(b"\0", b"", 1))).items:
        raise InvalidRequest("the source has no keys: check its database and its schema")


async def _check_files(
    source: AsyncClient, target: AsyncClient, arguments: argparse.Namespace
) -> None:
    """Learn of wrong places before anything is copied."""
    if arguments.target_files is not None:
        for client in (source,) if _stay(arguments) else (source, target):
            await client.files.exists("any")


async def _check_purpose(
    source: AsyncClient, arguments: argparse.Namespace, *, moves_maps: bool
) -> None:
    """Refuse a run whose options don't say who owns what, or that would strand data."""
    home = await unlocked_home(source.store)
    shared = [] if moves_maps or home.on_nodes else [f"the maps in {home.url}"]
    if _stay(arguments):
        shared.append(f"the files in {parse_files_address(arguments.source_files).url}")
    if shared and not (arguments.copy or arguments.handover):
        raise InvalidRequest(
            f"both stores would have {' and '.join(shared)}. For a trial beside the source, pass "
            "--copy. To move for good and seal the source, pass --handover"
        )
    ownership, _ = await read_ownership(source.store)
    if arguments.handover and (ownership.is_copy or await is_dump(source.store, ownership)):
        reason = ownership.as_copy if ownership.is_copy else DUMP
        raise InvalidRequest(f"only the owner can hand over, but {reason}")
    await _check_left_behind(source, arguments)


async def _check_left_behind(source: AsyncClient, arguments: argparse.Namespace) -> None:
    async for left in _left_behind(source, arguments):
        if arguments.handover:
            raise InvalidRequest(
                f"{left}, and a sealed source would not serve them. Move or drop them first, or "
                "pass --copy and leave the source in use"
            )
        print(left, file=sys.stderr)


async def _left_behind(source: AsyncClient, arguments: argparse.Namespace) -> AsyncIterator[str]:
    """Yield a sentence for each kind of data that remains on the source's nodes."""
    has_files = (await read_page(source.store, Range(ENTRIES, prefix_end(ENTRIES), 1))).items
    if has_files and arguments.target_files is None:
        yield "the bytes of the files are not moved without --target-files"
    if not isinstance(source.store, ClusterStore):
        return
    # Nodes may be too old to list, or refuse this user. That must not stop a copy.
    unknown = () if arguments.handover else (QuorateError,)
    with suppress(*unknown):
        is_left = arguments.target_maps is None and (await read_home(source.store))[0].on_nodes
        if is_left and await _may_have(source.store, "maps") and (maps := await source.list_maps()):
            yield f"the maps, such as {maps[0].name!r}, are not moved without --target-maps"
    stay = "are not moved: they stay on the source's nodes"
    with suppress(*unknown):
        if databases := await source.list_databases():
            yield f"the databases, such as {databases[0].name!r}, {stay}"
    with suppress(*unknown):
        if await _may_have(source.store, "streams") and (topics := await source.list_topics()):
            yield f"the topics, such as {topics[0].name!r}, {stay}"
    with suppress(*unknown):
        if await _may_have(source.store, "znodes") and await first_in_use(
            source.znodes.router, "/"
        ):
            yield f"the znodes {stay}"


async def _may_have(store: ClusterStore, service: str) -> bool:
    """Ask without a listing, which would make a cluster start that service."""
    try:
        return any(each.name == service and each.total for each in (await store.health()).services)
    except UnsupportedByEngine:
        return service == "maps"


async def _change_record(arguments: argparse.Namespace) -> None:
    async with _client(arguments.source, arguments, "source-") as client:
        if arguments.unlock_maps:
            await migrate_maps.unlock_maps(client)
        else:
            await migrate_maps.adopt_maps(
                client, arguments.adopt_maps, arguments.timeout, force=arguments.force
            )


async def _end_handover(arguments: argparse.Namespace) -> bool:
    """Do the last steps of a handover that has copied everything. Return False if there is none."""
    async with _client(arguments.source, arguments, "source-") as source:
        sealed, _ = await read_ownership(source.store)
        if not sealed.successor:
            return False
        async with _client(arguments.target, arguments, "target-") as target:
            record, _ = await read_ownership(target.store)
            if record.is_unfinished or record.id != sealed.successor_id:
                return False
            await seal(source.store, Successor(sealed.successor, record.id))
            await become_owner(target.store)
            await _say_who_owns(source, target, arguments)
    return True


async def _move_only_maps(arguments: argparse.Namespace) -> MapsReport:
    async with _client(arguments.source, arguments, "source-") as client:
        with _shown(arguments) as progress:
            async with migrate_maps.migration_of(client, client, arguments, progress) as migration:
                assert migration is not None
                report = await migration.run()
                if not report.different:
                    await migration.finish()
                return report


async def _move(
    arguments: argparse.Namespace,
) -> tuple[Report, FilesReport | None, MapsReport | None]:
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
        await _need_keys(source)
        await unlocked_home(source.store)
        await _check_files(source, target, arguments)
        await _check_outbox(source, arguments)
        with _shown(arguments) as progress:
            async with migrate_maps.migration_of(source, target, arguments, progress) as migration:
                await _check_purpose(source, arguments, moves_maps=migration is not None)
                rest = _Rest(source, target, migration, arguments, progress)
                options = MigrationOptions(
                    shareable_url(source.url),
                    shareable_url(target.url) if arguments.handover else "",
                    rest.own_places,
                    arguments.reset_tokens,
                    is_recorded=arguments.copy or arguments.handover,
                )
                report = await Migration(
                    *(source.store, target.store, source.url, _show_keys(progress)),
                    left_out=rest.keys,
                    rest=rest.move,
                    options=options,
                ).run(cut_over)
                if migration is not None and report.equal and rest.is_equal:
                    await migration.finish()
        if report.equal and rest.is_equal:
            await _say_who_owns(source, target, arguments)
        return report, rest.files, rest.maps


async def _check_outbox(source: AsyncClient, arguments: argparse.Namespace) -> None:
    """Refuse to leave tasks where the target's workers would not look by themselves."""
    if arguments.copy or arguments.leave_outbox:
        return
    for database in await Outboxes(source.store).existing():
        raise InvalidRequest(
            f"programs start tasks in the outbox of {database}, which stays there. Give the "
            "target's workers `--outbox URL` for it, unless they reach it through Django or "
            "SQLAlchemy, and add --leave-outbox here"
        )


async def _say_who_owns(
    source: AsyncClient, target: AsyncClient, arguments: argparse.Namespace
) -> None:
    if arguments.handover:
        if _stay(arguments) and await target.store.get(BINDING):
            await target.files.adopt()  # so that collectors of an earlier release stop, too
        print(f"{source.url} is sealed, and sends its programs to the target", file=sys.stderr)
    elif (await read_ownership(target.store))[0].is_copy:
        print(
            "the target is a copy, and leaves the source's open transactions, objects and "
            f"external maps alone. If it is to replace the source, run `{TAKE} --url TARGET "
            "--from SOURCE`",
            file=sys.stderr,
        )


def _show_keys(progress: Progress) -> Callable[[int, int, int], None]:
    task = progress.add_task("copying", missing="", unit="keys")

    def on_progress(copied: int, total: int, missing: int) -> None:
        following = "copying changes; stop the writers, then press Ctrl-C"
        progress.update(
            task,
            completed=copied,
            total=total,
            description="copying" if copied < total else following,
            missing=f"{missing} revisions behind" if missing else "",
        )

    return on_progress


class _Rest:
    """The files and the maps, which are moved after the writers have stopped.

    `keys` are those of the store that stand for them, and so must not be copied.
    """

    def __init__(
        self,
        source: AsyncClient,
        target: AsyncClient,
        maps: MapMigration | None,
        arguments: argparse.Namespace,
        progress: Progress,
    ) -> None:
        self._source = source
        self._target = target
        self._arguments = arguments
        self._maps = maps
        self._progress = progress
        self._has_files = arguments.target_files is not None and not _stay(arguments)
        self.keys = (*(FILE_KEYS if self._has_files else ()), HOME)
        self.own_places = (*([BINDING] if self._has_files else ()), *([HOME] if maps else ()))
        self.files: FilesReport | None = None
        self.maps: MapsReport | None = None
        self.is_equal = False

    async def move(self) -> bool:
        """Copy and compare them; return whether all are equal."""
        if self._arguments.handover:  # again, since the source could get such data until its seal
            await _check_left_behind(self._source, self._arguments)
        if self._has_files:
            progress = self._progress
            bar = progress.add_task("copying", missing="", unit="MiB of files")

            def on_bytes(phase: str, done: int, total: int) -> None:
                progress.update(bar, description=phase, completed=done >> 20, total=total >> 20)

            self.files = await FileMigration(self._source.files, self._target.files, on_bytes).run()
        if self._maps is not None:
            self.maps = await self._maps.run()
        else:
            await carry_home(self._source.store, self._target.store)
        self.is_equal = not any(each and each.different for each in (self.files, self.maps))
        return self.is_equal


def _shown(arguments: argparse.Namespace) -> Progress:
    console = Console(stderr=True)
    return Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.fields[unit]} {task.fields[missing]}"),
        TimeElapsedColumn(),
        console=console,
        disable=arguments.json or not console.is_terminal,
    )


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
        print(f"passwords can't be moved: set new ones for {names}, then enable accounts")
    use = "try the copy" if is_trial else "start your programs"
    print(f"{use} with the URL {without_password(target)}")
