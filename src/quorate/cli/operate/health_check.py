"""Check that a node on this machine is healthy. Exits with 1 if it is not.

Use it for container health checks. The node needs an HTTP address (serve --http). Over TLS, the
node's certificate is verified only if you pass --tls-authority, and its host name is not checked.
"""

from __future__ import annotations

import argparse
import ssl
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final

from quorate.cli.options import add_client_tls, new_parser
from quorate.errors import QuorateError
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import load_key

ADDRESS: Final = "127.0.0.1:7500"
OK: Final = 200


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("health", __doc__ or "", example="quorate health --http 127.0.0.1:7500")
    parser.add_argument(
        "--http",
        default=ADDRESS,
        metavar="HOST:PORT",
        help="the node's HTTP address (default: %(default)s)",
    )
    parser.add_argument(
        "--ready",
        action="store_true",
        help="also require that the node knows a leader, so that writes can succeed",
    )
    parser.add_argument(
        "--timeout",
        type=float,
        default=3.0,
        metavar="SECONDS",
        help="how long to wait for the answer (default: %(default)s)",
    )
    add_client_tls(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Return 0 if the node says that it works. Raises QuorateError if not."""
    parsed = build_parser().parse_args(arguments)
    host, port = split_address(parsed.http)
    path = "/ready" if parsed.ready else "/health"
    try:
        try:
            status = _ask(HTTPConnection(host, port, timeout=parsed.timeout), path)
        except ConnectionResetError, HTTPException:
            # A port with TLS hangs up. So the image's check works whatever the settings are.
            context = _context(parsed)
            status = _ask(
                HTTPSConnection(host, port, timeout=parsed.timeout, context=context), path
            )
    except (OSError, HTTPException) as error:
        raise QuorateError(f"the node does not answer at {parsed.http}: {error}") from error
    if status != OK:
        wrong = "has no leader, or is not healthy" if parsed.ready else "is not healthy"
        raise QuorateError(f"the node {wrong}: see its log")
    return 0


def _ask(connection: HTTPConnection, path: str) -> int:
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


def _context(parsed: argparse.Namespace) -> ssl.SSLContext:
    """Return how to reach a port with TLS. Nothing secret is sent there."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # certificates seldom name 127.0.0.1
    if parsed.tls_authority:
        context.load_verify_locations(parsed.tls_authority)
    else:
        context.verify_mode = ssl.CERT_NONE
    if parsed.tls_certificate:
        load_key(context, parsed.tls_certificate, parsed.tls_key)
    return context
