"""List, get, put and delete the znodes that ZooKeeper clients use.

Access is controlled by your roles, not by the znodes' ACLs.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import sys

from quorate.cli.connection import with_client
from quorate.cli.data.group_recovery import add_force, report
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.tree.client.znodes import Znodes, acl_texts
from quorate.tree.znodes import CONTAINER, ROOT, Znode


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("znode", __doc__ or "")
    commands = add_commands(parser)
    ls = add_command(commands, "ls", "list a znode's children", example="quorate znode ls /app")
    ls.add_argument("path", nargs="?", default=ROOT, help="the znode (default: %(default)s)")
    get = add_command(
        commands,
        "get",
        "print a znode's data; exit with 1 if the znode does not exist",
        about="With --json, it also prints its ACL, versions and times.",
        example="quorate znode get /app/config",
    )
    put = add_command(
        commands,
        "put",
        "set a znode's data",
        about="Creates the znode and its ancestors if needed, with an open ACL.",
        example="quorate znode put /app/config blue",
    )
    delete = add_command(
        commands, "delete", "delete a znode", example="quorate znode delete /app --recursive"
    )
    recover = add_command(
        commands,
        "recover",
        "recover the znodes after losing their majority, from the best remaining replica",
        about="Without --force, it only reports which replica it would use. Recovery ends all "
        "sessions.",
        example="quorate znode recover --force",
    )
    add_force(recover)
    for command in (get, put, delete):
        command.add_argument("path", help="the znode")
    put.add_argument("data", help="the data, or - to read standard input")
    put.add_argument(
        "--version", type=int, metavar="N", help="write only if the znode has this version"
    )
    delete.add_argument(
        "-r", "--recursive", action="store_true", help="also delete its descendants"
    )
    for command in (ls, get, put, delete, recover):
        add_connection(command)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate znode` command; `get` exits with 1 when the znode is absent."""
    parsed = build_parser().parse_args(arguments)
    bodies = {"ls": _list, "get": _get, "put": _put, "delete": _delete, "recover": _recover}
    return with_client(parsed, lambda client: bodies[parsed.command](client.znodes, parsed))


async def _recover(znodes: Znodes, arguments: argparse.Namespace) -> int:
    report([await znodes.recover(force=arguments.force)], arguments)
    return 0


async def _list(znodes: Znodes, arguments: argparse.Namespace) -> int:
    names = await znodes.children(arguments.path)
    for line in [json.dumps(names)] if arguments.json else names:
        print(line)
    return 0


async def _get(znodes: Znodes, arguments: argparse.Namespace) -> int:
    found = await znodes.get(arguments.path)
    if found is None:
        print(f"quorate: there is no znode {arguments.path!r}", file=sys.stderr)
        return 1
    if arguments.json:
        print(json.dumps({"path": arguments.path, **_document(found)}))
    else:
        sys.stdout.buffer.write((found.data or b"") + b"\n")
        sys.stdout.buffer.flush()
    return 0


async def _put(znodes: Znodes, arguments: argparse.Namespace) -> int:
    data = sys.stdin.buffer.read() if arguments.data == "-" else os.fsencode(arguments.data)
    await znodes.put(arguments.path, data, version=arguments.version)
    if arguments.json:
        print(json.dumps({"path": arguments.path}))
    return 0


async def _delete(znodes: Znodes, arguments: argparse.Namespace) -> int:
    count = await znodes.delete(arguments.path, recursive=arguments.recursive)
    print(json.dumps({"deleted": count}) if arguments.json else f"deleted {count}")
    return 0


def _document(znode: Znode) -> dict[str, object]:
    data, numbers = znode.data, "version cversion aversion czxid mzxid pzxid ctime mtime children"
    return {
        "data": None if data is None else data.decode(errors="replace"),
        "data_base64": None if data is None else base64.b64encode(data).decode(),
        "acl": acl_texts(znode.acl),
        **{name: getattr(znode, name) for name in numbers.split()},
        "ephemeral_owner": znode.owner,
        "container": znode.ttl == CONTAINER,
        "ttl_ms": max(znode.ttl, 0),
    }
