"""Run a cluster on this machine, for development.

Starts the nodes, prints the cluster's URL, and shows a live table of the nodes. Ctrl-C stops the
cluster and keeps its data for the next start. To see a failover, kill a node or run
`quorate dev stop NAME` in another terminal; `quorate dev start NAME` starts it again.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import signal
import socket
import sys
import webbrowser
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, Literal

import msgspec
from rich.live import Live
from rich.markup import escape
from rich.table import Table

from quorate.cli.cluster.node_signals import CONNECT, CUT
from quorate.cli.options import add_command, new_parser
from quorate.errors import ConfigurationError, InvalidRequest, QuorateError, Unavailable
from quorate.gateways.table import GATEWAYS
from quorate.kv.requests import Status
from quorate.local_cluster import LOG, START_SECONDS, LocalCluster, LocalNode
from quorate.node.start_errors import directory_error
from quorate.platforms import loops, unix_sockets
from quorate.runtime.disk.private_files import make_private_directory
from quorate.runtime.real.files import RealFiles

# `quorate dev start`, `stop` and `kill` talk to the running `quorate dev` through a Unix socket in
# its directory, with one line of JSON in each direction. Only the owner can open it. A lock file
# tells whether a cluster really runs there: a socket may be left over from one that was killed.

SOCKET: Final = "dev.sock"
LOCK: Final = "dev.lock"
LINE_BYTES: Final = 4096
READ_SECONDS: Final = 5.0
ANSWER_SECONDS: Final = 60.0
DEV_START_SECONDS: Final = 30.0


class Ask(msgspec.Struct, frozen=True):
    """A request to the running dev cluster."""

    action: Literal["start", "stop", "kill", "pause", "resume", "cut", "connect"]
    name: str


SIGNALS: Final = {
    "pause": (signal.SIGSTOP, "is paused: it keeps its connections, but answers nothing"),
    "resume": (signal.SIGCONT, "goes on"),
    "cut": (CUT, "is cut off from the other nodes"),
    "connect": (CONNECT, "reaches the other nodes again"),
}
"""The actions that are done by a signal, and what is said then."""


class Reply(msgspec.Struct, frozen=True):
    """The answer; `error` is empty if it was done."""

    message: str = ""
    error: str = ""


_encode = msgspec.json.Encoder().encode
_decode_ask = msgspec.json.Decoder(Ask).decode
_decode_reply = msgspec.json.Decoder(Reply).decode


def take_directory(directory: Path) -> Callable[[], None]:
    """Lock a directory for one dev cluster; return the function that unlocks it.

    Raises ConfigurationError if another dev cluster runs there.
    """
    try:
        return RealFiles().lock(str(directory / LOCK))
    except BlockingIOError as error:
        raise ConfigurationError(
            f"a dev cluster is already running in {directory}: use it, or choose another --data-dir"
        ) from error


def ask(directory: Path, question: Ask) -> str:
    """Send a request to the dev cluster that runs in a directory; return its message.

    Raises ConfigurationError if none runs there, InvalidRequest if it refuses, Unavailable if it
    does not answer.
    """
    try:
        with unix_sockets.connect(directory / SOCKET, ANSWER_SECONDS) as connection:
            connection.sendall(_encode(question) + b"\n")
            line = connection.makefile("rb").readline(LINE_BYTES)
    except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError) as error:
        raise ConfigurationError(
            f"no dev cluster is running in {directory}: start one with quorate dev, or pass its "
            "directory as --data-dir"
        ) from error
    except OSError as error:
        raise Unavailable(f"the dev cluster in {directory} did not answer: {error}") from error
    if not line.endswith(b"\n"):
        raise Unavailable(f"the dev cluster in {directory} exited before it answered")
    reply = _decode_reply(line)
    if reply.error:
        raise InvalidRequest(reply.error)
    return reply.message


def control(directory: Path, action: str, name: str) -> str:
    """Do something to a node of the dev cluster in a directory, and return what was done.

    Raises what `ask` raises.
    """
    try:
        question = msgspec.convert({"action": action, "name": name}, Ask)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"unknown node action {action!r}") from error
    return ask(directory, question)


class Control:
    """Answers requests in the running dev cluster, one at a time."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        self._cluster = cluster
        self._directory = directory
        self._turn = asyncio.Lock()
        self._server: asyncio.Server | None = None

    async def open(self) -> None:
        """Listen. The caller has taken the directory."""
        listening = unix_sockets.listen(self._directory / SOCKET, socket.SOMAXCONN)
        try:
            self._server = await asyncio.start_unix_server(
                self._serve, sock=listening, limit=LINE_BYTES, **unix_sockets.KEEP_SOCKET
            )
        except BaseException:
            listening.close()
            raise

    async def close(self) -> None:
        """Stop listening, after the current request was answered."""
        if self._server is None:
            return
        self._server.close()
        async with self._turn:
            (self._directory / SOCKET).unlink(missing_ok=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            try:
                async with asyncio.timeout(READ_SECONDS):
                    line = await reader.readline()
                writer.write(_encode(await self._answer(line)) + b"\n")
                await writer.drain()
            except TimeoutError, ValueError:
                pass  # the request was too slow or too long: close without an answer
            finally:
                writer.close()
                await writer.wait_closed()

    async def _answer(self, line: bytes) -> Reply:
        try:
            question = _decode_ask(line)
        except msgspec.MsgspecError as error:
            return Reply(error=f"invalid request to the dev cluster: {error}")
        async with self._turn:
            try:
                node = self._find(question.name)
                if question.action in SIGNALS:
                    return Reply(message=self._signal(node, question.action))
                acts = {"start": self._start, "stop": self._stop, "kill": self._kill}
                return Reply(message=await acts[question.action](node))
            except QuorateError as error:
                return Reply(error=str(error))

    def _find(self, name: str) -> LocalNode:
        for node in self._cluster.nodes:
            if name in (node.name, node.address):
                return node
        known = ", ".join(node.name for node in self._cluster.nodes)
        raise InvalidRequest(f"unknown node {name!r}: the nodes are {known}")

    def _signal(self, node: LocalNode, action: str) -> str:
        number, done = SIGNALS[action]
        if not node.running or node.process is None:
            raise InvalidRequest(f"{node.name} is not running")
        node.process.send_signal(number)
        return f"{node.name} {done}"

    async def _start(self, node: LocalNode) -> str:
        if node.running:
            raise InvalidRequest(f"{node.name} is already running as process {node.pid}")
        # In the main thread: Linux ends the node when the thread that started it ends.
        node.start()
        if not await node.wait_until_up(DEV_START_SECONDS):
            reason = node.complaint() or f"see {node.directory / LOG}"
            raise Unavailable(f"{node.name} was started, but exited immediately: {reason}")
        return f"{node.name} runs as process {node.pid}"

    async def _stop(self, node: LocalNode) -> str:
        if not node.running:
            raise InvalidRequest(f"{node.name} is not running")
        await asyncio.to_thread(node.stop)
        return f"{node.name} was stopped"

    async def _kill(self, node: LocalNode) -> str:
        if not node.running:
            raise InvalidRequest(f"{node.name} is not running")
        await asyncio.to_thread(node.kill)
        return f"{node.name} was killed"


DIRECTORY: Final = ".quorate"
NODES: Final = 3
PORT: Final = 7400


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "dev", __doc__ or "", example="quorate dev --nodes 5\nquorate dev stop node2"
    )
    parser.add_argument(
        "--nodes",
        type=int,
        metavar="N",
        help=f"the number of nodes, from 1 to 7 (default: {NODES})",
    )
    parser.add_argument(
        "--data-dir",
        default=DIRECTORY,
        metavar="DIR",
        help="the data directory; only one cluster can use it at a time (default: %(default)s)",
    )
    parser.add_argument(
        "--port",
        type=int,
        metavar="BASE",
        help=f"the first node's port; 0 picks free ports (default: {PORT})",
    )
    parser.add_argument("--open", action="store_true", help="open the console in a browser")
    parser.add_argument(
        "--json", action="store_true", help="print one line of JSON instead of the table"
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND")
    for name, short in (
        ("start", "restart a stopped node"),
        ("stop", "stop a node cleanly"),
        ("kill", "kill a node, to simulate a crash"),
        ("pause", "pause a node, to simulate an overloaded machine"),
        ("resume", "resume a paused node"),
        (
            "cut",
            "cut a node off from the other nodes; clients can still reach it",
        ),
        ("connect", "reconnect a node to the other nodes"),
    ):
        command = add_command(commands, name, short, example=f"quorate dev {name} node2")
        command.add_argument("name", help="node1, node2, ..., or the address of a node")
        # Suppressed, so that it does not hide the same option before the command.
        command.add_argument(
            "--data-dir",
            default=argparse.SUPPRESS,
            metavar="DIR",
            help=f"the data directory of the running cluster (default: {DIRECTORY})",
        )
    return parser


def run(arguments: list[str]) -> int:
    """Run a cluster until interrupted, or do something to a node of the running one."""
    parsed = build_parser().parse_args(arguments)
    directory = Path(parsed.data_dir)
    if parsed.command:
        if parsed.json or parsed.open or (parsed.nodes, parsed.port) != (None, None):
            raise InvalidRequest("--nodes, --port, --open and --json are only for starting")
        print(ask(directory, Ask(parsed.command, parsed.name)))
        return 0
    try:
        make_private_directory(directory)
        unlock = take_directory(directory)
    except OSError as error:
        raise ConfigurationError(directory_error(str(directory), error).strerror) from error
    try:
        port = PORT if parsed.port is None else parsed.port
        nodes = NODES if parsed.nodes is None else parsed.nodes
        gateways = {each.name: each.dev_port if port else 0 for each in GATEWAYS}
        cluster = LocalCluster(directory, nodes, port, gateways=gateways)
        cluster.check_ports()
        for node in cluster.nodes:
            node.options = ("--console", "open", "--dev", str(directory.resolve()))
        for note in notes(cluster, directory, parsed.nodes, parsed.port):
            print(f"quorate: {note}", file=sys.stderr)
        return loops.run(_run(cluster, directory, parsed))
    finally:
        unlock()


def notes(
    cluster: LocalCluster, directory: Path, nodes: int | None, port: int | None
) -> Iterator[str]:
    """Yield which options are ignored, and which ports of gateways are taken."""
    for option, given, real in (
        ("--nodes", nodes, len(cluster.nodes)),
        ("--port", port, int(cluster.nodes[0].address.rpartition(":")[2])),
    ):
        if given and given != real:
            yield (
                f"{option} {given} is ignored, since {directory} has a cluster with {option} "
                f"{real}: choose another --data-dir for a new cluster"
            )
    if cluster.taken_by_others:
        titles = " or ".join(each.title for each in GATEWAYS if not each.has_any_dev_port)
        yield (
            f"another program is using {', '.join(cluster.taken_by_others)}, so {titles} clients "
            "are not served there: stop that program, or use --port 0 with a new --data-dir"
        )


async def _run(cluster: LocalCluster, directory: Path, arguments: argparse.Namespace) -> int:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop.set)
    cluster.start()
    control = Control(cluster, directory)
    try:
        await control.open()
        if not await _serves(cluster, stop):
            return 0
        console = f"http://{cluster.nodes[0].http}/"
        if arguments.open:
            webbrowser.open(console)
        if arguments.json:
            print(json.dumps(_document(cluster)), flush=True)
            await stop.wait()
        else:
            print(f"\nThe cluster serves at  {cluster.url}", flush=True)
            print(f"and browsers at        {console}", flush=True)
            print(*_gateway_lines(cluster), "", sep="\n", flush=True)
            await (_live if sys.stdout.isatty() else _plain)(cluster, stop)
    finally:
        # Together, since a request that is being answered may wait for a node.
        await asyncio.gather(control.close(), asyncio.to_thread(cluster.stop))
    return 0


def _gateway_lines(cluster: LocalCluster) -> Iterator[str]:
    for gateway in GATEWAYS:
        addresses = filter(None, (node.gateways[gateway.name] for node in cluster.nodes))
        # A list without spaces can be given to a client as it is; URLs can't.
        listed = (", " if gateway.scheme else ",").join(gateway.scheme + each for each in addresses)
        if listed:
            label = f"and {gateway.title}'s clients at"
            yield f"{label:<21}  {listed}"


async def _serves(cluster: LocalCluster, stop: asyncio.Event) -> bool:
    """Wait until all nodes answer; return False if the cluster has to stop before.

    Raises Unavailable if too many nodes have ended.
    """

    async def start() -> None:
        await cluster.ready(0)
        # Their addresses are printed next, so followers must answer, too.
        await asyncio.gather(*(node.wait_until_up(START_SECONDS) for node in cluster.nodes))

    starting, stopping = asyncio.ensure_future(start()), asyncio.ensure_future(stop.wait())
    stopping.add_done_callback(lambda _: starting.cancel())
    try:
        await starting
    except asyncio.CancelledError:
        if not stop.is_set():
            raise
        return False
    finally:
        stopping.cancel()
    return True


def _document(cluster: LocalCluster) -> dict[str, object]:
    nodes = [
        {
            "name": node.name,
            "pid": node.pid,
            "address": node.address,
            "http": node.http,
            **node.gateways,
        }
        for node in cluster.nodes
    ]
    return {"url": cluster.url, "nodes": nodes}


async def _live(cluster: LocalCluster, stop: asyncio.Event) -> None:
    with Live(auto_refresh=False) as live:
        while not stop.is_set():
            live.update(_table(cluster, await cluster.statuses()), refresh=True)
            await _pause(stop, 0.5)


async def _plain(cluster: LocalCluster, stop: asyncio.Event) -> None:
    shown: dict[str, str] = {}
    while not stop.is_set():
        for node, status in zip(cluster.nodes, await cluster.statuses(), strict=True):
            state = status.role if status else _absence(node, "starting")
            if shown.get(node.name) != state:
                shown[node.name] = state
                print(f"{node.name} pid {node.pid} at {node.address}: {state}", flush=True)
        await _pause(stop, 0.5)


async def _pause(stop: asyncio.Event, seconds: float) -> None:
    try:
        async with asyncio.timeout(seconds):
            await stop.wait()
    except TimeoutError:
        return


def _absence(node: LocalNode, silent: str) -> str:
    """Return why a node does not answer; `silent` is the word for a node that runs."""
    if node.running:
        return silent
    if node.process is not None and node.process.returncode in (0, -signal.SIGTERM):
        return "stopped"
    return f"dead: {reason}" if (reason := node.complaint()) else "dead"


def _table(cluster: LocalCluster, statuses: list[Status | None]) -> Table:
    table = Table(caption="Ctrl-C stops the cluster")
    for column in ("node", "pid", "address", "role", "term", "commit", "lag", "health"):
        table.add_column(column)
    newest = max((status.commit_index for status in statuses if status), default=0)
    for node, status in zip(cluster.nodes, statuses, strict=True):
        if status is None:
            absence = escape(_absence(node, "no answer"))
            health = f"[{'yellow' if node.running else 'red'}]{absence}[/]"
            table.add_row(node.name, str(node.pid), node.address, "-", "-", "-", "-", health)
            continue
        role = f"[bold green]{status.role}[/]" if status.role == "leader" else status.role
        table.add_row(
            node.name,
            str(node.pid),
            node.address,
            role,
            str(status.term),
            str(status.commit_index),
            str(newest - status.applied_index),
            "[green]healthy[/]" if status.healthy else "[red]unhealthy[/]",
        )
    return table
