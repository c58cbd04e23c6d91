"""List, add, promote, drain, move and remove cluster members, and transfer leadership."""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
from typing import Final

from quorate.cli.connection import cluster_store, with_client
from quorate.cli.options import (
    Commands,
    add_command,
    add_commands,
    add_connection,
    new_parser,
)
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.probe import probe
from quorate.engines.cluster.store import wait_for_member
from quorate.errors import InvalidRequest, QuorateError, Unavailable
from quorate.kv.requests import MemberStatus
from quorate.protocol.raft.membership import (
    AddLearner,
    Member,
    Promote,
    Remove,
    UpdateAddress,
)

TRANSFER_SECONDS: Final = 5.0
"""How long to wait for the new leader. The old one goes on after a second without it."""
HANDSHAKES: Final = 6
"""A distant client needs the time of up to so many to find the new leader, and to log in."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("member", __doc__ or "")
    commands = add_commands(parser)
    for name, positionals, short, example in (
        ("list", (), "list the members", ""),
        (
            "add",
            ("name", "address"),
            "add a non-voting member; then run quorate serve --join and quorate member promote",
            " d 10.0.0.4:7400",
        ),
        ("remove", ("name",), "permanently remove a member, unless that would lose data", " d"),
        ("promote", ("name",), "make a new member a voter, once it has caught up", " d"),
        ("update", ("name", "address"), "change a member's address", " d 10.0.0.5:7400"),
        (
            "drain",
            ("name",),
            "move a member's data to the other members, before you remove it",
            " d",
        ),
        ("transfer", ("name",), "transfer leadership to a member", " b"),
    ):
        command = add_command(commands, name, short, example=f"quorate member {name}{example}")
        for positional in positionals:
            command.add_argument(positional, metavar={"address": "HOST:PORT"}.get(positional))
        if name == "remove":
            command.add_argument(
                "--force",
                action="store_true",
                help="remove a member that is down, even if that loses data",
            )
        add_connection(command)
    _add_place(commands)
    return parser


def _add_place(commands: Commands) -> None:
    place = add_command(
        commands,
        "place",
        "set a member's share of the data, and its zone",
        example="quorate member place d --weight 2 --zone rack-7",
    )
    place.add_argument("name")
    place.add_argument(
        "--weight", type=float, help="its share relative to other members, usually 1; 0 drains it"
    )
    place.add_argument(
        "--zone", help="its failure domain, such as a rack; replicas are spread across zones"
    )
    add_connection(place)


def run(arguments: list[str]) -> int:
    """Run one `quorate member` command."""
    parsed = build_parser().parse_args(arguments)
    if parsed.command == "place" and parsed.weight is None and parsed.zone is None:
        raise InvalidRequest("specify --weight or --zone")
    return with_client(
        parsed,
        lambda client: _COMMANDS[parsed.command](cluster_store(client, "members"), parsed),
    )


async def _list(store: ClusterStore, arguments: argparse.Namespace) -> int:
    members = await store.members()
    for member in members.members:
        leads = member.id == members.leader
        if arguments.json:
            row = {"id": f"{member.id:x}", "name": member.name, "address": member.address}
            print(json.dumps({**row, "part": member.part, "leader": leads}))
        else:
            part = "leader" if leads else member.part
            print(f"{member.id:016x} {member.name:<12} {member.address:<22} {part}")
    return 0


async def _add(store: ClusterStore, arguments: argparse.Namespace) -> int:
    identifier = secrets.randbits(62) + 1
    await store.change_members(AddLearner(Member(identifier, arguments.name, arguments.address)))
    _report(arguments, "was added: start it with quorate serve --join, then promote it")
    return 0


async def _remove(store: ClusterStore, arguments: argparse.Namespace) -> int:
    member = await _find(store, arguments.name)
    await store.change_members(Remove(member.id), force=arguments.force)
    await wait_for_member(store, member.id, ("",))
    if arguments.force:
        _report(arguments, "was removed: keep its data, which may be the last copy")
    else:
        _report(arguments, "was removed: its node can be stopped and its data deleted")
    return 0


async def _promote(store: ClusterStore, arguments: argparse.Namespace) -> int:
    member = await _find(store, arguments.name)
    await _caught_up(store, member, arguments)
    await store.change_members(Promote(member.id))
    await wait_for_member(store, member.id, ("voter",))
    _report(arguments, "has a vote")
    return 0


async def _update(store: ClusterStore, arguments: argparse.Namespace) -> int:
    member = await _find(store, arguments.name)
    await store.change_members(UpdateAddress(member.id, arguments.address))
    done = f"the others reach {arguments.name} at {arguments.address} now"
    print(json.dumps({"name": arguments.name}) if arguments.json else done)
    return 0


async def _drain(store: ClusterStore, arguments: argparse.Namespace) -> int:
    member = await _find(store, arguments.name)
    await store.place_node(member.id, weight=0.0)
    _report(arguments, "moves its data to others: quorate status shows when it is drained")
    return 0


async def _place(store: ClusterStore, arguments: argparse.Namespace) -> int:
    member = await _find(store, arguments.name)
    await store.place_node(member.id, weight=arguments.weight, zone=arguments.zone)
    _report(arguments, "was changed: quorate ring shows what moves")
    return 0


async def _transfer(store: ClusterStore, arguments: argparse.Namespace) -> int:
    member = await _find(store, arguments.name)
    if member.part != "voter":
        raise InvalidRequest(
            f"{member.name} is a {member.part} and can't become the leader: run quorate member "
            f"promote {member.name} first"
        )
    try:
        status = await probe(member.address, 0, dialer=store.dialer, patience=arguments.timeout)
    except (QuorateError, OSError) as error:
        raise Unavailable(f"{member.name} can't become the leader now: {error}") from error
    if not status.healthy:
        raise Unavailable(
            f"{member.name} can't become the leader now: {status.fault or 'its disk is full'}"
        )
    await store.transfer_leadership(member.id)
    try:
        reconnecting = HANDSHAKES * store.dialer.handshake_seconds
        async with asyncio.timeout(min(arguments.timeout, TRANSFER_SECONDS) + reconnecting):
            while (await store.members()).leader != member.id:  # noqa: ASYNC110  polls another process
                await asyncio.sleep(0.05)
    except TimeoutError:
        raise Unavailable(
            f"{member.name} did not become the leader: it may be too far behind; see quorate status"
        ) from None
    _report(arguments, "leads")
    return 0


def _report(arguments: argparse.Namespace, text: str) -> None:
    print(json.dumps({"name": arguments.name}) if arguments.json else f"{arguments.name} {text}")


async def _find(store: ClusterStore, name: str) -> MemberStatus:
    members = (await store.members()).members
    for member in members:
        if name in (member.name, f"{member.id:x}", f"{member.id:016x}"):
            return member
    known = ", ".join(member.name for member in members)
    raise InvalidRequest(f"unknown member {name!r}: the members are {known}")


async def _caught_up(
    store: ClusterStore, member: MemberStatus, arguments: argparse.Namespace
) -> None:
    """Wait until a learner has applied everything that the leader has committed so far.

    A voter that lags behind could cost the cluster its majority.
    """
    leader = await store.status()
    try:
        async with asyncio.timeout(arguments.timeout):
            while await _applied(store, member, arguments.timeout) < leader.commit_index:  # noqa: ASYNC110  polls another process
                await asyncio.sleep(0.05)
    except TimeoutError:
        raise Unavailable(
            f"{member.name} at {member.address} has not caught up, so it was not promoted: start "
            "it with quorate serve --join, or wait longer with --timeout"
        ) from None


async def _applied(store: ClusterStore, member: MemberStatus, patience: float) -> int:
    try:
        return (
            await probe(member.address, 0, dialer=store.dialer, patience=patience)
        ).applied_index
    except QuorateError, OSError:
        return 0


_COMMANDS = {
    "list": _list,
    "add": _add,
    "remove": _remove,
    "promote": _promote,
    "update": _update,
    "drain": _drain,
    "place": _place,
    "transfer": _transfer,
}
