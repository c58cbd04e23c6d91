"""Start a new cluster from one node's data, after most nodes are permanently lost.

First stop all remaining nodes. Pass the data directories of the other survivors, or copies of them,
with --also-from; they are only read. One that is in use or belongs to another cluster is rejected.

Without --force-new-cluster, this is a dry run: it lists the databases, maps and files that are
missing, and the former members that had them. With it, this node becomes the only member of a new
cluster. Revisions jump by 1,000,000,000, so that fencing tokens keep increasing. The old log is
kept in DIR/before-recovery-N.
"""

from __future__ import annotations

import argparse
import json
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import msgspec

from quorate.cli.options import add_json, new_parser
from quorate.cli.ownership import keeping_owner
from quorate.errors import ConfigurationError, StorageError
from quorate.hosting.recovery import Damage, Loss
from quorate.node.recovery import Recovery, disk_directories, recover_cluster
from quorate.runtime.disk.private_files import open_private
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.address import split_address
from quorate.sorting.files.endings import check_ending

SHOWN_MAX: Final = 10
"""How many losses of one service and one kind of damage the text names."""
JSON_MAX: Final = 1_000
ADVICE: Final = """\
Keep the data directories and file disks of all former members: they may hold the last copy of
some data. Writes that only they have are missing from the new cluster. It can't import their data
once it has been created, so pass every remaining directory with --also-from.
To reuse their machines, add them as new members with empty directories
(quorate member add, quorate serve --join, quorate member promote)."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "recover",
        __doc__ or "",
        example="quorate recover --data-dir /var/lib/quorate --name a --address 10.0.0.1:7400\n"
        "quorate recover --data-dir /var/lib/quorate --name a --address 10.0.0.1:7400 \\\n"
        "    --also-from /mnt/copy-of-b --force-new-cluster",
    )
    parser.add_argument(
        "--data-dir", required=True, metavar="DIR", help="the stopped node's directory"
    )
    parser.add_argument("--name", required=True, help="the node's name")
    parser.add_argument(
        "--address", required=True, metavar="HOST:PORT", help="the address that others will use"
    )
    for option, about in (
        (
            "--also-from",
            "the data directory of another surviving node, or a copy of it; can be repeated",
        ),
        ("--files-disk", "a file disk of any of these nodes, or a copy of it; can be repeated"),
    ):
        parser.add_argument(option, action="append", default=[], metavar="DIR", help=about)
    parser.add_argument(
        "--losses",
        default="",
        metavar="FILE",
        help="write a list of all missing data to this file, as JSON lines",
    )
    parser.add_argument(
        "--force-new-cluster",
        action="store_true",
        help="start the new cluster; without it, this is a dry run",
    )
    add_json(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Report what a recovery would do, or do it."""
    parsed = build_parser().parse_args(arguments)
    split_address(parsed.address)
    check_ending(parsed.losses, "JSON lines", "jsonl")
    ports = real_ports()
    with ExitStack() as stack:
        try:
            # First, so that a wrong path is found before anything changes.
            listing = (
                stack.enter_context(open_private(parsed.losses, "ab")) if parsed.losses else None
            )
        except OSError as error:
            raise ConfigurationError(f"can't write {parsed.losses}: {error.strerror}") from error
        try:
            disks = disk_directories(ports, parsed.data_dir, parsed.name, parsed.files_disk)
            with keeping_owner(parsed.data_dir, disks if parsed.force_new_cluster else ()):
                result = recover_cluster(
                    ports,
                    parsed.data_dir,
                    name=parsed.name,
                    address=parsed.address,
                    also_from=parsed.also_from,
                    disks=parsed.files_disk,
                    dry_run=not parsed.force_new_cluster,
                )
            if listing is not None:
                if Path(parsed.losses).is_file():
                    listing.truncate(0)
                listing.writelines(msgspec.json.encode(each) + b"\n" for each in result.losses)
        except OSError as error:
            raise StorageError(f"{error}: fix the cause, and run the command again") from error
    print(_json(result) if parsed.json else _text(result, parsed))
    return 0


def _json(result: Recovery) -> str:
    shown = msgspec.structs.replace(result, losses=result.losses[:JSON_MAX])
    return json.dumps({**msgspec.to_builtins(shown), "loss_count": len(result.losses)})


def _text(result: Recovery, arguments: argparse.Namespace) -> str:
    lines = [
        f"{result.log_of} has the log up to term {result.term}, index {result.index},",
        f"with revision {result.revision} and {result.keys:,} keys",
        f"{result.unconfirmed_entries} of its entries may be uncommitted",
        "",
    ]
    lost = [each for each in result.losses if each.damage is not Damage.UNCONFIRMED]
    unconfirmed = [each for each in result.losses if each.damage is Damage.UNCONFIRMED]
    lines += ["LOST:", *_list(lost)] if lost else ["no database, map or file lacks a copy"]
    if unconfirmed:
        lines += ["there, but the absent members may have newer data:", *_list(unconfirmed)]
    if wanted := Counter(member for each in result.losses for member in each.members):
        counts = ", ".join(f"{name} ({count:,})" for name, count in sorted(wanted.items()))
        lines.append(f"--also-from with the directories of these members would help: {counts}")
    lines.append("")
    if result.done:
        start = f"  quorate serve --name {result.name} --data-dir {arguments.data_dir}"
        lines += [
            f"{result.name} is now the only member of the new cluster {result.cluster_id}",
            f"what was replaced is in {result.kept}",
            "start it, with its other options as before:",
            f"{start} --listen {arguments.address}",
        ]
    else:
        lines += ["nothing was changed: start a new cluster from it with --force-new-cluster"]
    return "\n".join([*lines, "", ADVICE])


def _list(losses: Sequence[Loss]) -> Iterator[str]:
    for service in dict.fromkeys(each.service for each in losses):
        own = [each for each in losses if each.service == service]
        own.sort(key=lambda each: bool(each.name))
        for each in own[:SHOWN_MAX]:
            yield f"  {each.text}" + (
                f"; held by {', '.join(each.members)}" if each.members else ""
            )
        if len(own) > SHOWN_MAX:
            yield f"  and {len(own) - SHOWN_MAX:,} more {service}: --losses FILE lists all"
