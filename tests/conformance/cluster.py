"""A simulated cluster with the settings of production, in which a test's coroutine runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from quorate import AsyncClient, Credentials
from quorate.engines.cluster import ClusterStore
from quorate.errors import MembershipRefused, OutcomeUnknown, QuorateError
from quorate.hosting.log_care import POLL_SECONDS
from quorate.node.config import Tuning
from quorate.protocol.raft.membership import Remove
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.plan import draw_plan
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND
from quorate.simulation.world import World
from quorate.store.health import ClusterHealth
from quorate.store.port import Limits

ROOT = Credentials(user="root", password="secret")
TEST_SECONDS = 1_200
"""How much virtual time a test may take."""


class Cluster:
    """Some nodes, and one process for the clients. A later `life` draws other ids for leases.

    If it is `small`, so are the segments of its logs.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        copies: int = 0,
        life: int = 1,
        limits: Limits | None = None,
        snapshot_entries: int = 100_000,
        small: bool = False,
    ) -> None:
        plan = msgspec.structs.replace(
            draw_plan(1, nodes=nodes, kinds=()),
            faults=(),
            tuning=Tuning(segment_bytes=64 * 1024) if small else Tuning(),
            limits=limits or Limits(),
            snapshot_entries=snapshot_entries,
            drift=(1.0,),
            preemption=0,
            copies=copies,
        )
        self.world = World(plan)
        for machine in self.world.machines.values():
            machine.start()
        self.process = Process(self.world.network, "clients", life, VirtualFiles())

    @property
    def nodes(self) -> list[SimulatedNode]:
        return self.world.members()

    @property
    def connections(self) -> int:
        """How many connections the clients have open."""
        return len(self.process.host.streams)

    def client(
        self,
        *,
        timeout: float = 10.0,
        login: Credentials | None = None,
        process: Process | None = None,
        first: SimulatedNode | None = None,
    ) -> AsyncClient:
        """Return a client. Its URL names all nodes, or only the `first` one to ask."""
        url = "quorate://" + ",".join(node.address for node in ([first] if first else self.nodes))
        ports = (process or self.process).ports
        return AsyncClient(url, timeout=timeout, credentials=login, ports=ports)

    async def run_on[Result](
        self, node: SimulatedNode, work: Coroutine[Any, Any, Result]
    ) -> Result:
        """Run a coroutine in the process of a node."""
        task = node.process.start(work)

        async def is_done() -> bool:
            return task.done()

        await until(is_done)
        return task.result()

    async def scrub(self, node: SimulatedNode) -> None:
        """Let a node read all that it has stored, and wait until it has reported what it found."""
        await self.run_on(node, node.node.scrub())
        await asyncio.sleep(POLL_SECONDS)

    async def leader_of(self, service: str) -> SimulatedNode:
        """Return the leader of a service's first group, or of the store if it has no groups."""
        while True:
            for node in (each for each in self.nodes if each.serving):
                sets = [e for e in node.node._parts.groups._sets.values() if e.kind.name == service]
                copies = [copy for each in sets for copy in each.hosted.values()]
                leaders = [each.leader for each in copies] if sets else [node.node.leader]
                if leaders[:1] == [self.id_of(node)]:
                    return node
            await asyncio.sleep(0.1)

    def freeze(self, *nodes: SimulatedNode, seconds: float = TEST_SECONDS) -> None:
        """Stop nodes as SIGSTOP does: their connections stay open."""
        for node in nodes:
            assert node.process is not None
            node.process.loop.pause(int(seconds * SECOND))

    async def enable_accounts(self) -> None:
        async with self.client() as client:
            await client.accounts.add_user(ROOT.user, ROOT.password)
            await client.accounts.grant_role(ROOT.user, "root")
            await client.accounts.enable()

    def store(self, client: AsyncClient) -> ClusterStore:
        assert isinstance(client.store, ClusterStore)
        return client.store

    def id_of(self, node: SimulatedNode) -> int:
        return next(each.id for each in node.config.members if each.name == node.name)

    async def replicated(self, client: AsyncClient) -> ClusterHealth:
        """Return the health once all members are up, and all data has its copies."""
        while True:
            health = await self.store(client).health()
            if not health.problems and all(each.up for each in health.nodes):
                return health
            await asyncio.sleep(0.5)

    async def drain(self, client: AsyncClient, node: SimulatedNode) -> None:
        """Drain a member, and wait until the health says that it is drained."""

        async def is_drained() -> bool:
            health = await self.store(client).health()
            return any(each.drained for each in health.nodes if each.name == node.name)

        await self.store(client).place_node(self.id_of(node), weight=0)
        await until(is_drained)

    async def remove_now(
        self, client: AsyncClient, node: SimulatedNode, *, force: bool = False
    ) -> None:
        await self.store(client).change_members(Remove(self.id_of(node)), force=force)

    async def remove(self, client: AsyncClient, node: SimulatedNode) -> None:
        """Remove a member as soon as the cluster allows it, and stop it for good."""

        async def is_removed() -> bool:
            with suppress(MembershipRefused, OutcomeUnknown):
                await self.remove_now(client, node)
            return node.name not in [
                each.name for each in (await self.store(client).members()).members
            ]

        await until(is_removed)
        node.wanted = False
        node.kill()

    async def fill(self, client: AsyncClient, *nodes: SimulatedNode) -> None:
        """Leave no space on the disks of nodes, and write until they have noticed it."""
        for node in nodes:
            node.files.capacity = node.files.used
        while any(node.node is None or node.node.status(0).healthy for node in nodes):
            with suppress(QuorateError):
                await client.store.put(b"filler", bytes(1_000_000))

    def run(self, test: Callable[[Cluster], Awaitable[None]]) -> None:
        """Run a test in the clients' process, and end the simulation."""

        async def main() -> None:
            await test(self)

        task, scheduler = self.process.start(main()), self.world.scheduler
        try:
            scheduler.run(scheduler.now + TEST_SECONDS * SECOND, task.done)
            assert task.done(), "the test hangs"
            task.result()
        finally:
            self.world._end()


async def until(condition: Callable[[], Awaitable[object]]) -> None:
    """Poll in virtual time. `Cluster.run` fails the test if it never holds."""
    while not await condition():  # noqa: ASYNC110  nodes have no events for it
        await asyncio.sleep(0.5)


@contextmanager
def within(seconds: float) -> Iterator[None]:
    """Fail if the body takes more virtual time."""
    now = asyncio.get_running_loop().time
    begun = now()
    yield
    assert now() - begun <= seconds
