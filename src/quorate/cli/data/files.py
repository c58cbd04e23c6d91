"""List, copy, move and remove files in the cluster.

A path looks like `bucket/directory/name`, where the bucket is also called the top directory. For
cp, cluster paths begin with `quorate:`, and all others are local.
"""

from __future__ import annotations

import argparse
import io
import json
import logging
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from quorate.cli.connection import with_client
from quorate.cli.data.sql_files import size_for_people
from quorate.cli.data.sql_output import visible
from quorate.cli.data.sql_session import progress
from quorate.cli.data.standard_input import parts_of_input
from quorate.cli.options import (
    add_command,
    add_commands,
    add_connection,
    add_files,
    new_parser,
    size,
)
from quorate.client.async_client import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.errors import FileRefused, InvalidRequest, QuorateError
from quorate.files.client.files import Files, PathInfo, PathKind
from quorate.files.file_copies import (
    AnyPath,
    ClusterPath,
    LocalPath,
    copy,
)
from quorate.files.local_copies import receive, send
from quorate.platforms import file_names
from quorate.store.credentials import without_password

DAY_SECONDS: Final = 24 * 3600
PREFIX: Final = "quorate:"
STANDARD: Final = "-"
"""Standard input or output."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("files", __doc__ or "")
    commands = add_commands(parser)

    def add(name: str, short: str, example: str, about: str = "") -> argparse.ArgumentParser:
        example = f"quorate files {name} {example}"
        return add_command(commands, name, short, about=about, example=example)

    ls = add("ls", "list a directory", "-l reports")
    ls.add_argument("path", nargs="?", default="", metavar="PATH")
    ls.add_argument("-l", "--long", action="store_true", help="show sizes and times")
    cp = add(
        "cp",
        "copy files to, from or within the cluster",
        "report.csv quorate:reports/\nquorate files cp -r quorate:reports backup",
        "A file appears only once it is complete. Use - for standard input or output.",
    )
    cp.add_argument("source", nargs="+", metavar="SOURCE")
    cp.add_argument("target", metavar="TARGET")
    cp.add_argument("-r", "--recursive", action="store_true", help="copy directories recursively")
    mv = add(
        "mv", "rename files and directories, or move them into a directory", "reports old/2025"
    )
    mv.add_argument("source", nargs="+", metavar="PATH")
    mv.add_argument("target", metavar="NEW-PATH")
    rm = add("rm", "remove files and empty directories", "-r reports/2024")
    rm.add_argument("path", nargs="+", metavar="PATH")
    rm.add_argument(
        "-r", "--recursive", action="store_true", help="remove directories and their contents"
    )
    rm.add_argument(
        "--for-good", action="store_true", help="delete permanently, bypassing the trash"
    )
    cat = add("cat", "print files", "reports/today.csv")
    cat.add_argument("path", nargs="+", metavar="PATH")
    du = add("du", "show the disk usage of directories", "reports")
    du.add_argument("path", nargs="*", default=[""], metavar="PATH")
    mkdir = add("mkdir", "create directories, including missing parents", "reports/2026")
    mkdir.add_argument("path", nargs="+", metavar="PATH")
    trash = add(
        "trash",
        "list the files in the trash, or configure the trash",
        "reports --days 30",
        "With --days, files removed from a top directory can be restored for that many days.",
    )
    trash.add_argument("path", nargs="?", default="", metavar="PATH")
    change = trash.add_mutually_exclusive_group()
    change.add_argument(
        "--days", type=float, help="keep removed files for this many days; 0 turns the trash off"
    )
    change.add_argument(
        "--empty", action="store_true", help="permanently delete the files in the trash"
    )
    restore = add("restore", "restore files and directories from the trash", "reports/2025.csv")
    restore.add_argument("path", nargs="+", metavar="PATH")
    df = add("df", "show how much free space the nodes have for files", "")
    check = add(
        "check",
        "find files with missing or damaged copies",
        "--read",
        "Nodes replace missing copies automatically. Exits with 1 if any are missing now.",
    )
    check.add_argument("path", nargs="?", default="", metavar="PATH")
    check.add_argument("--read", action="store_true", help="also read all copies, to find damage")
    others = *_add_tops(add), df, check, *_add_objects(add)
    for command in (ls, cp, mv, rm, cat, du, mkdir, trash, restore, *others):
        add_connection(command)
        add_files(command)
    return parser


def _add_objects(add: Callable[..., argparse.ArgumentParser]) -> list[argparse.ArgumentParser]:
    """Add the commands about files in an object store."""
    work = add(
        "work",
        "run garbage collection for files in an object store",
        "--files-url s3://bucket/prefix",
        "Long-running programs that use the files also collect garbage; one process is elected.",
    )
    work.add_argument(
        "--once", action="store_true", help="exit after one round, which takes about a minute"
    )
    adopt = add(
        "adopt",
        "re-enable garbage collection after a store's address or the objects' location changed",
        "--files-url s3://bucket/prefix",
        "From then on, this store deletes the objects that it does not need, also if another\n"
        "store needs them. A store that knows that it is a copy refuses: see `quorate owner`.",
    )
    return [work, adopt]


def _add_tops(add: Callable[..., argparse.ArgumentParser]) -> list[argparse.ArgumentParser]:
    """Add the commands about top directories."""
    quota = add(
        "quota",
        "set or show the quota of a top directory",
        "reports --bytes 500G --files 1000000",
        "Directories and links count as files. Files in the trash count too.",
    )
    quota.add_argument(
        "path", nargs="?", default="", metavar="PATH", help="a top directory (default: all)"
    )
    quota.add_argument("--bytes", type=size, help="the size limit, such as 500G")
    quota.add_argument(
        "--files",
        type=int,
        metavar="COUNT",
        help="the limit on the number of files; a limit that you leave out is removed",
    )
    quota.add_argument("--none", action="store_true", help="remove the quota")
    copies = add(
        "copies",
        "set or show the number of copies for a top directory",
        "scratch 1\nquorate files copies scratch --default",
        "Other top directories use the cluster's setting: see quorate copies.",
    )
    copies.add_argument(
        "path", nargs="?", default="", metavar="PATH", help="a top directory (default: all)"
    )
    copies.add_argument("count", nargs="?", type=int, metavar="COUNT", help="from 1 to 9")
    copies.add_argument("--default", action="store_true", help="go back to the cluster's setting")
    drop = add(
        "drop",
        "permanently delete a top directory",
        "reports",
        "Its settings and its trash are deleted too. Use ls to list the top directories.",
    )
    drop.add_argument("path", metavar="PATH")
    return [quota, copies, drop]


def run(arguments: list[str]) -> int:
    """Run one `quorate files` command."""
    parsed = build_parser().parse_args(arguments)
    if parsed.json and (parsed.command == "cat" or getattr(parsed, "target", "") == STANDARD):
        raise InvalidRequest("files are printed as they are: leave out --json")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Names may have bytes that are no UTF-8.
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")

    async def call(client: AsyncClient) -> int:
        if parsed.command in _ABOUT_NODES:
            return await _ABOUT_NODES[parsed.command](client, parsed)
        await _COMMANDS[parsed.command](client.files, parsed)
        return 0

    # Errors have names that others gave to their files.
    try:
        return with_client(parsed, call)
    except FileRefused as error:
        raise InvalidRequest(visible(str(error))) from error
    except QuorateError as error:
        error.args = (visible(str(error)), *error.args[1:])
        raise
    except OSError as error:
        error.filename = visible(str(error.filename)) if error.filename else None
        raise


async def _ls(files: Files, arguments: argparse.Namespace) -> None:
    info = await files.info(_path(arguments.path))
    if info.kind is not PathKind.DIRECTORY:
        _print(info, arguments)
        return
    async for each in files.each(info.path):
        _print(each, arguments)


async def _cp(files: Files, arguments: argparse.Namespace) -> None:
    sources, target = arguments.source, arguments.target
    if not any(path.startswith(PREFIX) for path in (*sources, target)):
        shown = without_password(target)
        raise InvalidRequest(f"one of the paths must be in the cluster, such as {PREFIX}{shown}")
    if target == STANDARD:
        if not all(source.startswith(PREFIX) for source in sources):
            raise InvalidRequest("only files in the cluster can be copied to standard output")
        await _write_out(files, sources)
        return
    place = _place(files, target)
    if STANDARD in sources:
        if len(sources) > 1 or not isinstance(place, ClusterPath) or target.endswith("/"):
            raise InvalidRequest(f"copying from standard input needs a target file: - {PREFIX}PATH")
        async with files.writer(place.path) as writer:
            await send(parts_of_input(), writer, lambda _: None)
        return
    matches = ([each] if each.startswith(PREFIX) else file_names.expand(each) for each in sources)
    places = [_place(files, source) for found in matches for source in found]
    if isinstance(place, LocalPath) and any(isinstance(each, LocalPath) for each in places):
        raise InvalidRequest("use your system's cp to copy files within this machine")
    with progress("bytes") as on_progress:
        copied = await copy(
            places, place, on_progress, into=target.endswith("/"), recursive=arguments.recursive
        )
    if arguments.json:
        print(json.dumps(copied._asdict()))


async def _mv(files: Files, arguments: argparse.Namespace) -> None:
    target, sources = _path(arguments.target), [*map(_path, arguments.source)]
    into = len(sources) > 1 or arguments.target.endswith("/")
    if not into and await files.exists(target):
        into = (await files.info(target)).kind is PathKind.DIRECTORY
    names = [source.rpartition("/")[2] for source in sources]
    if twice := [name for name, count in Counter(names).items() if count > 1]:
        raise InvalidRequest(
            f"nothing was moved: two files would have the path {target}/{twice[0]}"
        )
    for source, name in zip(sources, names, strict=True):
        await files.rename(source, f"{target}/{name}" if into else target)


async def _rm(files: Files, arguments: argparse.Namespace) -> None:
    for path in arguments.path:
        await files.remove(_path(path), recursive=arguments.recursive, for_good=arguments.for_good)


async def _cat(files: Files, arguments: argparse.Namespace) -> None:
    await _write_out(files, arguments.path)


async def _du(files: Files, arguments: argparse.Namespace) -> None:
    for path in arguments.path:
        info = await files.info(_path(path))
        found = (
            [info]
            if info.kind is not PathKind.DIRECTORY
            else [e async for e in files.walk(info.path)]
        )
        size, count = sum(each.size for each in found), sum(e.kind is PathKind.FILE for e in found)
        if arguments.json:
            print(json.dumps({"path": info.path, "files": count, "bytes": size}))
        else:
            print(f"{size_for_people(size):>10}  {count:>8} files  {_shown(info.path)}")


async def _mkdir(files: Files, arguments: argparse.Namespace) -> None:
    for path in arguments.path:
        await files.make_directory(_path(path))


async def _trash(files: Files, arguments: argparse.Namespace) -> None:
    path = _path(arguments.path)
    if arguments.days is not None:
        await files.keep_removed(path, round(arguments.days * DAY_SECONDS))
        return
    if arguments.empty:
        await files.forget_removed(path)
        return
    for each in await files.removed(path):
        if arguments.json:
            row = {**each._asdict(), "kind": each.kind.value}
            print(json.dumps(row))
        else:
            until = datetime.fromtimestamp(each.until, UTC).astimezone().strftime("%Y-%m-%d %H:%M")
            size = "" if each.kind is PathKind.DIRECTORY else size_for_people(each.size)
            print(f"{size:>10}  until {until}  {_shown(each.path)}")


async def _restore(files: Files, arguments: argparse.Namespace) -> None:
    for path in arguments.path:
        await files.restore(_path(path))


async def _quota(files: Files, arguments: argparse.Namespace) -> None:
    path = _path(arguments.path)
    has_limit = arguments.bytes is not None or arguments.files is not None
    if arguments.none and has_limit:
        raise InvalidRequest("give limits or --none, not both")
    if arguments.none or has_limit:
        await files.set_quota(path, max_bytes=arguments.bytes, max_files=arguments.files)
        return
    found = [await files.info(path)] if path else await files.list()
    for top in [each.path for each in found if each.kind is PathKind.DIRECTORY]:
        quota = await files.quota(top)
        if quota is None:
            continue
        if arguments.json:
            print(json.dumps({"path": top, **quota._asdict()}))
            continue
        size, most = size_for_people(quota.bytes), quota.max_bytes
        size += "" if most is None else f" of {size_for_people(most)}"
        count = f"{quota.files:,}" + ("" if quota.max_files is None else f" of {quota.max_files:,}")
        print(f"{size:>24}  {count:>24} files  {_shown(top)}")


async def _copies(files: Files, arguments: argparse.Namespace) -> None:
    path = _path(arguments.path)
    if arguments.default and arguments.count is not None:
        raise InvalidRequest("give a number or --default, not both")
    if arguments.default or arguments.count is not None:
        await files.set_copies(path, arguments.count)
        return
    for top in [path] if path else await files.list_buckets():
        copies = await files.copies(top)
        if arguments.json:
            print(json.dumps({"path": top, "copies": copies}))
        else:
            print(f"{copies or 'default':>7}  {_shown(top)}")


async def _drop(files: Files, arguments: argparse.Namespace) -> None:
    if not await files.drop(_path(arguments.path)):
        raise InvalidRequest(f"top directory {arguments.path} does not exist: see quorate files ls")


async def _work(files: Files, arguments: argparse.Namespace) -> None:
    if not arguments.once:
        logging.basicConfig(format="%(asctime)s %(message)s", stream=sys.stderr)
        logging.getLogger("quorate.files").setLevel(logging.INFO)
    count = await files.collect_garbage(once=arguments.once)
    print(json.dumps({"deleted": count}) if arguments.json else f"deleted {count:,} objects")


async def _adopt(files: Files, _: argparse.Namespace) -> None:
    await files.adopt()


async def _df(client: AsyncClient, arguments: argparse.Namespace) -> int:
    names = await _node_names(client)
    found = await client.files.disks(skip_down=True)
    disks = {names.get(disk.node, f"{disk.node:x}"): disk for disk in found}
    for name, disk in sorted(disks.items()):
        if arguments.json:
            print(json.dumps({**disk._asdict(), "node": name}))
        else:
            used, free, total = map(size_for_people, (disk.used, disk.free, disk.total))
            print(f"{name:12}  {used:>10} in files  {free:>10} free of {total}")
    for name in sorted(set(names.values()).difference(disks)):
        print(f"{name:12}  does not answer, or takes no files", file=sys.stderr)
    return 0


async def _check(client: AsyncClient, arguments: argparse.Namespace) -> int:
    names = await _node_names(client)
    report = await client.files.check(_path(arguments.path), read=arguments.read)
    for problem in report.problems:
        name = names.get(problem.node, f"{problem.node:x}") if problem.node else ""
        if arguments.json:
            print(json.dumps({**problem._asdict(), "node": name}))
        else:
            print(f"{visible(problem.path)}: {name}{': ' if name else ''}{problem.reason}")
    if not arguments.json:
        print(f"files: {report.files:,}, problems: {len(report.problems):,}")
    return int(bool(report.problems))


async def _node_names(client: AsyncClient) -> dict[int, str]:
    store = client.store
    members = (await store.members()).members if isinstance(store, ClusterStore) else ()
    return {member.id: member.name for member in members}


_ABOUT_NODES: Final[dict[str, Callable[[AsyncClient, argparse.Namespace], Awaitable[int]]]] = {
    "df": _df,
    "check": _check,
}
_COMMANDS: Final[dict[str, Callable[[Files, argparse.Namespace], Awaitable[None]]]] = {
    "ls": _ls,
    "cp": _cp,
    "mv": _mv,
    "rm": _rm,
    "cat": _cat,
    "du": _du,
    "mkdir": _mkdir,
    "trash": _trash,
    "restore": _restore,
    "quota": _quota,
    "copies": _copies,
    "drop": _drop,
    "work": _work,
    "adopt": _adopt,
}


def _path(text: str) -> str:
    """Return a path of the cluster without the sign that `cp` needs."""
    return text.removeprefix(PREFIX).strip("/")


def _place(files: Files, text: str) -> AnyPath:
    return ClusterPath(files, _path(text)) if text.startswith(PREFIX) else LocalPath(Path(text))


async def _write_out(files: Files, paths: list[str]) -> None:
    """Write files to standard output, one after the other."""
    for path in paths:
        reader = await files.reader(_path(path))
        await receive(reader, sys.stdout.buffer, lambda _: None)
    sys.stdout.buffer.flush()


def _print(info: PathInfo, arguments: argparse.Namespace) -> None:
    if arguments.json:
        print(json.dumps(_document(info)))
        return
    name = info.path.rpartition("/")[2] + ("/" if info.kind is PathKind.DIRECTORY else "")
    if info.kind is PathKind.LINK:
        name += f" -> {info.target}"
    if arguments.long:
        time = datetime.fromtimestamp(info.modified, UTC).astimezone().strftime("%Y-%m-%d %H:%M")
        size = "" if info.kind is PathKind.DIRECTORY else size_for_people(info.size)
        print(f"{size:>10}  {time}  {_shown(name)}")
    else:
        print(_shown(name))


def _shown(name: str) -> str:
    """Return a name to print. On a terminal, it can only be read."""
    return visible(name) if sys.stdout.isatty() else name


def _document(info: PathInfo) -> dict[str, Any]:
    return {
        "path": info.path,
        "kind": info.kind.value,
        "bytes": info.size,
        "modified": info.modified,
        "version": info.version,
    }
