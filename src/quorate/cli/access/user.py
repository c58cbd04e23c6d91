"""Manage users and their passwords, roles and access keys. See docs/how-to/users.md."""

from __future__ import annotations

import argparse
import getpass
import json
import sys
from typing import Any

from quorate.cli.connection import with_client
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.errors import AccountFault, AccountRefused, InvalidRequest
from quorate.gateways.s3.access_keys import add_key, delete_key, list_keys
from quorate.store.accounts import User

PASSWORD = "Prompts for the password, or reads it from standard input if there is no terminal."  # noqa: S105  no password
KEY = "Prints the secret key, which you can't retrieve later."
COMMANDS = {
    "list": (
        "list the users and their roles; without the root role, you see only yourself",
        "",
        "quorate user list",
    ),
    "get": ("show one user", "", "quorate user get alice"),
    "add": ("add a user", PASSWORD, "quorate user add alice"),
    "delete": ("delete a user", "", "quorate user delete alice"),
    "passwd": (
        "change your own password, or as root that of any user",
        PASSWORD,
        "quorate user passwd alice",
    ),
    "grant-role": ("grant a role to a user", "", "quorate user grant-role alice reader"),
    "revoke-role": ("revoke a role from a user", "", "quorate user revoke-role alice reader"),
    "add-key": (
        "create an access key for S3 and libSQL",
        KEY,
        "quorate user add-key alice",
    ),
    "list-keys": ("list the access keys and their users", "", "quorate user list-keys"),
    "delete-key": ("delete an access key", "", "quorate user delete-key QU3F29"),
}


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("user", __doc__ or "")
    commands = add_commands(parser)
    for name, (short, about, example) in COMMANDS.items():
        command = add_command(commands, name, short, about=about, example=example)
        if name == "delete-key":
            command.add_argument("name", metavar="KEY", help="the access key")
        elif not name.startswith("list"):
            command.add_argument("name", help="the user")
        if name == "add":
            command.add_argument(
                "--no-password",
                action="store_true",
                help="create a user who logs in with a certificate or a token instead",
            )
        if name.endswith("-role"):
            command.add_argument("role", help="the role")
        add_connection(command)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate user` command."""
    parsed = build_parser().parse_args(arguments)
    password = None
    if parsed.command == "passwd" or (parsed.command == "add" and not parsed.no_password):
        password = read_password(f"new password of {parsed.name}: ")
    return with_client(parsed, lambda client: _do(client, parsed, password))


def read_password(question: str) -> str:
    """Ask twice for a new password without showing it, or read a line from standard input.

    Raises InvalidRequest if there is none, or the two differ.
    """
    if not sys.stdin.isatty():
        password = sys.stdin.readline().removeprefix("\ufeff").rstrip("\r\n")
    elif (password := getpass.getpass(question)) and getpass.getpass("once more: ") != password:
        raise InvalidRequest("the two passwords differ: nothing was changed")
    if not password:
        raise InvalidRequest("no password was given, and it can't be empty: nothing was changed")
    return password


async def _do(client: AsyncClient, arguments: argparse.Namespace, password: str | None) -> int:
    accounts, name = client.accounts, getattr(arguments, "name", "")
    if arguments.command.endswith(("-key", "-keys")):
        return await _do_with_keys(client, arguments, name)
    if arguments.command in ("list", "get"):
        users = (await accounts.list()).users
        _show([user for user in users if not name or user.name == name], name, arguments)
        return 0
    if arguments.command == "add":
        await accounts.add_user(name, password)
    elif arguments.command == "delete":
        await accounts.delete_user(name)
    elif arguments.command == "passwd":
        await accounts.change_password(name, password or "")
    elif arguments.command == "grant-role":
        await accounts.grant_role(name, arguments.role)
    else:
        await accounts.revoke_role(name, arguments.role)
    if arguments.json:
        print(json.dumps({"user": name}))
    return 0


async def _do_with_keys(client: AsyncClient, arguments: argparse.Namespace, name: str) -> int:
    if arguments.command == "add-key":
        key = await add_key(client, name)
        fields = {
            "access_key": key.id,
            "secret_key": key.secret,
            "user": key.user,
            "token": key.token,
        }
        print(json.dumps(fields) if arguments.json else f"{key.id} {key.secret}")
    elif arguments.command == "list-keys":
        rows = [{"access_key": key.id, "user": key.user} for key in await list_keys(client)]
        if arguments.json:
            print(json.dumps({"keys": rows}))
        else:
            print("".join(f"{row['access_key']} {row['user']}\n" for row in rows), end="")
    else:
        if not await delete_key(client, name):
            raise AccountRefused(f"there is no access key {name!r}", AccountFault.OTHER)
        if arguments.json:
            print(json.dumps({"access_key": name}))
    return 0


def _show(users: list[User], name: str, arguments: argparse.Namespace) -> None:
    if name and not users:
        raise AccountRefused(
            f"user {name!r} does not exist, or you don't have permission to see it",
            AccountFault.USER_NOT_FOUND,
        )
    rows: list[dict[str, Any]] = [
        {"name": user.name, "roles": user.roles, "password": user.has_password} for user in users
    ]
    if arguments.json:
        print(json.dumps(rows[0] if name else {"users": rows}))
        return
    for row in rows:
        print(f"{row['name']:<20} {', '.join(row['roles']) or 'no roles'}")
