"""Check a node or a cluster for problems, and suggest how to fix them.

With --config FILE or the options of `quorate serve`, it checks a node on this machine, running or
not: its disk, clock, certificates, ports and limits, and its connections to the other nodes. With
--url, it checks a running cluster from outside. It changes nothing, and exits with 1 if it finds a
problem.
"""

from __future__ import annotations

import argparse
import asyncio

import msgspec

from quorate.cli.cluster.serve import add_settings, config_of
from quorate.cli.connection import credentials_of
from quorate.cli.options import add_json, add_user, client_tls_of, new_parser
from quorate.client.async_client import resolve_url
from quorate.doctor.examination import examine_cluster, examine_node
from quorate.doctor.finding import Finding, State, problem
from quorate.engines.urls import parse_addresses, split_login
from quorate.errors import ConfigurationError
from quorate.store.credentials import Credentials, without_password

SCHEME = "quorate://"


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "doctor", __doc__ or "", example="quorate doctor --config /etc/quorate/quorate.toml"
    )
    parser.add_argument(
        "--url",
        default="",
        help="check this cluster: quorate://host:port,... (default: $QUORATE_URL)",
    )
    add_user(parser)
    add_json(parser)
    add_settings(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Print what was found; return 1 if there is a problem."""
    parsed = build_parser().parse_args(arguments)
    findings = asyncio.run(_examine(parsed))
    if parsed.json:
        print(msgspec.json.encode({"findings": findings}).decode())
    else:
        for each in findings:
            advice = f": {each.advice}" if each.advice else ""
            print(f"{each.state:<8} {each.about:<12} {each.meaning}{advice}")
    return int(any(each.state is State.PROBLEM for each in findings))


async def _examine(parsed: argparse.Namespace) -> list[Finding]:
    if parsed.url and (parsed.config or parsed.name or parsed.data_dir):
        raise ConfigurationError("check a cluster with --url, or a node's settings, not both")
    if parsed.url or not (parsed.config or parsed.name or parsed.data_dir):
        url = resolve_url(parsed.url)
        if not url.startswith(SCHEME):
            raise ConfigurationError(
                f"{without_password(url)} is not a cluster URL: expected {SCHEME}host:port,..."
            )
        default = credentials_of(parsed) or Credentials.of_environment()
        credentials, hosts = split_login(url.removeprefix(SCHEME), default)
        return await examine_cluster(parse_addresses(hosts), client_tls_of(parsed), credentials)
    try:
        return await examine_node(config_of(parsed))
    except ConfigurationError as error:
        return [problem("settings", str(error), "correct the file or the options")]
