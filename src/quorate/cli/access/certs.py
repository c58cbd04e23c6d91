"""Make, renew and revoke the TLS certificates of a cluster.

DIR holds the certificate authority (CA), so keep it on a trusted machine. Copy authority.pem and
revoked.pem to all nodes and clients, and NAME.pem and NAME.key to their owner.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from typing import Final

from quorate.cli.options import add_command, add_commands, add_json, new_parser
from quorate.errors import ConfigurationError

DAYS_MAX: Final = 3650
COMMANDS: Final = {
    "create": (
        "make certificates, and the CA if there is none",
        " --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --client root",
    ),
    "renew": ("replace certificates and their keys", " a b c"),
    "revoke": ("add all certificates of a name to revoked.pem, and delete its files", " alice"),
    "rotate": ("add a new CA, which signs from now on", ""),
    "retire": ("remove the old CA, after all certificates are renewed", ""),
}


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("certs", __doc__ or "")
    commands = add_commands(parser)
    for name, (short, words) in COMMANDS.items():
        command = add_command(commands, name, short, example=f"quorate certs {name} certs{words}")
        command.add_argument("directory", type=Path, metavar="DIR", help="the CA's directory")
        add_json(command)
    create, renew, revoke = (commands.choices[name] for name in ("create", "renew", "revoke"))
    for option, metavar, about in (
        ("--node", "NAME=HOST,...", "a node, with the hosts at which it is reached"),
        ("--client", "USER", "a client, which logs in as this user"),
    ):
        text = f"{about}; can be repeated"
        create.add_argument(option, action="append", default=[], metavar=metavar, help=text)
    create.add_argument("--replace", action="store_true", help="replace existing certificates")
    renew.add_argument("names", nargs="*", metavar="NAME", help="whose (default: all)")
    for command in (create, renew):
        about = "how long the certificates are valid (default: %(default)s)"
        command.add_argument("--days", type=int, default=365, metavar="N", help=about)
    revoke.add_argument("name", metavar="NAME", help="a node or a client")
    revoke.add_argument("--replaced", action="store_true", help="keep its current certificate")
    return parser


def run(arguments: list[str]) -> int:
    """Run one `quorate certs` command, and list the files that it wrote."""
    parsed = build_parser().parse_args(arguments)
    from quorate.runtime.transport.issuing import Authority  # it needs an optional package

    if not 1 <= getattr(parsed, "days", 1) <= DAYS_MAX:
        raise ConfigurationError(f"--days must be from 1 to {DAYS_MAX}")
    authority = Authority(parsed.directory)
    try:
        with authority.locked(creates=parsed.command == "create"):
            match parsed.command:
                case "create":
                    nodes = _nodes(parsed.node)
                    authority.create(nodes, parsed.client, days=parsed.days, replace=parsed.replace)
                case "renew":
                    authority.renew(parsed.names, days=parsed.days)
                case "revoke":
                    authority.revoke(parsed.name, only_replaced=parsed.replaced)
                case "rotate":
                    authority.rotate()
                case _:
                    authority.retire()
    except (ValueError, TypeError) as error:  # the latter: a key with a password
        raise ConfigurationError(f"a file in {parsed.directory} can't be read: {error}") from error
    written = list(map(str, dict.fromkeys(authority.written)))
    lines = [json.dumps({"written": written})] if parsed.json else [f"wrote {e}" for e in written]
    print(*lines, sep="\n")
    return 0


def _nodes(options: list[str]) -> dict[str, list[str]]:
    nodes: dict[str, list[str]] = {}
    for name, _, hosts in (each.partition("=") for each in options):
        if not hosts:
            raise ConfigurationError(f"invalid node {name!r}: expected NAME=HOST")
        nodes.setdefault(name, []).extend(hosts.split(","))
    return nodes
