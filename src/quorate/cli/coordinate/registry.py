"""List and watch the instances of a service, or register one while a command runs."""

from __future__ import annotations

import argparse
import json
from typing import Any

from quorate.cli.connection import with_client
from quorate.cli.coordinate.run_command import SupervisedCommand, need_supervisor, split_command
from quorate.cli.options import (
    DEADLINE_SECONDS,
    add_cluster,
    add_command,
    add_commands,
    add_connection,
    new_parser,
)
from quorate.client.async_client import AsyncClient
from quorate.recipes import Instance


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("registry", __doc__ or "")
    commands = add_commands(parser)
    for name, short in (
        ("list", "print the instances of a service"),
        ("watch", "print the instances, then each one that joins, changes or leaves"),
    ):
        command = add_command(commands, name, short, example=f"quorate registry {name} api --json")
        command.add_argument("name", help="the service's name; its keys begin with NAME/members/")
        add_connection(command)
    register = add_command(
        commands,
        "register",
        "register an instance of a service while a command runs",
        about="If the lease is lost, the instance is registered again. Signals are forwarded to "
        "the\n"
        "command, and its exit code is returned. The command gets the service's name in\n"
        "QUORATE_SERVICE and the instance's id in QUORATE_INSTANCE.",
        example="quorate registry register api 10.0.0.7:8080 --metadata zone=a -- ./serve.sh",
    )
    register.usage = f"{register.prog} NAME ADDRESS [OPTION...] -- COMMAND..."
    register.add_argument("name", help="the service's name; its keys begin with NAME/members/")
    register.add_argument(
        "address", help="the instance's address: host:port, or [host]:port (IPv6)"
    )
    register.add_argument(
        "--metadata",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="metadata to publish with the address; can be repeated",
    )
    register.add_argument(
        "--weight",
        type=int,
        default=1,
        metavar="N",
        help="its relative share of requests; 0 means that clients never pick it (default: "
        "%(default)s)",
    )
    register.add_argument(
        "--ttl",
        type=float,
        default=10.0,
        metavar="SECONDS",
        help="remove the instance this long after its process dies (default: %(default)s)",
    )
    register.set_defaults(timeout=DEADLINE_SECONDS)
    add_cluster(register)
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate registry` command; `register` exits as the command that it ran."""
    arguments, command = split_command(arguments)
    parser = build_parser()
    parsed = parser.parse_args(arguments)
    if parsed.command == "register":
        if not command:
            parser.error(
                "the command to run is missing: quorate registry register NAME ADDRESS -- COMMAND"
            )
        need_supervisor()
        for pair in parsed.metadata:
            if not pair.partition("=")[0] or "=" not in pair:
                parser.error(
                    f"invalid metadata {pair!r}: expected KEY=VALUE, such as --metadata zone=a"
                )
        if len({pair.partition("=")[0] for pair in parsed.metadata}) < len({*parsed.metadata}):
            parser.error("a key of --metadata is given twice, with different values")
    elif command:
        parser.error(f"{parsed.command} runs no command")

    async def body(client: AsyncClient) -> int:
        if parsed.command == "register":
            return await _register(client, parsed, command)
        return await (_list if parsed.command == "list" else _watch)(client, parsed)

    return with_client(parsed, body)


async def _list(client: AsyncClient, arguments: argparse.Namespace) -> int:
    for instance in await client.registry(arguments.name).instances():
        print(json.dumps(_document(instance)) if arguments.json else _line(instance))
    return 0


async def _watch(client: AsyncClient, arguments: argparse.Namespace) -> int:
    async for kind, instance in client.registry(arguments.name).watch():
        if arguments.json:
            print(json.dumps({"kind": kind, **_document(instance)}), flush=True)
        else:
            print(f"{kind:<7} {_line(instance)}", flush=True)
    return 0


async def _register(client: AsyncClient, arguments: argparse.Namespace, command: list[str]) -> int:
    pairs = (pair.partition("=") for pair in arguments.metadata)
    metadata = {key: value for key, _, value in pairs}
    registry = client.registry(arguments.name, ttl=arguments.ttl)
    async with registry.register(
        arguments.address, metadata=metadata, weight=arguments.weight
    ) as own:
        names = {"QUORATE_SERVICE": arguments.name, "QUORATE_INSTANCE": own.id}
        return await SupervisedCommand(command, names).run()


def _line(instance: Instance) -> str:
    said = " ".join(f"{key}={value}" for key, value in sorted(instance.metadata.items()))
    return f"{instance.id} {instance.address:<22} weight {instance.weight} {said}".rstrip()


def _document(instance: Instance) -> dict[str, Any]:
    return {
        "id": instance.id,
        "address": instance.address,
        "metadata": instance.metadata,
        "weight": instance.weight,
    }
