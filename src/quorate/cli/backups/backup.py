"""Save, check and restore backups of keys, users, maps, databases, files, topics and znodes.

PLACE is a directory, or an fsspec URL such as s3://bucket/prefix. It can hold many backups, which
share unchanged blocks. If the first is saved with a key file or a passphrase, all are encrypted.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec
from rich.filesize import decimal

from quorate.backup.backups import Backups
from quorate.backup.manifest import BackupInfo
from quorate.backup.repository import OnProgress
from quorate.cli.connection import with_client
from quorate.cli.options import (
    add_command,
    add_commands,
    add_connection,
    add_files,
    add_json,
    new_parser,
)
from quorate.cli.passphrases import add_key, ask, passphrase_of, read_key_file
from quorate.cli.progress_bars import progress_bars
from quorate.client.async_client import AsyncClient
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting.files.endings import check_ending

SELECTIONS: Final = ("database", "map", "topic", "znode", "path", "prefix")
UNITS: Final = {"maps": "entries of maps", "topics": "messages"}
RESTORE_ABOUT: Final = """\
The new cluster must be running and empty. If the restore is interrupted, run it again.
With --database, --map, --topic, --znode, --path or --prefix, only that item is restored,
and the cluster need not be empty.

By default the new cluster is a copy, so you can rehearse beside production. A copy leaves the
original's open transactions, backups, objects and external maps alone. To replace the original,
pass --handover, or run `quorate owner take` later.

The contents of files go to --files-url, or else to the nodes. The original's bucket is safe to use:
a new cluster gets a directory of its own there."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("backup", __doc__ or "")
    commands = add_commands(parser)
    save = add_command(
        commands,
        "save",
        "back up everything while the cluster stays in use",
        about="If some data is unavailable, the rest is saved and the exit code is 1.\n"
        "It is also 1 if --keep fails.\n\n"
        "Files in an object store are saved only with --files-url or $QUORATE_FILES.",
        example="quorate backup save /backups/quorate --keep 14",
    )
    save.add_argument(
        "--keep",
        type=int,
        metavar="N",
        help="afterwards, delete this cluster's backups that are older than the last N complete "
        "ones",
    )
    save.add_argument("--full", action="store_true", help="don't reuse blocks from earlier backups")
    listing = add_command(
        commands,
        "list",
        "list the backups, oldest first",
        example="quorate backup list /backups/quorate",
    )
    verify = add_command(
        commands,
        "verify",
        "read an entire backup and check its integrity",
        about="Exits with 1 if the backup is incomplete or damaged. This needs no cluster, but\n"
        "the one in --url or $QUORATE_URL stops counting a damaged backup as its last one.",
        example="quorate backup verify /backups/quorate",
    )
    restore = add_command(
        commands,
        "restore",
        "restore a whole backup into a new cluster, or one item into any cluster",
        about=RESTORE_ABOUT,
        example="quorate backup restore /backups/quorate --copy\n"
        "quorate backup restore /backups/quorate --handover\n"
        "quorate backup restore /backups/quorate --database shop --as shop-of-monday",
    )
    _add_selections(restore)
    change = add_command(
        commands,
        "change-key",
        "replace the key or passphrase of all backups in an encrypted place",
        example="quorate backup change-key /backups/quorate --key-file old --new-key-file new",
    )
    change.add_argument(
        "--new-key-file", metavar="FILE", help="the new key or passphrase (default: prompt for it)"
    )
    for command in (save, listing, verify, restore, change):
        command.add_argument("place", metavar="PLACE")
        add_key(command)
        (add_json if command in (listing, change) else add_connection)(command)
    for command in (save, restore):
        add_files(command)
    for command in (verify, restore):
        command.add_argument(
            "--backup",
            metavar="ID",
            help="the backup's id, or a prefix of it (default: the latest)",
        )
    return parser


def _add_selections(restore: argparse.ArgumentParser) -> None:
    """Add the options that say what to restore."""
    one = restore.add_mutually_exclusive_group()
    one.add_argument(
        "--copy", action="store_true", help="restore everything as a copy; this is the default"
    )
    one.add_argument(
        "--handover",
        action="store_true",
        help="restore everything, and replace the original. If that still answers, it is sealed: "
        "its programs stop, and what they wrote after the backup stays behind",
    )
    one.add_argument("--database", metavar="NAME", help="restore only this database")
    one.add_argument("--map", metavar="NAME", help="restore only this map")
    one.add_argument("--topic", metavar="NAME", help="restore only this topic, with its offsets")
    one.add_argument("--znode", metavar="PATH", help="restore only this znode and its descendants")
    one.add_argument("--path", "--directory", help="restore only this file or directory")
    one.add_argument("--prefix", help="restore only the keys with this prefix")
    restore.add_argument(
        "--as", dest="to", metavar="NAME", help="restore it under another name, path or prefix"
    )
    restore.add_argument(
        "--replace", action="store_true", help="replace an existing item of the same name"
    )


def run(arguments: list[str]) -> int:
    """Run one `quorate backup` command."""
    parsed = build_parser().parse_args(arguments)
    parsed.passphrase = passphrase_of(parsed)
    if parsed.command == "verify" and _names_cluster(parsed):
        parsed.files_url = parsed.maps_url = ""
        with suppress(ConfigurationError):  # such as a certificate that this user can't read
            return with_client(parsed, lambda client: _verify(_backups(client, parsed), parsed))
    if parsed.command in ("list", "verify", "change-key"):
        return asyncio.run(_without_cluster(parsed))
    if url := os.environ.get("QUORATE_FILES") if parsed.files_url is None else parsed.files_url:
        # A backup job may only be allowed to read objects, and a restore can't delete any yet.
        parsed.files_url = url + ("&" if "?" in url else "?") + "collect=no"
    if parsed.command == "save" and not parsed.place.endswith("/"):
        check_ending(parsed.place, "a directory (end its name with / if you want that)")
    body = _save if parsed.command == "save" else _restore
    return with_client(parsed, lambda client: body(_backups(client, parsed), parsed))


def _backups(client: AsyncClient, arguments: argparse.Namespace) -> Backups:
    return client.backups(arguments.place, passphrase=arguments.passphrase)


def _names_cluster(arguments: argparse.Namespace) -> bool:
    """Return whether to verify with a client. One of a cluster connects only if it has to."""
    return bool(arguments.url) or os.environ.get("QUORATE_URL", "").startswith("quorate://")


async def _without_cluster(arguments: argparse.Namespace) -> int:
    async with AsyncClient("memory:", files="", maps="") as client:
        body = {"list": _list, "verify": _verify, "change-key": _change_key}[arguments.command]
        return await body(_backups(client, arguments), arguments)


async def _change_key(backups: Backups, arguments: argparse.Namespace) -> int:
    file = arguments.new_key_file
    new = ask("new passphrase", twice=True) if file is None else read_key_file(file)
    await backups.change_passphrase(new)
    print(
        json.dumps({"changed": True}) if arguments.json else "only the new key opens these backups"
    )
    return 0


async def _save(backups: Backups, arguments: argparse.Namespace) -> int:
    with _progress() as on_progress:
        info = await backups.save(
            keep=arguments.keep, full=arguments.full, partial=True, on_progress=on_progress
        )
    state = "saved" if info.whole else "NOT WHOLE:"
    _print_result(
        arguments,
        info,
        f"{state} {info.id}, with {decimal(info.new_bytes)} new{_lacks(info)}",
        contents=True,
    )
    if info.keep_failed:
        print("--keep failed: older backups still take up space", file=sys.stderr)
    return 0 if info.whole and not info.keep_failed else 1


async def _list(backups: Backups, arguments: argparse.Namespace) -> int:
    infos = await backups.list()
    if arguments.json:
        print(json.dumps([_document(each) for each in infos]))
    elif not infos:
        print("there is no backup in this place", file=sys.stderr)
    else:
        row = "{:25}{:22}{:10}{:>10}{:>10}  {}".format
        print(row("id", "time (UTC)", "series", "size", "new", "state"))
        for each in infos:
            size = decimal(sum(content.size_bytes for content in each.contents))
            state = "whole" if each.whole else f"NOT WHOLE: {(*each.damage, *each.missing)[0]}"
            state += _lacks(each)
            state += f", saved by the copy {each.owner}" if each.is_copy else ""
            moment = f"{each.time:%Y-%m-%d %H:%M:%S}"
            print(row(each.id, moment, each.series, size, decimal(each.new_bytes), state))
    return 0


async def _verify(backups: Backups, arguments: argparse.Namespace) -> int:
    with _progress() as on_progress:
        info = await backups.verify(arguments.backup, on_progress=on_progress)
    _print_result(arguments, info, f"{info.id} is whole{_lacks(info)}", contents=True)
    return 0


async def _restore(backups: Backups, arguments: argparse.Namespace) -> int:
    kind = next((each for each in SELECTIONS if getattr(arguments, each) is not None), None)
    with _progress() as on_progress:
        if kind is not None:
            name, to = getattr(arguments, kind), arguments.to
            what = f"the {kind} {name!r}" + ("" if to is None else f" as {to!r}")
            if kind == "prefix":
                name, to = os.fsencode(name), None if to is None else os.fsencode(to)
            info = await getattr(backups, f"restore_{kind}")(
                name,
                to=to,
                replace=arguments.replace,
                backup=arguments.backup,
                on_progress=on_progress,
            )
        elif arguments.to is not None or arguments.replace:
            raise InvalidRequest(
                "--as and --replace need --database, --map, --topic, --znode, --path or --prefix"
            )
        else:
            info = await backups.restore(
                arguments.backup, handover=arguments.handover, on_progress=on_progress
            )
            what = "everything" if info.whole else "all that there is"
    moment = f"{info.time:%Y-%m-%d %H:%M:%S} UTC"
    _print_result(
        arguments, info, f"restored {what} from {info.id} of {moment}", contents=kind is None
    )
    return 0


@contextmanager
def _progress() -> Iterator[OnProgress | None]:
    if not sys.stderr.isatty():
        yield None
        return
    with progress_bars() as on_progress:
        yield on_progress


def _lacks(info: BackupInfo) -> str:
    return "".join(f", without the {part} in {url}" for part, url in info.elsewhere)


def _document(info: BackupInfo) -> dict[str, object]:
    return {**msgspec.to_builtins(info), "whole": info.whole}


def _print_result(
    arguments: argparse.Namespace, info: BackupInfo, text: str, *, contents: bool
) -> None:
    if arguments.json:
        print(json.dumps(_document(info)))
    else:
        print(text)
        for each in info.contents if contents else ():
            unit = UNITS.get(each.part, each.part)
            print(f"  {unit:16}{each.count:>12,}{decimal(each.size_bytes):>12}")
    for lack in info.missing:
        print(f"the backup is missing {lack}", file=sys.stderr)
    for part, url in info.elsewhere:
        advice = "back them up with that system's own tools"
        advice = f"save with --files-url, or {advice}" if part == "files" else advice
        print(f"note: the {part} are in {url}, and not in this backup: {advice}", file=sys.stderr)
    for warning in info.warnings:
        print(f"note: {warning}", file=sys.stderr)
