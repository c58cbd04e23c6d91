"""List transactions, finish those of crashed processes, and resolve parked ones."""

from __future__ import annotations

import argparse
import json
import logging
import textwrap
from contextlib import suppress
from typing import Any

import msgspec

from quorate.cli.connection import with_client
from quorate.cli.coordinate import undo_triggers
from quorate.cli.options import (
    add_command,
    add_commands,
    add_connection,
    add_former_name,
    new_parser,
)
from quorate.cli.tasks.worker import add_program, run_transactions
from quorate.cli.tasks.worker_program import Program, load_program, log_to_stderr
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest, PermissionDenied, TransactionMissing
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import PartKind, is_batch
from quorate.transactions import TransactionInfo
from quorate.transactions.encoding import values


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("transaction", __doc__ or "")
    commands = add_commands(parser)
    listing = add_command(
        commands,
        "list",
        "list unfinished transactions",
        example="quorate transaction list --parked",
    )
    which = listing.add_mutually_exclusive_group()
    which.add_argument(
        "--parked", action="store_true", help="list only those that need manual resolution"
    )
    which.add_argument(
        "--finished",
        nargs="?",
        type=int,
        const=100,
        metavar="N",
        help="list the N most recently started finished transactions instead (default: 100)",
    )
    add_connection(listing)
    work = add_command(
        commands,
        "work",
        "run a worker for plans and transactions only; `quorate worker` also runs tasks",
        about="The worker imports the transactions' functions from your modules, and connects to\n"
        "databases through the SQLAlchemy engines that these modules define. It runs until "
        "stopped.",
        example="quorate transaction work shop.orders",
    )
    add_program(work)
    add_connection(work)
    check = add_command(
        commands,
        "check",
        "list the unfinished transactions that a worker with these modules could not finish",
        about="Run it with the code of a new release before you deploy. It changes nothing.\n"
        "It also lists finished ones whose results this code could not read.\n"
        "Exits with 1 if there are any.",
        example="quorate transaction check shop.orders",
    )
    check.add_argument("module", nargs="*", help="a module that you would pass to the worker")
    add_connection(check)
    undo_triggers.add_to(commands)
    _add_decisions(commands)
    add_former_name(commands, "show", "info")
    return parser


def _add_decisions(commands: Any) -> None:
    for name, about in _DECISIONS.items():
        command = add_command(commands, name, about, example=f"quorate transaction {name} 5f3a...")
        command.add_argument("id", help="the transaction's name, its id, or a prefix of its id")
        if name == "info":
            command.add_argument(
                "--values",
                action="store_true",
                help="also show the arguments and results of open steps",
            )
        if name == "skip":
            command.add_argument("part", type=int, help="the part's number")
        if name == "forget":
            command.add_argument(
                "--outcome",
                choices=["committed", "undone"],
                help="how you have resolved it; only `undone` frees its name for a retry",
            )
        add_connection(command)


_DECISIONS = {
    "info": "show the parts of a transaction",
    "retry": "retry a transaction that needs manual resolution",
    "skip": "mark a part as finished, after you have committed or undone it manually",
    "commit": "commit an open plan whose steps are all done",
    "rollback": "undo an open transaction or cancel a plan, even if its process is alive",
    "forget": "delete the records of a transaction that needs manual resolution",
}


def run(arguments: list[str]) -> int:
    """Run one `quorate transaction` command."""
    parsed = build_parser().parse_args(arguments)
    if parsed.command == "triggers":
        return undo_triggers.run(parsed)
    program = load_program(parsed.module) if parsed.command in {"work", "check"} else Program()

    async def body(client: AsyncClient) -> int:
        if parsed.command == "check":
            for each in program.resources:
                client.transactions.add(each)
            return await _check(client, parsed)
        if parsed.command == "list":
            await _list(client, parsed)
        elif parsed.command == "work":
            log_to_stderr(logging.INFO)
            await run_transactions(client, parsed, program)
        else:
            found = await _find(client, parsed.id)
            if parsed.command == "info":
                await _show(client, found, parsed)
            else:
                await _decide(client, found, parsed)
        return 0

    return with_client(parsed, body)


async def _list(client: AsyncClient, arguments: argparse.Namespace) -> None:
    if arguments.finished is None:
        listed = await client.transactions.unfinished()
    else:
        listed = await client.transactions.finished(arguments.finished)
    for found in listed:
        if found.parked or not arguments.parked:
            print(_line(found, as_json=arguments.json))


async def _check(client: AsyncClient, arguments: argparse.Namespace) -> int:
    misfits = await client.transactions.check()
    for each in misfits:
        line = f"{each.id}  {each.name or '-'}  {each.phase}: {each.reason}"
        print(msgspec.json.encode(each).decode() if arguments.json else line)
    if not misfits and not arguments.json:
        print("this code can finish all unfinished transactions")
    return 1 if misfits else 0


async def _find(client: AsyncClient, beginning: str) -> TransactionInfo:
    transactions = client.transactions
    # A user may have no right to the name that an id's beginning would be.
    with suppress(TransactionMissing, PermissionDenied):
        return await transactions.info(beginning)
    found = [each for each in await transactions.unfinished() if each.id.startswith(beginning)]
    found = found or await transactions.finished(2, id_prefix=beginning)
    if len(found) == 1:
        return found[0]
    number = "several transactions have" if found else "no transaction has this name, or"
    raise InvalidRequest(f"{number} an id that begins with {beginning!r}")


async def _show(client: AsyncClient, found: TransactionInfo, arguments: argparse.Namespace) -> None:
    print(_line(found, as_json=arguments.json))
    for part in await client.transactions.parts(found.id):
        if arguments.json:
            print(msgspec.json.encode(part).decode())
        else:
            print(f"  {part.number:>3}  {part.state:<8} {part.kind:<9}  {part.action}")
            if part.error:
                print(textwrap.indent(part.traceback or part.error, " " * 7))
    if found.traceback and not arguments.json:
        print(found.traceback)
    if arguments.values:
        await _show_values(client, found.id, as_json=arguments.json)


async def _show_values(client: AsyncClient, identifier: str, *, as_json: bool) -> None:
    ledger = await Ledger.read(client.store, identifier)
    for number, part in sorted(ledger.parts.items()) if ledger else ():
        if part.kind in {PartKind.CALL, PartKind.MESSAGE} and not is_batch(part):
            stored = {"arguments": part.arguments, "result": part.result}
            found = {name: values.shown(each) for name, each in stored.items() if each}
            words = "; ".join(f"{name} {text}" for name, text in found.items())
            print(json.dumps({"number": number, **found}) if as_json else f"  {number:>3}  {words}")


async def _decide(
    client: AsyncClient, found: TransactionInfo, arguments: argparse.Namespace
) -> None:
    transactions = client.transactions
    if arguments.command == "retry":
        await transactions.retry(found.id)
    elif arguments.command == "skip":
        await transactions.skip(found.id, arguments.part)
    elif arguments.command == "forget":
        await transactions.forget(found.id, outcome=arguments.outcome)
    else:
        await transactions.decide(found.id, commit=arguments.command == "commit")
    if arguments.json:
        print(json.dumps({"id": found.id}))


def _line(found: TransactionInfo, *, as_json: bool) -> str:
    if as_json:
        return msgspec.json.encode(found).decode()
    began = found.began.astimezone().strftime("%Y-%m-%d %H:%M:%S")
    state = f"needs manual resolution: {found.parked}" if found.parked else found.phase
    state += f": {found.error}" if found.error else ""
    if found.next_try is not None:
        state += f", next try at {found.next_try.astimezone():%Y-%m-%d %H:%M:%S}"
    return f"{found.id}  {began}  {found.name or '-'}  {state}"
