"""Runs a cluster on this machine, each node as a child process, for `dev`, `demo` and tests."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib.util
import itertools
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from quorate.engines.cluster.probe import probe
from quorate.errors import ConfigurationError, QuorateError, Unavailable
from quorate.gateways.table import GATEWAYS, Gateway
from quorate.kv.requests import Status
from quorate.node.disk.identity import load_identity
from quorate.platforms.sockets import SHOW_LISTENERS, is_port_free, outgoing_ports
from quorate.runtime.disk.private_files import make_private_directory, open_private
from quorate.runtime.real.files import RealFiles

HTTP_OFFSET: Final = 100
SORTS: Final = all(map(importlib.util.find_spec, ("pyarrow", "numpy")))
"""Whether the extra that sorts is installed."""
LOG: Final = "log.jsonl"
COMPLAINT: Final = "quorate: "
"""Begins the line with which a command reports why it ends."""
LATE_SECONDS: Final = 30.0
START_SECONDS: Final = 60.0
FIRST_PORT: Final = 10_000
LAST_PORT: Final = 32_000
"""Where to scan for free ports, if the system does not say where outgoing ones begin."""

LAST_PORT_OF_ALL: Final = 65_535


class Ports(NamedTuple):
    """The ports of one node; 0: it does not serve that gateway."""

    node: int
    http: int
    etcd: int = 0
    s3: int = 0
    others: tuple[int, ...] = ()
    """Of the gateways that follow in the table."""

    @classmethod
    def of(cls, node: int, http: int, *gateways: int) -> Ports:
        """Return the ports of a node, with those of gateways in the order of the table."""
        etcd, s3 = (*gateways, 0, 0)[:2]
        return cls(node, http, etcd, s3, gateways[2:])

    @property
    def gateways(self) -> dict[Gateway, int]:
        """The port of each gateway."""
        ports = itertools.chain((self.etcd, self.s3), self.others, itertools.repeat(0))
        return dict(zip(GATEWAYS, ports, strict=False))


class LocalNode:
    """One node, in its own process."""

    def __init__(self, name: str, directory: Path, ports: Ports, peers: str) -> None:
        self.name = name
        self.directory = directory
        self.address = f"127.0.0.1:{ports.node}"
        self.http = f"127.0.0.1:{ports.http}"
        self.gateways = {
            each.name: f"127.0.0.1:{port}" if port else "" for each, port in ports.gateways.items()
        }
        """The address of each gateway by its name; empty if the node does not serve it."""
        self.etcd, self.s3 = self.gateways["etcd"], self.gateways["s3"]
        self._peers = peers
        self.options: tuple[str, ...] = ()
        """Further options of `quorate serve`."""
        self.launcher: tuple[str, ...] = ()
        """A command that executes the node's command in its own process, such as `setpriv`."""
        self.process: subprocess.Popen[bytes] | None = None
        self.has_joined = False
        """Whether `status` has seen that the present process has applied an entry of the log."""
        self._log_start = 0
        self._complaint: str | None = None
        """What `complaint` has read, since others ask it again and again."""

    @property
    def pid(self) -> int:
        """The process id, 0 when there is no process."""
        return self.process.pid if self.process else 0

    @property
    def running(self) -> bool:
        """Whether the process lives."""
        return self.process is not None and self.process.poll() is None

    def start(self, *extra: str) -> None:
        """Start the process; it ends when this one does."""
        make_private_directory(self.directory)
        command = [sys.executable, "-m", "quorate", "serve", "--name", self.name]
        command += ["--data-dir", str(self.directory), "--listen", self.address]
        command += ["--http", self.http, "--parent", str(os.getpid())]
        command += ["--sort-root", str(self.directory / "sorts")] if SORTS else []
        command += ["--peers", self._peers] if self._peers else []
        for gateway in GATEWAYS:
            address = self.gateways[gateway.name]
            command += [gateway.option, address] if address else []
        with open_private(self.directory / LOG, "ab") as log:
            self._log_start = log.tell()
            self._complaint, self.has_joined = None, False
            self.process = subprocess.Popen(  # noqa: S603  our own interpreter and module
                [*self.launcher, *command, *self.options, *extra],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # So that Ctrl-C in a terminal does not reach it. A new session would do this too,
                # but Linux may give each session its share of the CPUs, and then nodes wait longer.
                process_group=0,
            )

    def kill(self) -> None:
        """End the process with SIGKILL."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def stop(self) -> None:
        """End the process cleanly."""
        if self.process is not None:
            self.process.send_signal(signal.SIGTERM)
            self.process.send_signal(signal.SIGCONT)  # it may be paused
            try:
                self.process.wait(10)
            except subprocess.TimeoutExpired:
                self.kill()

    def complaint(self) -> str:
        """Return why the node ended, if its log has a message to the user about that."""
        if self._complaint is None and not self.running:
            with (self.directory / LOG).open(errors="replace") as log:
                log.seek(self._log_start)
                errors = [line for line in log if line.startswith(COMPLAINT)]
            self._complaint = errors[-1].removeprefix(COMPLAINT).strip() if errors else ""
        return self._complaint or ""

    async def wait_until_up(self, seconds: float) -> bool:
        """Wait until the node answers, but not longer than `seconds`; return whether it runs."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.running and await self.status() is None:  # noqa: ASYNC110  polls another process
                    await asyncio.sleep(0.05)
        return self.running

    async def wait_until_joined(self, seconds: float) -> None:
        """Wait until the node is a working member or has ended, but not longer than `seconds`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.running and not self.has_joined:
                    await asyncio.sleep(0.05)
                    await self.status()

    async def status(self) -> Status | None:
        """Return the node's status, or None if it does not answer.

        Also None while a node that should serve etcd's clients does not do so yet.
        """
        if not self.running:
            return None
        try:
            identity = load_identity(RealFiles(), str(self.directory))
            if identity is None:
                return None
            # With its id, since a node of another cluster may have got the port meanwhile.
            status = await probe(self.address, identity.cluster_id)
        except QuorateError, OSError:
            return None
        if self.etcd and not status.etcd:
            return None
        self.has_joined |= status.applied_index > 0
        return status


class LocalCluster:
    """Nodes on 127.0.0.1, with ports from `base_port` on (0: any free ports).

    They serve the `gateways` that are named, from the given ports on (0: any free ports), as far as
    these are free. `etcd_port` and `s3_port` name these two.
    """

    def __init__(
        self,
        directory: Path,
        nodes: int,
        base_port: int,
        etcd_port: int | None = None,
        s3_port: int | None = None,
        *,
        gateways: Mapping[str, int] | None = None,
    ) -> None:
        if not 1 <= nodes <= 7:
            raise ConfigurationError(f"a cluster has 1 to 7 nodes, not {nodes}")
        make_private_directory(directory)
        self._directory = directory
        record = directory / "ports"
        self._ports = _recorded(record)
        self._is_new = not self._ports
        first = {"etcd": etcd_port, "s3": s3_port, **(gateways or {})}
        if self._is_new:
            self._ports = _choose_ports(nodes, base_port, first)
            # Otherwise a port that is taken would stay with the directory.
            if self._taken() is None:
                _write_record(record, self._ports)
        else:
            # Earlier versions forgot ports that were taken at the first start, or lacked a gateway.
            for place, each in enumerate(self._ports):
                kept = (port or _port_of(row, first, place) for row, port in each.gateways.items())
                self._ports[place] = Ports.of(each.node, each.http, *kept)
        self._ports = [_with_spare_ports(each) for each in self._ports]
        taken = [
            port
            for each in self._ports
            for port in each.gateways.values()
            if not is_port_free(port)
        ]
        self.taken_by_others = [f"127.0.0.1:{port}" for port in taken]
        """The addresses of gateways that the nodes have to do without."""
        ports = []
        for each in self._ports:
            usable = (0 if port in taken else port for port in each.gateways.values())
            ports.append(Ports.of(each.node, each.http, *usable))
        names = [f"node{number}" for number in range(1, len(ports) + 1)]
        peers = ",".join(
            f"{name}=127.0.0.1:{each.node}" for name, each in zip(names, ports, strict=True)
        )
        self.nodes = [
            LocalNode(name, directory / name, each, peers)
            for name, each in zip(names, ports, strict=True)
        ]

    @property
    def url(self) -> str:
        """The URL for clients."""
        return "quorate://" + ",".join(node.address for node in self.nodes)

    def check_ports(self) -> None:
        """Raise ConfigurationError if another program has a port that a node needs."""
        taken = self._taken()
        if taken is None:
            return
        others = "choose other ports with --port"
        if not self._is_new:
            others += f" and a new --data-dir: the cluster in {self._directory} keeps its ports"
        raise ConfigurationError(
            f"127.0.0.1:{taken} is in use by another program, perhaps another dev cluster: stop "
            f"it ({SHOW_LISTENERS} shows it), or {others}"
        )

    def _taken(self) -> int | None:
        needed = (port for each in self._ports for port in (each.node, each.http))
        return next((port for port in needed if not is_port_free(port)), None)

    def start(self) -> None:
        """Start every node."""
        for node in self.nodes:
            node.start()

    def stop(self) -> None:
        """Stop every node cleanly, all at once."""
        for node in self.nodes:
            if node.running and node.process is not None:
                node.process.send_signal(signal.SIGTERM)
                node.process.send_signal(signal.SIGCONT)  # it may be paused
        for node in self.nodes:
            with contextlib.suppress(ProcessLookupError):
                node.stop()

    async def statuses(self) -> list[Status | None]:
        """Ask every node how it is."""
        return list(await asyncio.gather(*(node.status() for node in self.nodes)))

    async def ready(self, late_seconds: float = LATE_SECONDS) -> LocalNode:
        """Wait until a leader serves, and return it; raises Unavailable after a minute.

        Nodes that have not joined yet then get `late_seconds` more. One that starts empty after the
        first election can't vote until it has heard from every other node. Until then, the cluster
        may not survive the loss of one.
        """
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            for node, status in zip(self.nodes, await self.statuses(), strict=True):
                if status is not None and status.role == "leader" and status.applied_index:
                    late = [each for each in self.nodes if each.running and not each.has_joined]
                    if not late or not late_seconds:
                        return node
                    await asyncio.gather(*(each.wait_until_joined(late_seconds) for each in late))
                    return await self.ready(0)  # the leader may have changed meanwhile
            ended = [node for node in self.nodes if not node.running]
            if 2 * len(ended) >= len(self.nodes):
                logs = ended[0].directory / LOG
                raise Unavailable(ended[0].complaint() or f"{ended[0].name} exited: see {logs}")
            await asyncio.sleep(0.05)
        raise Unavailable(f"no leader was elected: see {self.nodes[0].directory / LOG}")


def _recorded(record: Path) -> list[Ports]:
    """Return the ports that the cluster of a directory has, none if it is new."""
    if not record.exists():
        return []
    try:
        lines = record.read_text().splitlines()
        return [Ports.of(*(int(number) for number in line.split())) for line in lines]
    except (ValueError, TypeError) as error:
        raise ConfigurationError(f"{record} is damaged: choose another --data-dir") from error


def _write_record(record: Path, ports: list[Ports]) -> None:
    unfinished = record.with_suffix(".new")
    rows = [(each.node, each.http, *each.gateways.values()) for each in ports]
    unfinished.write_text("".join(" ".join(map(str, row)) + "\n" for row in rows))
    unfinished.replace(record)


def _with_spare_ports(ports: Ports) -> Ports:
    """Return the ports for this start: gateways that may take any port leave one that is taken."""
    usable = (
        free_ports(1)[0] if gateway.has_any_dev_port and not is_port_free(port) else port
        for gateway, port in ports.gateways.items()
    )
    return Ports.of(ports.node, ports.http, *usable)


def _port_of(gateway: Gateway, first: Mapping[str, int | None], place: int) -> int:
    """Return a gateway's port on the node at some place, or 0 if no certain one is wanted."""
    port = first.get(gateway.name)
    return port + gateway.dev_step * place if port else 0


def _choose_ports(nodes: int, base_port: int, first: Mapping[str, int | None]) -> list[Ports]:
    """Choose the ports of a new cluster."""
    highest = LAST_PORT_OF_ALL - HTTP_OFFSET - nodes
    if not 0 <= base_port <= highest:
        raise ConfigurationError(f"--port must be between 0 and {highest}, not {base_port}")
    free = iter(free_ports((2 + len(GATEWAYS)) * nodes))
    ports = []
    for place in range(nodes):
        if base_port:
            node, http = base_port + place, base_port + HTTP_OFFSET + place
        else:
            node, http = next(free), next(free)
        gateways = [
            next(free) if first.get(each.name) == 0 else _port_of(each, first, place)
            for each in GATEWAYS
        ]
        ports.append(Ports.of(node, http, *gateways))
    return ports


def free_ports(count: int) -> list[int]:
    """Return ports of 127.0.0.1 that are free at the moment.

    They are below the range of outgoing connections, which could take a port before the server that
    it is for. Each process starts its search at a random port, so that two rarely choose the same.
    """
    return list(itertools.islice(filter(is_port_free, _candidates()), count))


@functools.cache
def _candidates() -> Iterator[int]:
    """Return an endless cycle of all ports, beginning at a random one."""
    ports = range(FIRST_PORT, _first_outgoing_port())
    begin = secrets.randbelow(len(ports))
    return itertools.cycle([*ports[begin:], *ports[:begin]])


def _first_outgoing_port() -> int:
    first = outgoing_ports().start
    return first if first >= 2 * FIRST_PORT else LAST_PORT
