"""A simulated cluster: machines with disks, on which nodes start, stop and restart.

A node that stops by itself is restarted, as systemd does. If its disk is damaged, it stays down
until the operator replaces the machine.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.dht.server.hosted import Maps
from quorate.dht.server.service import MapService
from quorate.errors import (
    LogDamaged,
    MembershipRefused,
    QuorateError,
    SnapshotDamaged,
)
from quorate.hosting.log_care import LogGoneError
from quorate.kv.machine import KeyValueMachine
from quorate.node import Node, NodeConfig
from quorate.node.config import Tuning
from quorate.protocol.raft import Role
from quorate.runtime.host import RaftGroup
from quorate.runtime.transport.address import split_address
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.history import RunHistory
from quorate.simulation.network import VirtualNetwork
from quorate.simulation.plan import Plan
from quorate.simulation.process import Process
from quorate.simulation.raft_invariants import RaftObserver
from quorate.simulation.scheduler import SECOND, Scheduler
from quorate.simulation.workloads import Gateway
from quorate.store.port import Limits

PORT: Final = 7400
CLIENT_RESTART_NS: Final = SECOND
RESTART_NS: Final = SECOND // 2
DATA: Final = "/data"


class SimulatedNode:
    """One machine with a disk, on which a node may run."""

    def __init__(  # noqa: PLR0913  the plan draws all of these
        self,
        network: VirtualNetwork,
        observer: RaftObserver,
        config: NodeConfig,
        *,
        limits: Limits,
        tuning: Tuning,
        rate: float,
        preemption: int,
    ) -> None:
        self.name = config.name
        self.config = config
        self._network = network
        self._observer = observer
        self._limits = limits
        self._tuning = tuning
        self._rate = rate
        self._preemption = preemption
        self._lives = 0
        self.files = VirtualFiles()
        self.process: Process | None = None
        self.node: Node | None = None
        self.group: RaftGroup | None = None
        self.wanted = True
        """False once the operator has removed it from the cluster: it stays down."""
        self.damaged = False
        """Whether a fault has damaged durable data on the disk."""
        self.refusal: QuorateError | None = None
        """The error by which the node refused to start on a damaged disk."""
        self.serving = False
        self.note: Callable[[str], None] = lambda _: None
        self.gateway: Gateway | None = None

    @property
    def address(self) -> str:
        """The address for clients and other nodes."""
        return self.config.address

    @property
    def running(self) -> bool:
        """Whether the node's process runs."""
        return self.process is not None and self.process.alive

    def start(self) -> None:
        """Start the node, unless it runs, was removed, or its disk is damaged."""
        if self.running or not self.wanted or self.refusal is not None:
            return
        self._lives += 1
        host, _ = split_address(self.address)
        self.process = Process(self._network, host, self._lives, self.files, rate=self._rate)
        self.process.host.is_node = True
        self.process.loop.preempt(self._preemption)
        self.note(f"{self.name} starts")
        self.process.start(self._live(self.process))

    def correct_addresses(self, members: Sequence[str]) -> None:
        """Name today's members to a node that joins: those that it knew may all be replaced."""
        if self.config.join:
            others = tuple(address for address in members if address != self.address)
            self.config = replace(self.config, join=others)

    def kill(self) -> None:
        """Kill the node, as SIGKILL does."""
        if self.process is not None and self.process.alive:
            self.note(f"{self.name} is killed")
            self._over()
            self.process.kill()

    def cut_power(self) -> None:
        """Cut the machine's power."""
        if self.process is not None and self.process.alive:
            self.note(f"{self.name} loses power")
            self._over()
            self.files = self.process.cut_power()

    def restart_later(self, delay: int) -> None:
        """Start the node after a delay in nanoseconds."""
        self._network.scheduler.after(delay, self.start)

    def _over(self) -> None:
        self.node = self.group = None
        self.serving = False

    async def _live(self, process: Process) -> None:
        node = Node(self.config, self._limits, tuning=self._tuning, ports=process.ports)
        node.on_assembled = self._assembled
        self.node = node
        try:
            await node.start()
        except (QuorateError, OSError) as error:
            self._stopped(process, error)
            return
        if self.gateway is not None:
            await self.gateway(node, process)
        self.serving = True
        self._stopped(process, await node.failed)

    def _assembled(self, group: RaftGroup, machine: KeyValueMachine) -> None:
        self.group = group
        if self.node is not None:
            self.node.service(Maps).lifecycle.on_begun = self._watch_maps
        self._observer.attach(self.name, group, machine, damaged=self.damaged)

    def _watch_maps(self, maps: MapService) -> None:
        """Record the partitions that are lost because the operator removed most of their owners."""
        maps.transfer.on_loss = self._observer.history.lost_partitions.append

    def _stopped(self, process: Process, error: BaseException) -> None:
        self.note(f"{self.name} stops: {type(error).__name__}: {str(error)[:160]}")
        if isinstance(error, LogDamaged | SnapshotDamaged | MembershipRefused | LogGoneError):
            self.refusal = error
            if not self.damaged:
                self._observer.fail(
                    "no false damage", f"{self.name} found damage on a disk that has none: {error}"
                )
        elif not isinstance(error, QuorateError | OSError):
            self._observer.fail("no unforeseen error", f"{self.name} stopped by {error!r}")
        self._over()
        process.kill()
        self.restart_later(RESTART_NS)


class SimulatedCluster:
    """The machines and clients of a simulation, on which faults and the operator act."""

    def __init__(
        self, plan: Plan, functions: tuple[str, ...], gateway: Gateway | None = None
    ) -> None:
        self.plan = plan
        self._gateway = gateway
        self._functions = functions
        self.scheduler = Scheduler(plan.seed)
        self.history = RunHistory(lambda: self.scheduler.now, self.scheduler.halt)
        self.network = VirtualNetwork(self.scheduler)
        self.observer = RaftObserver(self.scheduler, self.history)
        self.machines: dict[str, SimulatedNode] = {}
        self.clients: dict[str, Process] = {}
        self.doomed: dict[str, None] = {}
        """Names of the machines with damaged disks, which will be replaced."""

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        self.scheduler.trace.note(self.scheduler.now, text)

    def members(self) -> list[SimulatedNode]:
        """Return the machines that are members of the cluster, or are joining it."""
        return [machine for machine in self.machines.values() if machine.wanted]

    def leader(self) -> SimulatedNode | None:
        """Return the leader with the highest term, if there is one."""
        best, term = None, 0
        for machine in self.members():
            group = machine.group
            if group is None or not machine.serving or group.raft.role is not Role.LEADER:
                continue
            if group.raft.term > term:
                best, term = machine, group.raft.term
        return best

    def forget(self, machine: SimulatedNode) -> None:
        """Note that a damaged machine was replaced."""
        self.doomed.pop(machine.name, None)

    def new_machine(self, name: str) -> SimulatedNode:
        """Add an empty machine that will join the cluster."""
        return self.add_machine(name, join=tuple(machine.address for machine in self.members()))

    def add_machine(
        self, name: str, *, peers: tuple[str, ...] = (), join: tuple[str, ...] = ()
    ) -> SimulatedNode:
        """Add a machine with an empty disk."""
        config = NodeConfig(
            name=name,
            data_dir=DATA,
            listen=f"{name}:{PORT}",
            peers=peers,
            join=join,
            insecure=True,
            snapshot_entries=self.plan.snapshot_entries,
            copies=self.plan.copies,
            map_functions=self._functions,
        )
        machine = SimulatedNode(
            self.network,
            self.observer,
            config,
            limits=self.plan.limits,
            tuning=self.plan.tuning,
            rate=self.plan.drift[len(self.machines) % len(self.plan.drift)],
            preemption=self.plan.preemption,
        )
        machine.note = self.note
        machine.gateway = self._gateway
        self.machines[name] = machine
        return machine

    def client_names(self) -> list[str]:
        """Return the names of all clients."""
        return list(self.clients)

    def client(self, number: int) -> str:
        """Return the name of the client that a fault's target number means."""
        names = list(self.clients)
        return names[number % len(names)]

    def kill_client(self, number: int) -> None:
        """Kill a client's process, and start a new one after a second."""
        name = self.client(number)
        process = self.clients[name]
        if process.alive:
            self.note(f"client {name} is killed")
            process.kill()
            self.scheduler.after(CLIENT_RESTART_NS, self.start_client, name)

    def start_client(self, name: str) -> None:
        """Start a new process for a client."""
        raise NotImplementedError
