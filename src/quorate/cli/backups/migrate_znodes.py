"""`quorate migrate --znodes`: copies a ZooKeeper's znodes, and says what it has left out."""

from __future__ import annotations

import argparse
import getpass
import json
import sys
from collections.abc import Sequence
from typing import Final

import msgspec
from rich.console import Console
from rich.progress import MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate.cli.options import client_tls_of, tls_of
from quorate.client.async_client import AsyncClient
from quorate.engines.urls import ZOOKEEPER_PORT, parse_addresses, split_login
from quorate.errors import InvalidRequest
from quorate.platforms import loops
from quorate.tree.client.migration import ZnodesCopied, copy_znodes

SCHEME: Final = "zookeeper://"
NAMED_MAX: Final = 5


def run(arguments: argparse.Namespace) -> int:
    """Copy the znodes; return 1 if the copy is not of one moment."""
    if not arguments.source.startswith(SCHEME):
        raise InvalidRequest(f"with --znodes, the source must be {SCHEME}HOST:PORT,...[/PATH]")
    logins = [_login(each) for each in arguments.source_user]
    report = loops.run(_copy(arguments, logins))
    if arguments.json:
        print(json.dumps({**msgspec.structs.asdict(report), "one_moment": not report.changing}))
    else:
        _print_report(report)
    return 1 if report.changing else 0


def _login(text: str) -> tuple[str, str]:
    name, colon, password = text.partition(":")
    return name, password if colon else getpass.getpass(f"password of {name} at ZooKeeper: ")


async def _copy(arguments: argparse.Namespace, logins: list[tuple[str, str]]) -> ZnodesCopied:
    # The path first: an @ in a znode's name is no login.
    authority, _, path = arguments.source.removeprefix(SCHEME).partition("/")
    login, hosts = split_login(authority, None)
    console, tls = Console(stderr=True), client_tls_of(arguments, "target-")
    columns = TextColumn("reading znodes"), MofNCompleteColumn(), TimeElapsedColumn()
    is_hidden = arguments.json or not console.is_terminal
    async with AsyncClient(arguments.target, tls=tls, timeout=arguments.timeout) as target:
        with Progress(*columns, console=console, disable=is_hidden) as progress:
            task = progress.add_task("")
            return await copy_znodes(
                parse_addresses(hosts, ZOOKEEPER_PORT),
                target.znodes,
                path="/" + path.removesuffix("/"),
                logins=[*logins, (login.user, login.password)] if login else logins,
                tls=tls_of(arguments, "source-"),
                replace=arguments.replace,
                may_change=arguments.copy,
                timeout=arguments.timeout,
                on_progress=lambda seen, known: progress.update(task, completed=seen, total=known),
            )


def _print_report(report: ZnodesCopied) -> None:
    print(
        f"copied {report.znodes:,} znodes to {report.path}, and left out {report.ephemerals:,} "
        "ephemerals"
    )
    if report.changing:
        print(
            "the copy is NOT a consistent snapshot, because these kept changing: "
            f"{_named(report.changing)}\n"
            "stop the programs that write, and run the command again with --replace"
        )
    else:
        print("the copy is a consistent snapshot; later writes to ZooKeeper are not copied")
    notes = [
        f"no client here can match the ACL entries of the scheme {scheme} on {_named(paths)}"
        for scheme, paths in report.unknown_schemes.items()
    ]
    if report.quotas:
        notes.append(f"the cluster does not enforce the quotas on {_named(report.quotas)}")
    for note in notes:
        print(f"note: {note}", file=sys.stderr)


def _named(paths: Sequence[str]) -> str:
    more = len(paths) - NAMED_MAX
    return ", ".join(paths[:NAMED_MAX]) + f" and {more:,} more" * (more > 0)
