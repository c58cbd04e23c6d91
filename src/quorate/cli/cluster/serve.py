"""Run one node until SIGINT or SIGTERM.

Settings come from options or from a TOML file (--config FILE); options take precedence. Without
mutual TLS, a node accepts only local clients, unless you pass --insecure.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from quorate.cli.cluster.node_signals import CONNECT, CUT
from quorate.cli.cluster.systemd import Notifier
from quorate.cli.options import add_tls, configure_logs, new_parser
from quorate.cli.ownership import refuse_root
from quorate.errors import ConfigurationError, QuorateError
from quorate.gateways.host import GatewayHost
from quorate.gateways.table import GATEWAYS, addresses_of
from quorate.loading import LazyModule
from quorate.node.config import NodeConfig, load_config
from quorate.node.monitoring.http import LazyPages
from quorate.node.node import Node
from quorate.node.start_errors import address_error
from quorate.platforms import loops, processes
from quorate.runtime.interpreter.collector import Collector
from quorate.runtime.interpreter.free_memory import start_returning_memory
from quorate.runtime.monitoring.audit_file import write_audit_log_to
from quorate.runtime.real.network import open_listener
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig
from quorate.sql.server.statements.memory import HEAP

if TYPE_CHECKING:  # for the import rules
    import quorate.gateways.console.application
    import quorate.gateways.libsql.application  # noqa: F401  for the import rules

LIBSQL: Final = LazyModule("quorate.gateways.libsql.application")
CONSOLE: Final = LazyModule("quorate.gateways.console.application")
STOPS: Final = (signal.SIGINT, signal.SIGTERM)
STOP_SECONDS: Final = 8.0
"""How long a clean stop may take. Docker kills everything after ten seconds."""
STATUS_SECONDS: Final = 1.0
OPEN_FILES: Final = 65_536
SORT_WORKER: Final = (sys.executable, "-m", "quorate.cli.cluster.sort_worker")
LARGEST_BLOCK_BYTES: Final = 16 * 1024 * 1024
ADDRESS: Final = "HOST:PORT"
TEXTS: Final = {
    "config": ("FILE", "a TOML file with settings"),
    "name": (None, "the node's name, unique in its cluster"),
    "data-dir": ("DIR", "the node's data directory"),
    "listen": (ADDRESS, "address for clients and other nodes"),
    "advertise": (ADDRESS, "the address that others connect to, if it differs from --listen"),
    "http": (ADDRESS, "address for metrics, health checks and the console"),
    "console": (
        "WHO",
        "access to the console: off, login (default; data is shown after a login), or open",
    ),
    "http-tls": (
        "MODE",
        "TLS for --http: off (default), server (no client certificate), or mutual",
    ),
    "http-url": (
        "URL",
        "the URL at which libSQL clients reach this node, if it differs from --http",
    ),
    "kafka-advertise": (
        ADDRESS,
        "the address at which Kafka clients reach this node, if it differs from --kafka",
    ),
    "peers": (None, "the members of a new cluster, or their new addresses: NAME=HOST:PORT,..."),
    "join": (None, "join the cluster of these nodes: HOST:PORT,..."),
    "token": (None, "a name that tells apart clusters with the same members"),
    "jwt-key": (
        "FILE",
        "also accept login tokens (JWT) that these public keys verify (PEM or JWKS)",
    ),
    "jwt-audience": ("NAME", "accept only tokens that are meant for this audience (aud)"),
    "jwt-issuer": ("URL", "accept only tokens of this issuer (iss)"),
    "jwt-user-claim": ("CLAIM", "the claim that names the user (default: username)"),
    "audit-log": ("FILE", "write the audit log to this file, instead of the node's log"),
}
"""The options that are text, with their placeholders and help."""
NUMBERS: Final = {
    "gateway-workers": "the number of extra processes that serve etcd clients",
    "etcd-progress-seconds": "report progress on idle etcd watches every N seconds (default: 60)",
    "copies": "the replication factor of a new cluster (default: 3, or 5 with five or more nodes)",
    "snapshot-entries": "take a snapshot every N log entries",
    "election-timeout-ms": "elect a new leader after N ms without a heartbeat (default: 700)",
    "recovery-mbit": "restore copies on other nodes at N Mbit/s at most (default: 1000)",
    "quota-bytes": "reject new data once the store reaches N bytes (2 GiB if no member sets it)",
    "kafka-partitions": "partitions for topics that Kafka clients auto-create (default: 1)",
    "zookeeper-tick-ms": "the ZooKeeper tick; session timeouts are 2 to 20 ticks (default: 2000)",
    "s3-day-seconds": "for tests: the length of a day in S3 lifecycle rules, in seconds",
}
LISTS: Final = {
    "sort-root": (
        "DIR",
        "take part in distributed sorts, with working files in DIR; can be repeated",
    ),
    "files-disk": ("DIR", "store file contents in DIR; can be repeated"),
    "s3-domain": (
        "NAME",
        "a host name for --s3 that enables BUCKET.NAME addressing; can be repeated",
    ),
    "map-function": (
        "MODULE:FUNCTION",
        "let clients run this function on map entries; can be repeated",
    ),
    "sql-function": (
        "MODULE:FUNCTION",
        "let SQL statements call this function; can be repeated",
    ),
}
"""The options that may be given several times."""
SWITCH_SECONDS: Final = 0.0005
"""How long a thread that computes, such as that of a scrub, may keep the event loop waiting after
each of its system calls. With Python's 5 ms, a write would take several times as long meanwhile."""


def run(arguments: list[str]) -> int:
    """Run one node; return 0 after a clean stop. Raises QuorateError if an error stopped it."""
    if sys.flags.optimize:
        raise ConfigurationError(
            "a node can't run under python -O, because it relies on assertions"
        )
    parsed = build_parser().parse_args(arguments)
    config = config_of(parsed)
    refuse_root(config.data_dir)
    configure_logs()
    write_audit_log_to(config.audit_log)
    # As other servers do: shells allow 1,024 or 256, and each client takes one.
    processes.raise_open_files_limit(OPEN_FILES)
    sys.setswitchinterval(SWITCH_SECONDS)
    HEAP.enforce()
    if parsed.parent:
        processes.end_with_parent(parsed.parent, signal.SIGTERM)
    # Until the node runs, a signal ends the process at once, also while a large store is read.
    # The kernel lets the first process of a container live, unless it has a handler.
    for number in STOPS:
        signal.signal(number, _end_at_once if os.getpid() == 1 else signal.SIG_DFL)
    with (
        closing(Notifier()) as systemd,
        asyncio.Runner(loop_factory=loops.new_event_loop) as runner,
    ):
        try:
            return runner.run(_serve(config, parsed.dev, systemd))
        except QuorateError as error:
            systemd.status(str(error))
            raise


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "serve",
        __doc__ or "",
        example="quorate serve --name a --data-dir /var/lib/quorate --listen 127.0.0.1:7400 \\\n"
        "    --peers a=127.0.0.1:7400",
    )
    add_settings(parser)
    parser.add_argument("--parent", type=int, default=0, help=argparse.SUPPRESS)
    parser.add_argument("--dev", default="", help=argparse.SUPPRESS)
    return parser


def add_settings(parser: argparse.ArgumentParser) -> None:
    """Add the options that set up a node. `config_of` reads them."""
    for name, (metavar, about) in TEXTS.items():
        parser.add_argument(f"--{name}", default="", metavar=metavar, help=about)
    for gateway in GATEWAYS:
        about = f"address for {gateway.title} clients"
        parser.add_argument(
            gateway.option, dest=gateway.name, default="", metavar=ADDRESS, help=about
        )
        if gateway.has_server_tls:
            about = f"TLS for {gateway.option}: mutual (default), or server (no client certificate)"
            parser.add_argument(f"--{gateway.name}-tls", default="", metavar="MODE", help=about)
    for name, about in NUMBERS.items():
        parser.add_argument(f"--{name}", type=int, default=0, metavar="N", help=about)
    for name, (metavar, about) in LISTS.items():
        parser.add_argument(f"--{name}", action="append", default=[], metavar=metavar, help=about)
    parser.add_argument(
        "--insecure", action="store_true", help="accept connections from other machines without TLS"
    )
    parser.add_argument(
        "--keep-formats",
        action="store_true",
        help="don't upgrade the on-disk format, so that an earlier release can still read the data",
    )
    parser.add_argument(
        "--zookeeper-open",
        action="store_true",
        help="accept ZooKeeper clients even when accounts are enabled; only ACLs then protect "
        "znodes",
    )
    add_tls(parser, is_client=False)
    for name, metavar, about in (
        ("revocations", "FILE", "refuse the certificates on these revocation lists (CRL)"),
        ("node-mark", "OU", "accept only certificates with this organizational unit as nodes"),
    ):
        parser.add_argument(f"--tls-{name}", default="", metavar=metavar, help=about)


def config_of(parsed: argparse.Namespace) -> NodeConfig:
    """Return the configuration that the options ask for. Raises ConfigurationError."""
    names = [*TEXTS, *NUMBERS, "insecure", "keep-formats", "zookeeper-open"]
    names = [name.replace("-", "_") for name in names if name != "config"]
    settings: dict[str, Any] = {name: getattr(parsed, name) for name in names}
    of_gateways = [each.name for each in GATEWAYS]
    of_gateways += [f"{each.name}_tls" for each in GATEWAYS if each.has_server_tls]
    settings |= {name: getattr(parsed, name) for name in of_gateways}
    settings["peers"] = tuple(filter(None, parsed.peers.split(",")))
    settings["join"] = tuple(filter(None, parsed.join.split(",")))
    settings["map_functions"] = tuple(parsed.map_function)
    settings["sql_functions"] = tuple(parsed.sql_function)
    settings["file_disks"] = tuple(parsed.files_disk)
    settings["sort_roots"] = tuple(parsed.sort_root)
    settings["s3_domains"] = tuple(parsed.s3_domain)
    tls = {name: getattr(parsed, f"tls_{name}") for name in TlsConfig.__struct_fields__}
    settings["tls"] = {name: value for name, value in tls.items() if value}
    return load_config(parsed.config, settings, of_gateways)


async def _serve(config: NodeConfig, dev: str, systemd: Notifier) -> int:
    node = Node(config)
    node.http.pages.update(_pages_of(node, dev))
    served = config.gateway_addresses
    gateways = [GatewayHost(each, node) for each in GATEWAYS if each.name in served]
    sorts = None
    if config.sort_roots:
        from quorate.sorting.cluster.host import SortHost

        sorts = SortHost(config, SORT_WORKER)
    node.before_reading = partial(_before_reading, config, systemd)
    systemd.status(f"joining {', '.join(config.join)}" if config.join else "starting")
    try:
        await node.start()
        # The last one first: the node's status names etcd's address once all gateways listen.
        for host in reversed(gateways):
            with _naming(config, host.address, host.gateway.option):
                await host.start()
        if sorts is not None:
            sorts.start()
    except OSError as error:
        raise QuorateError(f"{config.name} can't start: {error.strerror or error}") from error
    Collector().start()
    # glibc keeps twice as much free memory as the largest block that was freed. Else it would
    # return each piece of a file to the kernel, and new pages cost more than copying the piece.
    bytes(LARGEST_BLOCK_BYTES)
    start_returning_memory()
    node.watchdog.start()
    stop = asyncio.Event()
    for number in STOPS:
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    if dev:
        _cut_off_by_signals(node)
    node.failed.add_done_callback(lambda _: stop.set())
    systemd.ready(_status_of(node))
    _report_status(node, systemd, stop)
    await stop.wait()
    systemd.stopping()
    _end_by_force_after(STOP_SECONDS, int(node.failed.done()))
    if node.failed.done():
        raise QuorateError(f"{config.name} stopped: {node.failed.result()}")
    if sorts is not None:
        await sorts.close()
    for host in reversed(gateways):
        await host.close()
    await node.stop()
    return 0


def _status_of(node: Node) -> str:
    status = node.status(0)
    role = (
        status.role
        if status.leader
        else "waiting for a leader: a majority of nodes must be running"
    )
    return f"{role}; {status.fault}" if status.fault else role


def _report_status(node: Node, systemd: Notifier, stop: asyncio.Event) -> None:
    if systemd.enabled and not stop.is_set():
        systemd.status(_status_of(node))
        asyncio.get_running_loop().call_later(STATUS_SECONDS, _report_status, node, systemd, stop)


def _cut_off_by_signals(node: Node) -> None:
    for number, cut in ((CUT, True), (CONNECT, False)):
        asyncio.get_running_loop().add_signal_handler(number, partial(node.cut_off, cut=cut))


def _pages_of(node: Node, dev: str) -> dict[str, LazyPages]:
    """Return what serves data over HTTP. `dev` is the directory of this node's `quorate dev`."""
    if node.config.console == "off":
        return {}

    def control(action: str, name: str) -> str:
        from quorate.cli.cluster.dev import control

        return str(control(Path(dev), action, name))

    def make(console: Any) -> Any:
        is_open = node.config.console == "open"
        return console(node, is_open=is_open, control=control if dev else None)

    return {
        "/db/": LazyPages(LIBSQL, "LibsqlGateway", lambda gateway: gateway(node)),
        "/": LazyPages(CONSOLE, "Console", make),
    }


async def _before_reading(config: NodeConfig, systemd: Notifier) -> None:
    """Find taken ports before the node reads its data and speaks to the others."""
    for address, setting in addresses_of(config):
        with _naming(config, address, setting):
            (await open_listener(*split_address(address, listens=True))).close()
    systemd.reading()


@contextmanager
def _naming(config: NodeConfig, address: str, setting: str) -> Iterator[None]:
    """Turn an error of a server's address into one that names it, and the way out."""
    try:
        yield
    except OSError as error:
        reason = address_error(address, setting, error).strerror
        raise QuorateError(f"{config.name} can't start: {reason}") from error


def _end_at_once(number: int, _: object) -> None:
    os._exit(128 + number)


def _end_by_force_after(seconds: float, code: int) -> None:
    """End the process if it has not ended by then, for example because its disk hangs.

    Nothing is lost: what was acknowledged is on disk.
    """

    def end() -> None:
        logging.getLogger("quorate").warning(
            "the node did not stop within %g s and exits anyway; it will replay its log at the "
            "next start",
            seconds,
        )
        os._exit(code)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
