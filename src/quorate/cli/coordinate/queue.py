"""Put elements into a queue, take them, or run a command for each."""

from __future__ import annotations

import argparse
import json
import os
import sys

from quorate.cli.connection import with_client
from quorate.cli.coordinate.run_command import (
    EXIT_LOST,
    SupervisedCommand,
    need_supervisor,
    split_command,
)
from quorate.cli.data.sql_output import json_field
from quorate.cli.options import add_command, add_commands, add_connection, new_parser
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.recipes import Element


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("queue", __doc__ or "")
    commands = add_commands(parser)
    put = add_command(
        commands, "put", "add an element", example="quorate queue put jobs 'print the letters'"
    )
    put.add_argument("name")
    put.add_argument("value", help="the element, or - to read it from standard input")
    put.add_argument(
        "--priority",
        type=int,
        default=128,
        metavar="N",
        help="from 0 to 255; lower numbers are taken first (default: %(default)s)",
    )
    add_connection(put)
    take = add_command(
        commands,
        "take",
        "wait for an element and print it, or pass it to a command on standard input",
        about="If the command exits with 0, the element is done. Otherwise it goes back into the\n"
        "queue. The fencing token is passed in QUORATE_FENCING_TOKEN.",
        example="quorate queue take jobs -- ./work.sh",
    )
    take.usage = f"{take.prog} NAME [OPTION...] [-- COMMAND...]"
    take.add_argument("name")
    take.add_argument(
        "--wait",
        type=float,
        metavar="SECONDS",
        help="give up after this time, with exit code 3; 0 tries once (default: wait forever)",
    )
    add_connection(take)
    size = add_command(
        commands, "size", "print the number of elements", example="quorate queue size jobs"
    )
    size.add_argument("name")
    add_connection(size)
    failed = add_command(
        commands,
        "failed",
        "list the elements that were set aside after too many failures (dead letters)",
        example="quorate queue failed jobs --retry 80/0000000000000007",
    )
    failed.add_argument("name")
    failed.add_argument("--retry", metavar="ID", help="put this element back into the queue")
    failed.add_argument("--delete", dest="drop", metavar="ID", help="delete this element")
    failed.add_argument("--drop", help=argparse.SUPPRESS)  # its former name
    add_connection(failed)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate queue` command; `take` exits as the command that it ran."""
    parser = build_parser()
    # For the other commands, "--" only ends the options.
    own, command = split_command(arguments) if arguments[:1] == ["take"] else (arguments, [])
    parsed = parser.parse_args(own)
    if parsed.command == "take" and not command:
        # Either would finish an element that nobody got.
        if "--" in arguments:
            parser.error('the command after "--" is missing: quorate queue take NAME -- COMMAND')
        if sys.stdout is None:
            parser.error("standard output is closed, so the element can't be printed")
    if command:
        need_supervisor()

    async def body(client: AsyncClient) -> int:
        if parsed.command == "take":
            return await _take(client, parsed, command)
        return await {"put": _put, "size": _size, "failed": _failed}[parsed.command](client, parsed)

    return with_client(parsed, body)


async def _put(client: AsyncClient, arguments: argparse.Namespace) -> int:
    value = sys.stdin.buffer.read() if arguments.value == "-" else os.fsencode(arguments.value)
    await client.queue(arguments.name).put(value, priority=arguments.priority)
    if arguments.json:
        print(json.dumps({"bytes": len(value)}))
    return 0


async def _size(client: AsyncClient, arguments: argparse.Namespace) -> int:
    size = await client.queue(arguments.name).size()
    print(json.dumps({"size": size}) if arguments.json else size)
    return 0


async def _failed(client: AsyncClient, arguments: argparse.Namespace) -> int:
    queue = client.queue(arguments.name)
    for identifier, act in ((arguments.retry, queue.retry), (arguments.drop, queue.delete)):
        if identifier is not None and not await act(identifier):
            raise InvalidRequest(f"no element {identifier!r} was set aside")
    if arguments.retry is None and arguments.drop is None:
        for element in await queue.failed():
            row = {"id": element.id, **json_field("value", element.value)}
            print(json.dumps(row) if arguments.json else f"{element.id} {row['value']}")
    return 0


class _CommandFailed(Exception):  # noqa: N818  it only leaves the body, so the element goes back
    """The command failed; `args` has its exit code."""


class _CommandStopped(BaseException):
    """The command was stopped by a signal, which says nothing about the element."""


async def _take(client: AsyncClient, arguments: argparse.Namespace, command: list[str]) -> int:
    try:
        async with client.queue(arguments.name).take(timeout=arguments.wait) as element:
            if not command:
                _print(element.value, element.token, arguments)
                return 0
            await _work(command, element)
            return 0
    except (_CommandFailed, _CommandStopped) as failed:
        what = "failed" if isinstance(failed, _CommandFailed) else "was stopped"
        print(
            f"quorate: the command {what}, so the element was put back into the queue",
            file=sys.stderr,
        )
        return int(failed.args[0])


async def _work(command: list[str], element: Element) -> None:
    environment = {"QUORATE_FENCING_TOKEN": str(element.token)}
    running = SupervisedCommand(command, environment, element)
    code = await running.run(element.value)
    if element.lost:
        print("quorate: the element was lost, so the command was stopped", file=sys.stderr)
        raise _CommandStopped(EXIT_LOST)
    if running.stopped:
        # A command that traps the signal may exit with 0 halfway. Here, 0 means that it is done.
        raise _CommandStopped(code or 128 + running.stopped_by)
    if code:
        raise _CommandFailed(code)


def _print(value: bytes, token: int, arguments: argparse.Namespace) -> None:
    if arguments.json:
        # The element is finished next: a write that fails must fail before that.
        print(json.dumps({**json_field("value", value), "token": token}), flush=True)
    else:
        sys.stdout.buffer.write(value + b"\n")
        sys.stdout.buffer.flush()
