"""Show whether a store is a copy, and let a copy take over from its original.

A restore or a migration makes a copy, unless it is given --handover. A copy has the original's
data, but leaves alone what the original keeps elsewhere: it deletes none of its backups and none of
its objects in an object store, does not write its maps in Cassandra or MongoDB, and does not finish
the transactions that were open, which would call your services and databases.
"""

from __future__ import annotations

import argparse
import json
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

from quorate.cli.connection import credentials_of, with_client
from quorate.cli.options import add_command, add_commands, add_connection, new_parser, tls_of
from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import addresses_of, need_store, other_store, shareable_url
from quorate.engines.options import EngineOptions
from quorate.handover.copies import disown, is_dump, new_id
from quorate.handover.takeover import Takeover
from quorate.runtime.real.ports import real_ports
from quorate.store.credentials import Credentials
from quorate.store.ownership import DUMP, current_ownership, read_ownership
from quorate.store.port import Store

TAKE_ABOUT: Final = """\
Run this only on the store that is to be production from now on: it finishes the original's
open transactions, and deletes those of the original's backups and objects that it does not need.
It is refused while the original answers, unless you pass --from. Nothing is copied, so what the
original got after the copy was made stays behind, and transactions that it went on with are
parked.

A dump or a disk snapshot does not know its original, so it needs --from or --force, and so do
copies of it.

On a sealed store, it lifts the seal, to go back from a handover."""
DISOWN_ABOUT: Final = """\
Run this on a store that you have duplicated with another tool, such as pg_dump or a disk
snapshot, before you start programs on it. `quorate owner take --force` reverses it."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("owner", __doc__ or "")
    commands = add_commands(parser)
    show = add_command(
        commands,
        "show",
        "say whether a store is the owner, a copy, or sealed",
        example="quorate owner show",
    )
    take = add_command(
        commands,
        "take",
        "let a copy replace its original",
        about=TAKE_ABOUT,
        example="quorate owner take\nquorate owner take --from quorate://10.0.0.1:7400",
    )
    take.add_argument(
        "--from",
        dest="original",
        metavar="URL",
        help="first seal the store that this one replaces, so that all its programs stop",
    )
    take.add_argument(
        "--force",
        action="store_true",
        help="don't check the original; only if you know that it is gone",
    )
    mark = add_command(
        commands,
        "disown",
        "record that a store is a copy",
        about=DISOWN_ABOUT,
        example="quorate owner disown --url postgresql://app@staging/app",
    )
    for command in (show, take, mark):
        add_connection(command)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate owner` command."""
    parsed = build_parser().parse_args(arguments)
    need_store(parsed.url)
    return with_client(parsed, partial(_run, arguments=parsed))


async def _run(client: AsyncClient, arguments: argparse.Namespace) -> int:
    notes: list[str] = []
    if arguments.command == "disown":
        await current_ownership(client.store)  # only `take` lifts a seal
        await disown(client.store, new_id(real_ports().randomness))
    elif arguments.command == "take":
        notes = await _take(client, arguments)
    record, _ = await read_ownership(client.store)
    if sealed := record.refusal(writes=True):
        state, text = "sealed", str(sealed)
    elif await is_dump(client.store, record):
        state, text = "copy", DUMP
    elif record.is_copy:
        state, text = "copy", record.as_copy
    else:
        state, text = "owner", "this store owns its transactions, backups, objects and maps"
    if arguments.json:
        others = {"originals": record.originals, "successor": record.successor}
        print(json.dumps({"state": state, **others, "notes": notes}))
    else:
        print(*notes, text, sep="\n")
    return 0


async def _take(client: AsyncClient, arguments: argparse.Namespace) -> list[str]:
    ports, login = real_ports(), credentials_of(arguments) or Credentials.of_environment()
    options = EngineOptions(tls_of(arguments), login, arguments.timeout, ports)
    named = arguments.original

    def open_other(url: str) -> AbstractAsyncContextManager[Store]:
        return other_store(named if is_named(url) else url, options)  # with its password

    def is_named(url: str) -> bool:
        return bool(named) and not {*addresses_of(url)}.isdisjoint(addresses_of(named))

    async def may_seal(url: str, *_: object) -> bool:
        return is_named(url)

    url = shareable_url(client.url)
    takeover = Takeover(client.store, url, ports.randomness, open_other, may_seal)
    notes = await takeover.run([shareable_url(named)] if named else [], force=arguments.force)
    return [*dict.fromkeys(notes)]
