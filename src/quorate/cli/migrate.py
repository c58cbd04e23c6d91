"""Move a store from any engine to any other, while it is in use.

Copies keys, leases, users and roles into an empty store, and then each change. To finish, stop
the programs that write, and press Ctrl-C (or send SIGTERM): the rest is copied, and both stores
are compared. Then start your programs with the new URL. If the command was killed, start it
again: it continues.

With --znodes, it copies the persistent znodes of a ZooKeeper into a cluster, once. A path in the
source's URL selects a subtree. The exit code is 1 if the copy is not of one moment.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import signal

import msgspec
import uvloop
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate.cli import migrate_znodes
from quorate.cli.existing_store import need_store
from quorate.cli.options import (
    DEADLINE_SECONDS,
    add_json,
    add_tls,
    client_tls_of,
    new_parser,
    tls_of,
)
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.migration import Migration, Report
from quorate.store.credentials import without_password


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "migrate",
        __doc__ or "",
        example="quorate migrate etcd://10.0.0.9:2379 quorate://10.0.0.1:7400\n"
        "quorate migrate --once file:./store postgresql://app@10.0.0.5/app\n"
        "quorate migrate --znodes zookeeper://10.0.0.9:2181/app quorate://10.0.0.1:7400",
    )
    parser.add_argument(
        "source",
        help="the URL of a store; with --znodes, zookeeper://HOST:PORT,...[/PATH]",
    )
    parser.add_argument("target", help="the URL of a store; for keys, it must be empty")
    parser.add_argument(
        "--once", action="store_true", help="copy once and finish: nobody writes any more"
    )
    parser.add_argument("--znodes", action="store_true", help="copy znodes, and no keys")
    parser.add_argument(
        "--replace", action="store_true", help="with --znodes: replace the cluster's subtree"
    )
    parser.add_argument(
        "--source-user",
        action="append",
        default=[],
        metavar="NAME[:PASSWORD]",
        help="with --znodes: a digest login; repeat it for more (you are asked for a missing "
        "password)",
    )
    parser.add_argument(
        "--timeout",
        type=float,
        default=DEADLINE_SECONDS,
        metavar="SECONDS",
        help="give up if no node answers in this time (default: %(default)s)",
    )
    add_json(parser)
    add_tls(parser, "source-")
    add_tls(parser, "target-")
    return parser


def run(arguments: list[str]) -> int:
    """Move the store; return 1 if the two stores differ at the end."""
    parsed = build_parser().parse_args(arguments)
    if parsed.znodes:
        return migrate_znodes.run(parsed)
    if parsed.replace or parsed.source_user:
        raise InvalidRequest("--replace and --source-user need --znodes")
    need_store(parsed.source)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        report = runner.run(_move(parsed))
    if parsed.json:
        print(json.dumps({**msgspec.structs.asdict(report), "equal": report.equal}))
    else:
        _print_report(report, parsed.target)
    return 0 if report.equal else 1


def _client(url: str, arguments: argparse.Namespace, whose: str) -> AsyncClient:
    # The certificates of the environment are those of a cluster, not of the etcd that it replaces.
    find_tls = client_tls_of if url.startswith("quorate:") else tls_of
    return AsyncClient(url, tls=find_tls(arguments, whose), timeout=arguments.timeout)


async def _move(arguments: argparse.Namespace) -> Report:
    cut_over = asyncio.Event()
    loop = asyncio.get_running_loop()
    if arguments.once:
        cut_over.set()
    else:
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, cut_over.set)
    async with (
        _client(arguments.source, arguments, "source-") as source,
        _client(arguments.target, arguments, "target-") as target,
    ):
        with _shown(arguments) as progress:
            task = progress.add_task("copying", missing="")

            def on_progress(copied: int, total: int, missing: int) -> None:
                following = "copying changes; stop the writers, then press Ctrl-C"
                progress.update(
                    task,
                    completed=copied,
                    total=total,
                    description="copying" if copied < total else following,
                    missing=f"{missing} revisions behind" if missing else "",
                )

            return await Migration(source.store, target.store, source.url, on_progress).run(
                cut_over
            )


def _shown(arguments: argparse.Namespace) -> Progress:
    console = Console(stderr=True)
    return Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("keys {task.fields[missing]}"),
        TimeElapsedColumn(),
        console=console,
        disable=arguments.json or not console.is_terminal,
    )


def _print_report(report: Report, target: str) -> None:
    if not report.equal:
        print("the stores differ, because somebody wrote to one of them: run the command again")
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
    print(f"start your programs with the URL {without_password(target)}")
