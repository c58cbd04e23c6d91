"""Start a new cluster from one node's data, when most nodes are lost for good.

Stop the node first. Without --force-new-cluster the command changes nothing: it shows what the
node has. Do this on every node that is left, and choose the one with the highest term, and of
those the highest index. With --force-new-cluster this node becomes the only member of a new
cluster. The new cluster has every entry of the node's log, also uncommitted ones. Its revisions
are 1,000,000,000 higher, so that fencing tokens keep rising. The old data is kept in
DIR/before-recovery-N.
"""

from __future__ import annotations

import argparse
import json
from typing import Final

import msgspec

from quorate.cli.options import add_json, new_parser
from quorate.cli.ownership import keeping_owner
from quorate.errors import ConfigurationError
from quorate.node import data_directory
from quorate.node.identity import Identity
from quorate.node.recovery import StoppedNode, begin_new_cluster, check_name, read_stopped_node
from quorate.runtime.real_ports import RealFiles, real_ports
from quorate.runtime.transport.address import split_address

WARNING: Final = """\
Acknowledged writes that are not in this log are lost. So look at every node that is left, and
choose the one with the highest term, and of those the highest index.
The other old members can't join with their data: delete it, and add them as new members
(quorate member add, quorate serve --join, quorate member promote)."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "recover",
        __doc__ or "",
        example="quorate recover --data-dir /var/lib/quorate --name a --address 10.0.0.1:7400\n"
        "quorate recover --data-dir /var/lib/quorate --name a --address 10.0.0.1:7400 \\\n"
        "    --force-new-cluster",
    )
    parser.add_argument(
        "--data-dir", required=True, metavar="DIR", help="the stopped node's directory"
    )
    parser.add_argument("--name", required=True, help="the node's name")
    parser.add_argument(
        "--address", required=True, metavar="HOST:PORT", help="the address that others will use"
    )
    parser.add_argument(
        "--force-new-cluster", action="store_true", help="start the new cluster, not only look"
    )
    add_json(parser)
    return parser


class Report(msgspec.Struct, frozen=True):
    """What the node has, and whether a new cluster was made."""

    done: bool
    name: str
    term: int
    index: int
    revision: int
    keys: int
    unconfirmed_entries: int
    cluster_id: str
    kept: str
    """Where the old data is; empty when nothing was done."""


def run(arguments: list[str]) -> int:
    """Tell what a recovery would do, or do it."""
    parsed = build_parser().parse_args(arguments)
    split_address(parsed.address)
    files = RealFiles()
    with keeping_owner(parsed.data_dir):
        unlock = data_directory.lock(files, parsed.data_dir)
        try:
            report = _recover(files, parsed)
        finally:
            unlock()
    print(json.dumps(msgspec.structs.asdict(report)) if parsed.json else _text(report, parsed))
    return 0


def _recover(files: RealFiles, arguments: argparse.Namespace) -> Report:
    directory, forced = arguments.data_dir, arguments.force_new_cluster
    if data_directory.is_built(files, directory):
        if not forced:
            raise ConfigurationError(
                f"a recovery of {directory} was interrupted: finish it with --force-new-cluster"
            )
        kept = data_directory.put_in_place(files, directory)
        found = read_stopped_node(files, directory)
        return _report(found, found.identity, kept)
    found = read_stopped_node(files, directory)
    check_name(found, arguments.name, directory)
    if not forced:
        return _report(found, found.identity, "")
    identity, kept = begin_new_cluster(real_ports(), directory, found, arguments.address)
    return _report(found, identity, kept)


def _report(found: StoppedNode, identity: Identity, kept: str) -> Report:
    return Report(
        done=bool(kept),
        name=identity.name,
        term=found.term,
        index=found.index,
        revision=found.machine.revision,
        keys=len(found.machine.history.live),
        unconfirmed_entries=found.unconfirmed,
        cluster_id=f"{identity.cluster_id:x}",
        kept=kept,
    )


def _text(report: Report, arguments: argparse.Namespace) -> str:
    lines = [
        f"{report.name} has the log up to term {report.term}, index {report.index},",
        f"with revision {report.revision} and {report.keys:,} keys",
        f"{report.unconfirmed_entries} of its entries may be uncommitted",
    ]
    start = f"  quorate serve --name {report.name} --data-dir {arguments.data_dir}"
    start += f" --listen {arguments.address}"
    if report.done:
        lines += [
            f"it is now the only member of the new cluster {report.cluster_id}",
            f"its old data is in {report.kept}",
            "start it:",
            start,
        ]
    else:
        lines += ["nothing was changed: start a new cluster from it with --force-new-cluster"]
    return "\n".join([*lines, "", WARNING])
