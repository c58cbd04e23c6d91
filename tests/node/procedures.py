"""Real nodes in this process, the procedures of the guides, and a list of all that was written."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from random import Random

import uvloop

from quorate import AsyncClient
from quorate.dht.server.service import MapTuning
from quorate.engines.cluster import ClusterStore
from quorate.errors import MembershipRefused, OutcomeUnknown
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.node.config import Tuning
from quorate.node.recovery import Recovery, recover_cluster
from quorate.protocol.raft import RaftConfig
from quorate.protocol.raft.membership import AddLearner, Change, Member, Promote, Remove
from quorate.runtime.real.ports import real_ports
from quorate.sql.server.hosted import Databases

TIMEOUT_SECONDS = 60
TUNING = Tuning(
    raft=RaftConfig(heartbeat_ns=30_000_000, election_ns=300_000_000, commit_delay_ns=10_000_000),
    maps=MapTuning(partitions=32),
    gossip=None,
)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not condition():  # noqa: ASYNC110  nodes have no events for it
            await asyncio.sleep(0.01)


class Cluster:
    """Nodes by name. `founders` are the first members."""

    def __init__(self, directory: Path, founders: str) -> None:
        self.directory = directory
        self.nodes: dict[str, Node] = {}
        self.members = list(founders)
        self.file_disks: tuple[str, ...] = ()
        self.snapshot_entries = 10_000
        self._ports = iter(free_ports(16))
        self._addresses: dict[str, str] = {}
        self._founders = founders
        self._identifiers = itertools.count(1)

    def address(self, name: str) -> str:
        if name not in self._addresses:
            self._addresses[name] = f"127.0.0.1:{next(self._ports)}"
        return self._addresses[name]

    def move(self, addresses: Mapping[str, str]) -> None:
        """Change addresses for the next starts, at which all members are each other's peers."""
        self._addresses.update(addresses)
        self._founders = "".join(self.members)

    def config(self, name: str) -> NodeConfig:
        founds = name in self._founders
        return NodeConfig(
            name=name,
            data_dir=str(self.directory / name),
            listen=self.address(name),
            peers=tuple(f"{each}={self.address(each)}" for each in self._founders if founds),
            join=tuple(self.address(each) for each in self.nodes if not founds),
            file_disks=self.file_disks,
            snapshot_entries=self.snapshot_entries,
        )

    def client(self) -> AsyncClient:
        url = "quorate://" + ",".join(map(self.address, self.nodes))
        return AsyncClient(url, timeout=TIMEOUT_SECONDS)

    async def start(self, names: str | list[str]) -> None:
        for name in names:
            node = Node(self.config(name), tuning=TUNING)
            await node.start()
            self.nodes[name] = node

    def is_linked(self) -> bool:
        """Return whether each node has reached all others. New copies go only to those."""
        members = [node.status(0).node_id for node in self.nodes.values()]
        return all(
            all(map(node._parts.host.peers.is_alive, members)) for node in self.nodes.values()
        )

    async def stop(self, names: str | list[str]) -> None:
        for name in list(names):
            await self.nodes.pop(name).stop()

    async def restart(self, names: str | list[str]) -> None:
        await self.stop(names)
        await self.start(names)

    async def lose(self, names: str | list[str]) -> None:
        await self.stop([name for name in names if name in self.nodes])
        for name in names:
            shutil.rmtree(self.directory / name)

    async def add(self, name: str) -> None:
        member = Member(next(self._identifiers), name, self.address(name))
        await self._change(AddLearner(member), name, "learner")
        await self.start(name)
        await self._change(Promote(member.id), name, "voter")
        self.members.append(name)
        await self.moved()

    async def remove(self, name: str) -> None:
        """Drain a member, and remove it."""
        identifier = self.nodes[name].status(0).node_id
        async with self._store() as store:
            await store.place_node(identifier, weight=0)
        await until(lambda: not any(may_hold(each, identifier) for each in self.nodes.values()))
        await self.moved()
        await self._change(Remove(identifier), name, None)
        self.members.remove(name)
        await self.lose(name)

    async def recover(self, name: str, also_from: Iterable[str] = ()) -> Recovery:
        """Go on with one member alone, and with the data of other survivors."""
        await self.stop(list(self.nodes))
        result = recover_cluster(
            real_ports(),
            str(self.directory / name),
            name=name,
            address=self.address(name),
            also_from=[str(self.directory / each) for each in also_from],
        )
        self.members = [name]
        await self.start(name)
        return result

    async def moved(self) -> None:
        """Wait until all maps and databases are where they belong."""

        def is_moved(node: Node) -> bool:
            view, places = node.ring.view, node.service(Databases).all.places.values()
            voters = node.configuration.voters
            holders = {each for each in voters if may_hold(node, each)}
            return (
                len(voters) == len(self.members)
                and (view is None or {each.identifier for each in view.current.nodes} == holders)
                and (view is None or view.target is None)
                and all(
                    len(holders.intersection(place.nodes)) == len(place.nodes)
                    and len(place.nodes)
                    == min(place.copies or node._parts.host.replication.copies, len(holders))
                    and any(
                        each.service(Databases).all.has_arrived(place)
                        for each in self.nodes.values()
                    )
                    for place in places
                    if any(map(node.configuration.member, place.nodes))  # or else it is lost
                )
            )

        await until(lambda: self.failures() or all(map(is_moved, self.nodes.values())))
        assert not self.failures(), self.failures()

    def failures(self) -> list[BaseException]:
        return [each.failed.result() for each in self.nodes.values() if each.failed.done()]

    async def _change(self, change: Change, name: str, part: str | None) -> None:
        """Retry a change until a member has this part: it may be refused, or meet an election."""
        async with self._store() as store, asyncio.timeout(TIMEOUT_SECONDS):
            while True:
                with contextlib.suppress(MembershipRefused, OutcomeUnknown):
                    return await store.change_members(change)
                parts = {each.name: each.part for each in (await store.members()).members}
                if parts.get(name) == part:
                    return None
                await asyncio.sleep(0.02)

    @contextlib.asynccontextmanager
    async def _store(self) -> AsyncIterator[ClusterStore]:
        async with self.client() as client:
            assert isinstance(client.store, ClusterStore)
            yield client.store


def with_cluster(
    directory: Path,
    founders: str,
    body: Callable[[Cluster], Awaitable[None]],
    kind: type[Cluster] = Cluster,
) -> None:
    async def run() -> None:
        cluster = kind(directory, founders)
        try:
            await cluster.start(founders)
            await until(cluster.is_linked)
            await body(cluster)
            assert not cluster.failures(), cluster.failures()
        finally:
            await cluster.stop(list(cluster.nodes))

    # As nodes do. The stock loop also leaks a socket that is accepted while its server closes.
    uvloop.run(run())


class Written:
    """Writes data of every kind, and knows all that a cluster must have."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rounds = 0

    async def more(self) -> None:
        number = self._rounds
        async with self._cluster.client() as client:
            await client.kv.put(f"key/{number}", "value")
            await client.map("map", values=int).put_many(dict.fromkeys(_keys(number), number))
            await client.database("shop").batch(
                ["CREATE TABLE IF NOT EXISTS item(id)", f"INSERT INTO item VALUES ({number})"]
            )
            await client.files.write(f"files/{number}", _content(number))
        self._rounds += 1

    async def check(self) -> None:
        numbers = list(range(self._rounds))
        async with self._cluster.client() as client:
            assert (await client.kv.range(prefix="key/")).count == len(numbers)
            entries = {key: number for number in numbers for key in _keys(number)}
            assert await client.map("map", values=int).get_many(entries) == entries
            rows = await client.database("shop").execute("SELECT id FROM item ORDER BY id")
            assert [row["id"] for row in rows] == numbers
            for number in numbers:
                assert await client.files.read(f"files/{number}") == _content(number)


def _keys(number: int) -> list[str]:
    return [f"{number}/{each}" for each in range(100)]


def _content(number: int) -> bytes:
    return Random(number).randbytes(100_000)


def may_hold(node: Node, other: int) -> bool:
    """Return False if `node` knows that `other` is to give all its data to others."""
    placed = node.ring.view.wanted if node.ring.view is not None else ()
    return all(each.weight > 0 for each in placed if each.identifier == other)
