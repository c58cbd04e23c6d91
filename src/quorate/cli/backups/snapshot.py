"""Save the key-value store of a running cluster, check the file, or start a new cluster from it.

A snapshot is a point-in-time copy of all keys, leases, users and the history since the last
compaction. It does not include maps, databases, topics, znodes or file contents: use
`quorate backup` to save everything.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rich.console import Console
from rich.progress import FileSizeColumn, Progress, TextColumn, TransferSpeedColumn

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.options import add_command, add_commands, add_connection, add_json, new_parser
from quorate.cli.passphrases import add_key, passphrase_of
from quorate.client.async_client import AsyncClient
from quorate.hosting.host import STORE_GROUP
from quorate.platforms.support import need_unix
from quorate.protocol.raft.membership import decode_configuration
from quorate.runtime.disk.backup_file import BackupFile
from quorate.runtime.disk.snapshots import SnapshotMeta
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.ports import RealRandomness
from quorate.sorting.files.endings import check_ending

LEFT_OUT = (
    "note: a snapshot leaves out maps, databases, topics, znodes and the contents of files: "
    "quorate backup save saves everything"
)
RESTORE_ABOUT = """\
This creates the member's data directory. Run it on each member's machine,
with the same FILE and the same --peers. Then start each member with `quorate serve`. The new
cluster has a new id, and its revisions are far higher, so that fencing tokens keep
increasing. A watch from an older revision fails with Compacted. Clients of the old
cluster are rejected until you restart them.

The new cluster is a copy: it leaves the original's open transactions, objects and external
maps alone. If it is to replace the original, run `quorate owner take` once it is up."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("snapshot", __doc__ or "")
    commands = add_commands(parser)
    save = add_command(
        commands,
        "save",
        "save the whole store to a file",
        about="If the save fails, an existing file is left unchanged. Only you can read the file.",
        example="quorate snapshot save /backups/monday.snap",
    )
    save.add_argument("file")
    add_connection(save)
    status = add_command(
        commands,
        "status",
        "check a snapshot, and show what it holds",
        about="Verifies all checksums and loads the data. If this succeeds, so will a restore.",
        example="quorate snapshot status /backups/monday.snap",
    )
    status.add_argument("file")
    add_json(status)
    again = add_command(
        commands,
        "restore",
        "create a member of a new cluster from a snapshot",
        about=RESTORE_ABOUT,
        example="quorate snapshot restore /backups/monday.snap --name a \\\n"
        "    --data-dir /var/lib/quorate \\\n"
        "    --peers a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400",
    )
    again.add_argument("file")
    again.add_argument("--name", required=True, help="this member's name, one of --peers")
    again.add_argument("--data-dir", required=True, metavar="DIR", help="a new or empty directory")
    again.add_argument("--peers", required=True, help="all members: NAME=HOST:PORT,...")
    again.add_argument(
        "--token", default="quorate", help="a name that tells apart clusters with the same members"
    )
    add_json(again)
    for command in (save, status, again):
        add_key(command)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate snapshot` command."""
    parsed = build_parser().parse_args(arguments)
    parsed.passphrase = passphrase_of(parsed)
    if parsed.command == "save":
        check_ending(parsed.file, "a snapshot")
        return with_client(parsed, lambda client: _save(client, parsed))
    return _status(parsed) if parsed.command == "status" else _restore(parsed)


async def _save(client: AsyncClient, arguments: argparse.Namespace) -> int:
    stream = cluster_store(client, "snapshots").save_snapshot()
    start = await stream.begin()
    meta = SnapshotMeta(STORE_GROUP, start.index, start.term, start.configuration)
    with BackupFile(RealFiles(), arguments.file, meta, arguments.passphrase) as file:
        with _progress() as progress:
            task = progress.add_task(f"saving {Path(arguments.file).name}", total=None)
            # Written before the next part is read, so that nothing piles up in memory.
            async for chunk in stream:
                file.write(chunk)
                progress.update(task, completed=file.size)
        file.commit()
        size = file.size
    _print_result(
        arguments,
        {"file": arguments.file, "index": start.index, "term": start.term, "bytes": size},
        f"{arguments.file} holds the store up to entry {start.index}: {size:,} bytes",
    )
    return 0


@contextmanager
def _progress() -> Iterator[Progress]:
    columns = (TextColumn("{task.description}"), FileSizeColumn(), TransferSpeedColumn())
    with Progress(
        *columns,
        console=Console(stderr=True),
        disable=not sys.stderr.isatty(),
        transient=True,
    ) as progress:
        yield progress


def _status(arguments: argparse.Namespace) -> int:
    from quorate.node.recovery import load_backup

    meta, machine = load_backup(arguments.file, arguments.passphrase)
    members = decode_configuration(meta.configuration).members
    keys = len(machine.history.live)
    _print_result(
        arguments,
        {
            "file": arguments.file,
            "index": meta.index,
            "term": meta.term,
            "revision": machine.revision,
            "compact_revision": machine.compact_revision,
            "keys": keys,
            "leases": len(machine.lease_table),
            "bytes": meta.size,
            "members": [member.name for member in members],
        },
        f"{arguments.file} is whole: {meta.size:,} bytes\n"
        f"  entry     {meta.index} of term {meta.term}\n"
        f"  revision  {machine.revision}, history since {machine.compact_revision}\n"
        f"  keys      {keys:,}\n"
        f"  leases    {len(machine.lease_table):,}\n"
        f"  members   {', '.join(member.name for member in members)}",
    )
    return 0


def _restore(arguments: argparse.Namespace) -> int:
    need_unix("quorate snapshot restore")
    from quorate.cli.ownership import keeping_owner
    from quorate.node.config import NodeConfig
    from quorate.node.recovery import restore

    config = NodeConfig(
        name=arguments.name,
        data_dir=arguments.data_dir,
        peers=tuple(filter(None, arguments.peers.split(","))),
        token=arguments.token,
    )
    with keeping_owner(arguments.data_dir):
        identity = restore(
            RealFiles(), RealRandomness(), config, arguments.file, arguments.passphrase
        )
    address = next(each.address for each in config.members if each.name == config.name)
    _print_result(
        arguments,
        {
            "cluster_id": f"{identity.cluster_id:x}",
            "node_id": f"{identity.node_id:x}",
            "name": identity.name,
            "data_dir": arguments.data_dir,
        },
        f"{arguments.data_dir} is {identity.name} of the new cluster {identity.cluster_id:x}\n"
        f"start it:  quorate serve --name {identity.name} --data-dir {arguments.data_dir} "
        f"--listen {address}",
    )
    return 0


def _print_result(arguments: argparse.Namespace, document: dict[str, object], text: str) -> None:
    print(json.dumps(document) if arguments.json else text)
    print(LEFT_OUT, file=sys.stderr)
