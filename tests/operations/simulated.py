"""A site in the simulator. The seed decides about its settings, and about every event."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import itertools
import os
import sys
import warnings
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from copy import copy
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace
from tests.operations.site import Halt, Site, work_briefly

from quorate import AsyncClient, Credentials
from quorate.dht.server.service import MapTuning
from quorate.engines.cluster import ClusterStore
from quorate.errors import MembershipRefused, Unavailable
from quorate.files.server import garbage_collector
from quorate.hosting.recovery import Loss
from quorate.kv.machine import KeyValueMachine
from quorate.migration import Migration
from quorate.node import NodeConfig
from quorate.node.config import Tuning
from quorate.node.recovery import recover_cluster
from quorate.protocol.raft.membership import AddLearner, Member, Promote, Remove
from quorate.runtime.host import RaftGroup, raft_group
from quorate.simulation.cluster import DATA, PORT, SimulatedNode
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.history import RunHistory
from quorate.simulation.network import VirtualNetwork
from quorate.simulation.process import Process
from quorate.simulation.raft_invariants import RaftObserver
from quorate.simulation.scheduler import SECOND, Scheduler
from quorate.store.port import Limits

YEAR_SECONDS = 1_000
"""After so much virtual time, a year hangs."""


class Machine(SimulatedNode):
    """Nobody restarts its node, or watches its steps: an operator sees only from outside."""

    error: BaseException | None = None

    def _assembled(self, group: RaftGroup, machine: KeyValueMachine) -> None:
        pass

    def _stopped(self, process: Process, error: BaseException) -> None:  # noqa: ARG002  its own
        self.error = error
        self.kill()


class SimulatedSite(Site):
    timeout = 5.0
    can_fill_disks = can_set_clocks = True

    def __init__(self, seed: int, backups: Path) -> None:
        super().__init__()
        self.scheduler = scheduler = Scheduler(seed)
        self.machines: dict[str, Machine] = {}
        self._backups = backups
        self._network = VirtualNetwork(scheduler)
        self._observer = RaftObserver(scheduler, RunHistory(lambda: scheduler.now, scheduler.halt))
        self._process = Process(self._network, "operator", 1, VirtualFiles())
        self._chance = chance = scheduler.stream("site")
        self._numbers = itertools.count(1)
        self._addresses: dict[str, str] = {}
        self.snapshot_entries = chance.choice((10, 50, 300, 100_000))
        self.file_disks = chance.choice(((), ("/disk1", "/disk2")))
        self._limits = chance.choice((Limits(), Limits(history_seconds=5.0)))
        self.tuning = Tuning(
            segment_bytes=chance.choice((32, 256)) * 1024,
            maps=MapTuning(partitions=8, **chance.choice(({}, {"grace_ms": 5_000}))),
        )

    def run(self, year: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the operator's process, and end the simulation."""
        with self._shortened(), _collecting_afterwards():
            task = self._process.start(year)
            try:
                self.scheduler.run(YEAR_SECONDS * SECOND, task.done)
                assert task.done(), "the year hangs"
                task.result()
            finally:
                for process in self._network.processes:
                    process.loop.kill()
                    process.loop.take_apart()

    @contextmanager
    def _shortened(self) -> Iterator[None]:
        """Let seconds show what takes minutes, or a long log."""
        with ExitStack() as stack:
            stack.enter_context(patch.object(hashlib, "scrypt", cache(hashlib.scrypt)))
            if self._chance.random() < 0.5:
                # A node then sees each state of its log while it replays that.
                stack.enter_context(patch.object(raft_group, "APPLY_SLICE_NS", -1))
            if self._chance.random() < 0.5:
                stack.enter_context(
                    patch.multiple(garbage_collector, GRACE_SECONDS=2.0, SWEEP_SECONDS=10.0)
                )
            yield

    def address(self, name: str) -> str:
        return self._addresses[name]

    def client(self, login: Credentials | None) -> AsyncClient:
        ports = self._process.ports
        return AsyncClient(self.url, timeout=self.timeout, credentials=login, ports=ports)

    def failures(self) -> list[str]:
        members = (self.machines[name] for name in self.members)
        found = [f"{each.name} stops: {each.error!r}" for each in members if each.error]
        for process in self._network.processes:
            found += [f"{process.name}: {each}" for each in process.loop.failures]
            ended = (each for each in process.tasks if each.done() and not each.cancelled())
            found += [f"{process.name}: {e.exception()!r}" for e in ended if e.exception()]
        return found

    def found(self, count: int) -> None:
        self.members = [f"node{number}" for number in range(1, count + 1)]
        self._addresses = {name: self._new_address() for name in self.members}
        for name in self.members:
            self._install(name, peers=self._peers())

    def beside(self) -> Site:
        other = copy(self)
        other.members, other.login, other.machines = [], None, {}
        return other

    async def join(self, name: str) -> None:
        with patch.dict(os.environ, self.environment):
            self._install(name, join=tuple(self.address(e) for e in self.members if e != name))
            await asyncio.sleep(1e-6)

    def _new_address(self) -> str:
        return f"host{next(self._numbers)}:{PORT}"

    def _peers(self) -> tuple[str, ...]:
        return tuple(f"{name}={self.address(name)}" for name in self.members)

    def _install(self, name: str, peers: tuple[str, ...] = (), join: tuple[str, ...] = ()) -> None:
        config = NodeConfig(
            name=name,
            data_dir=DATA,
            listen=self.address(name),
            peers=peers,
            join=join,
            insecure=True,
            file_disks=self.file_disks,
            snapshot_entries=self.snapshot_entries,
        )
        self.machines[name] = Machine(
            self._network,
            self._observer,
            config,
            limits=self._limits,
            tuning=self.tuning,
            rate=1.0,
            preemption=0,
        )
        for disk in self.file_disks:
            self.machines[name].files.make_directory(disk)
        self.start(name)

    def start(self, name: str) -> None:
        self.machines[name].start()

    async def halt(self, name: str, how: Halt) -> None:
        machine = self.machines[name]
        if how is Halt.STOP and machine.serving and machine.process and machine.node:
            stopping = machine.process.start(machine.node.stop())
            while not stopping.done():  # noqa: ASYNC110  a task of another process
                await asyncio.sleep(0.005)
        await self._outside(machine.cut_power if how is Halt.POWER else machine.kill)

    async def _outside(self, action: Any) -> None:
        """Act between two events: the end of a process runs callbacks of others."""
        self.scheduler.after(0, action)
        await asyncio.sleep(1e-6)

    async def start_without_data(self, name: str) -> None:
        machine = self.machines[name]
        if machine.config.peers != self._peers():
            await self.join(name)
        else:
            machine.files = VirtualFiles()
            machine.start()
        machine = self.machines[name]
        await asyncio.sleep(2)
        # With other peers than at the founding, it runs on as a member of another cluster.
        assert isinstance(machine.error, MembershipRefused | None), machine.error
        await self.halt(name, Halt.KILL)
        machine.error = None

    def move(self, names: Sequence[str]) -> None:
        addresses = [self.address(name) for name in names]
        if len(names) > 1 and self._chance.random() < 0.3:
            addresses.append(addresses.pop(0))
        else:
            addresses = [self._new_address() for _ in names]
        self._addresses.update(zip(names, addresses, strict=True))
        for name in names:
            machine, listen = self.machines[name], self.address(name)
            machine.config = replace(machine.config, listen=listen, peers=self._peers(), join=())

    def limit_disk(self, name: str, free_bytes: int | None) -> None:
        files = self.machines[name].files
        files.capacity = None if free_bytes is None else files.used + free_bytes

    def free_bytes(self, name: str) -> int:
        return self.machines[name].files.space(DATA).free

    def shift_clock(self, name: str, seconds: int) -> None:
        process = self.machines[name].process if name else self._process
        process.clock.wall_offset_ns += seconds * SECOND

    def exchange_file_disk(self, name: str, disk: str) -> None:
        self.machines[name].files.remove_tree(disk)
        self.machines[name].files.make_directory(disk)

    async def recover(self, name: str, others: Sequence[str], *, dry_run: bool) -> Sequence[Loss]:
        files = self.machines[name].files
        for other, path in itertools.product(others, (DATA, *self.file_disks)):
            files.copy_from(self.machines[other].files, path, f"/copies/{other}{path}")
        command = Process(self._network, "recover", next(self._numbers), files)
        result = recover_cluster(
            command.ports,
            DATA,
            name=name,
            address=self.address(name),
            also_from=[f"/copies/{other}{DATA}" for other in others],
            disks=[f"/copies/{other}{disk}" for other in others for disk in self.file_disks],
            dry_run=dry_run,
        )
        files.remove_tree("/copies")
        command.kill()
        return result.losses

    @asynccontextmanager
    async def _command(self) -> AsyncIterator[AsyncClient]:
        async with self.client(self.login) as client:
            yield client

    @asynccontextmanager
    async def _member(self, name: str) -> AsyncIterator[tuple[ClusterStore, int]]:
        async with self._command() as client:
            store = client.store
            assert isinstance(store, ClusterStore)
            members = (await store.members()).members
            yield store, next((each.id for each in members if each.name == name), 0)

    async def add(self, name: str) -> None:
        if name not in self._addresses or self._chance.random() < 0.5:
            self._addresses[name] = self._new_address()
        async with self._member(name) as (store, _):
            member = Member(self._chance.getrandbits(62) + 1, name, self.address(name))
            await store.change_members(AddLearner(member))

    async def promote(self, name: str) -> None:
        async with self._member(name) as (store, member):
            node, leader = self.machines[name], await store.status()
            for _ in range(100):
                if node.serving and node.node and node.node.applied_index >= leader.commit_index:
                    return await store.change_members(Promote(member))
                await asyncio.sleep(0.05)
        raise Unavailable(f"{name} has not caught up")

    async def drain(self, name: str) -> None:
        async with self._member(name) as (store, member):
            await store.place_node(member, weight=0)

    async def remove(self, name: str, *, force: bool) -> None:
        async with self._member(name) as (store, member):
            await store.change_members(Remove(member), force=force)

    async def set_copies(self, copies: int) -> None:
        async with self._member("") as (store, _):
            await store.set_copies(copies)

    async def recover_database(self, name: str) -> None:
        async with self._command() as client:
            await client.database(name).recover(force=True)

    async def enable_accounts(self) -> None:
        async with self._command() as client:
            await client.accounts.enable()

    async def save(self, keep: int) -> str:
        async with self._command() as client:
            backups = client.backups(self._backups)
            return (await backups.verify((await backups.save(keep=keep)).id)).id

    async def verify(self, backup: str) -> None:
        async with self._command() as client:
            await client.backups(self._backups).verify(backup)

    async def restore(self, backup: str, *, handover: bool = False) -> None:
        async with self._command() as client:
            restore = client.backups(self._backups).restore
            await (restore(backup, handover=True) if handover else restore(backup))

    async def try_move(self) -> None:
        ports = self._process.ports
        async with self._command() as client, AsyncClient("memory:", ports=ports) as trial:
            (stopped := asyncio.Event()).set()
            await Migration(client.store, trial.store, self.url, lambda *_: None).run(stopped)
            await work_briefly(trial)

    async def restore_one(self, backup: str, option: str, name: str, to: str) -> None:
        async with self._command() as client:
            restore = getattr(client.backups(self._backups), f"restore_{option}")
            await restore(name, to=to, replace=True, backup=backup)


@contextmanager
def _collecting_afterwards() -> Iterator[None]:
    """The collector would run code of dead processes, at moments that the seed does not decide."""
    hook, sys.unraisablehook = sys.unraisablehook, lambda _: None
    gc.disable()
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
            try:
                yield
            finally:
                gc.collect()
    finally:
        gc.enable()
        sys.unraisablehook = hook
