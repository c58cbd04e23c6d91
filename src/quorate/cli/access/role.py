"""Define which keys, files and transactions a role may use. See docs/how-to/users.md."""

from __future__ import annotations

import argparse
import json
from typing import Any, Final

from quorate.cli.connection import with_client
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.errors import AccountFault, AccountRefused
from quorate.store.accounts import Access, Permission, Role

ACCESS: Final = {"read": Access.READ, "write": Access.WRITE, "readwrite": Access.READ_WRITE}
KINDS: Final = {
    "--prefix": "all keys that begin with KEY; '' means all keys",
    "--directory": "the top directory (bucket) KEY, with all files in it",
    "--transactions": "the transactions whose names begin with KEY",
}
COMMANDS = {
    "list": ("list the roles", "quorate role list"),
    "get": ("show what a role allows", "quorate role get reader"),
    "add": ("add a role", "quorate role add reader\nquorate role add backup --for-backups"),
    "delete": ("delete a role, and revoke it from all users", "quorate role delete reader"),
    "grant": (
        "let a role read or write keys, a top directory, or transactions",
        (
            "quorate role grant reader read orders/ --prefix\n"
            "quorate role grant shop readwrite photos --directory\n"
            "quorate role grant shop readwrite shop/ --transactions"
        ),
    ),
    "revoke": (
        "revoke a permission; use the same key or prefix as in the grant",
        "quorate role revoke reader orders/ --prefix",
    ),
}


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("role", __doc__ or "")
    commands = add_commands(parser)
    for name, (short, example) in COMMANDS.items():
        command = add_command(commands, name, short, example=example)
        if name != "list":
            command.add_argument("name", help="the role")
        if name == "add":
            command.add_argument(
                "--for-backups",
                action="store_true",
                help="let it save backups and snapshots, and so read all data, but change none",
            )
        if name == "grant":
            command.add_argument("access", choices=list(ACCESS), help="what the role may do")
        if name in ("grant", "revoke"):
            command.add_argument("key", help="the key")
            kinds = command.add_mutually_exclusive_group()
            for option, about in KINDS.items():
                kinds.add_argument(option, action="store_true", help=about)
        add_connection(command)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate role` command."""
    parsed = build_parser().parse_args(arguments)
    return with_client(parsed, lambda client: _do(client, parsed))


async def _do(client: AsyncClient, arguments: argparse.Namespace) -> int:
    accounts, name = client.accounts, getattr(arguments, "name", "")
    if arguments.command in ("list", "get"):
        roles = (await accounts.list()).roles
        _show([role for role in roles if not name or role.name == name], name, arguments)
        return 0
    if arguments.command == "add":
        await accounts.add_role(name)
        for permission in Permission.for_backups() if arguments.for_backups else ():
            await accounts.grant_permission(name, permission)
    elif arguments.command == "delete":
        await accounts.delete_role(name)
    else:
        permission = _permission(arguments)
        if arguments.command == "grant":
            await accounts.grant_permission(name, permission)
        else:
            await accounts.revoke_permission(name, permission.start, permission.end)
    if arguments.json:
        print(json.dumps({"role": name}))
    return 0


def _permission(arguments: argparse.Namespace) -> Permission:
    access = ACCESS[getattr(arguments, "access", "read")]
    if arguments.directory:
        return Permission.on_directory(arguments.key, access)
    if arguments.transactions:
        return Permission.on_transactions(arguments.key, access)
    on = Permission.on_prefix if arguments.prefix else Permission.on_key
    return on(arguments.key, access)


def _show(roles: list[Role], name: str, arguments: argparse.Namespace) -> None:
    if name and not roles:
        raise AccountRefused(
            f"role {name!r} does not exist, or you don't have permission to see it",
            AccountFault.ROLE_NOT_FOUND,
        )
    if arguments.json:
        rows = [
            {"name": role.name, "permissions": [*map(_row, role.permissions)]} for role in roles
        ]
        print(json.dumps(rows[0] if name else {"roles": rows}))
        return
    for role in roles:
        print(role.name)
        for permission in role.permissions if name else ():
            row = _row(permission)
            print(f"  {row['access']:<10} {_subject(row)}")


def _row(permission: Permission) -> dict[str, Any]:
    end = permission.end
    scopes = {"directory": permission.directory, "transactions": permission.transactions}
    return {
        "access": next(name for name, access in ACCESS.items() if access is permission.access),
        "start": permission.start.decode(errors="backslashreplace"),
        "end": None if end is None else end.decode(errors="backslashreplace"),
        **{kind: name for kind, name in scopes.items() if name is not None},
    }


def _subject(row: dict[str, Any]) -> str:
    if "directory" in row:
        return f"the top directory {row['directory']!r}"
    if "transactions" in row:
        return f"transactions whose names begin with {row['transactions']!r}"
    return f"{row['start']!r}{_until(row['end'])}"


def _until(end: str | None) -> str:
    if end is None:
        return ""
    return f" up to {end!r}" if end else " and all after it"
