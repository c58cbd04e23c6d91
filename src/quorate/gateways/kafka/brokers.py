"""Which nodes have a live gateway, which of them leads a shard, and which one coordinates.

All of it is only advice to clients. Every gateway serves every partition, and a coordinator's
writes are conditional. So answers come from a cache, and a dead node delays none for long.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable, Coroutine, Hashable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.engines.cluster.probe import probe
from quorate.errors import QuorateError
from quorate.gateways.kafka.callers import Caller, root_client
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.user_clients import UserClients
from quorate.protocol.raft import Member
from quorate.runtime.concurrency.tasks import TaskScope, ended
from quorate.runtime.transport.address import split_address
from quorate.streams.client.cluster_broker import ClusterBroker
from quorate.streams.coordinator.errors import RefusedError

FRESH_SECONDS: Final = 0.5
PROBE_SECONDS: Final = 3.0
REFRESH_SECONDS: Final = 0.25
"""How long a request waits for news. Then it takes what is known."""
MEET_SECONDS: Final = 1.0
OFFLINE_SECONDS: Final = 2.0
"""A shard whose nodes seem down has no leader once it has not answered for so long."""
NO_LEADER: Final = -1
GRACE_SECONDS: Final = 15.0
"""How long Metadata still names a dead broker. librdkafka can hang if its coordinator vanishes."""
_LIBRDKAFKA: Final = re.compile("rdkafka|confluent-kafka|kcat")
_WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104  compared, not bound


class BrokerAddress(NamedTuple):
    """A gateway, as clients are told of it."""

    id: int
    host: str
    port: int


class Replicas(NamedTuple):
    """The brokers of a shard. A node without a gateway has an id too."""

    leader: int
    """Where clients are sent: the shard's leader if that has a live gateway, another, or none."""
    all: tuple[int, ...]
    in_sync: tuple[int, ...]
    offline: tuple[int, ...]


def broker_id(node: int) -> int:
    """Return Kafka's id for a node. It has 31 bits, and stays when other members come and go."""
    return (node >> 1) % 1_000_000_000


class Brokers:
    """This node's view of the gateways. `port` is the one at which it listens."""

    def __init__(self, users: UserClients, catalog: Catalog, scope: TaskScope, port: int) -> None:
        self._catalog = catalog
        self._users = users
        self._node = users.node
        self._scope = scope
        self._port = port
        status = users.node.status(0)
        self.cluster_id = status.cluster_id
        self._own = status.node_id
        self.id = broker_id(status.node_id)
        self._last_known: dict[int, str] = {}
        self._gateways: dict[int, str] = {}
        """Of the other nodes that answer; "" for one that has no gateway."""
        self._failed_at: dict[int, float] = {}
        self._leaders: dict[int, tuple[str, tuple[int, ...]]] = {}
        """The address of each shard's leader, and the nodes that keep up with it."""
        self._answered_at: dict[int, float] = {}
        self._refreshing: dict[Hashable, asyncio.Task[None]] = {}
        self._refreshed_at: dict[Hashable, float] = {}
        self._has_met = asyncio.Event()
        scope.spawn(self._meet_all(), "brokers")

    async def _meet_all(self) -> None:
        """Learn the address of each gateway while it is up, also if no client asks."""
        while True:
            members = (each for each in self._node.configuration.members if each.id != self._own)
            unknown = [each for each in members if not self._gateways.get(each.id)]
            for task in [self._refresh(each.id, partial(self._probe, each)) for each in unknown]:
                if task is not None:
                    await ended(task)
            self._has_met.set()
            await asyncio.sleep(MEET_SECONDS)

    async def live(self, caller: Caller) -> dict[int, BrokerAddress]:
        """Return the gateways that answer, by node, in the same order on all nodes."""
        await self._has_met.wait()
        await self._await_news(self._probe_all())
        # Clients forget the brokers that are not named, and would be stuck with this one.
        return self._addresses(caller, self._last_known if self._is_cut_off() else self._gateways)

    def recent(self, caller: Caller, live: int) -> dict[int, BrokerAddress]:
        """Return the gateways that have stopped answering a moment ago, for those who need that.

        Every client needs them while the `live` ones are no majority, as in a rolling restart. It
        may not ask again for minutes, and would be stuck if the few that it knows failed next.
        Other clients would wait for them: some admin calls go to each broker that is named.
        """
        is_majority = 2 * live > len(self._node.configuration.members)
        if is_majority and not _LIBRDKAFKA.search(caller.software):
            return {}
        since = asyncio.get_running_loop().time() - GRACE_SECONDS
        nodes = (node for node, at in self._failed_at.items() if at > since)
        return self._addresses(caller, {node: self._last_known[node] for node in nodes})

    def _addresses(self, caller: Caller, gateways: dict[int, str]) -> dict[int, BrokerAddress]:
        members = self._node.configuration.members
        config = self._node.config
        host, port = split_address(config.advertised_gateways["kafka"], listens=True)
        if host in _WILDCARDS:
            host = split_address(config.address)[0] if len(members) > 1 else caller.dialled_host
        found = {self._own: BrokerAddress(self.id, host, port or self._port)}
        for member in members:
            if address := gateways.get(member.id):
                host, port = split_address(address, listens=True)
                host = split_address(member.address)[0] if host in _WILDCARDS else host
                found[member.id] = BrokerAddress(broker_id(member.id), host, port)
        return dict(sorted(found.items()))

    async def replicas(
        self, shards: Sequence[int], live: dict[int, BrokerAddress]
    ) -> dict[int, Replicas]:
        """Return the brokers of each shard."""
        ids = [each.id for each in live.values()]
        if len(ids) > 1 and self._is_cut_off():
            ids.remove(self.id)
        elif len(self._node.configuration.members) > 1:
            await self._await_news(
                [self._refresh(("shard", each), partial(self._ask_leader, each)) for each in shards]
            )
        members = self._node.configuration.members
        at = {each.address: live[each.id].id for each in members if each.id in live}
        at = {address: broker for address, broker in at.items() if broker in ids}
        return {each: self._replicas_of(each, at, ids) for each in shards}

    def _replicas_of(self, shard: int, at: dict[str, int], ids: Sequence[int]) -> Replicas:
        address, keep_up = self._leaders.get(shard, ("", ()))
        nodes = self._catalog.nodes_of(shard)
        alive = list(filter(self._catalog.is_alive, nodes))
        in_sync = [broker_id(each) for each in alive if each in keep_up or not keep_up]
        stand_ins = [each for each in in_sync if each in ids] or ids
        leader = at.get(address, stand_ins[shard % len(stand_ins)])
        silence = asyncio.get_running_loop().time() - self._answered_at.get(shard, -math.inf)
        if silence > OFFLINE_SECONDS and self._catalog.seems_down(shard):
            leader = NO_LEADER

        def ordered(brokers: Iterable[int]) -> tuple[int, ...]:
            # For Kafka's tools, the first one is the preferred leader.
            return tuple(sorted(brokers, key=lambda each: (each != leader, each)))

        offline = (broker_id(each) for each in nodes if each not in alive)
        return Replicas(leader, *map(ordered, (map(broker_id, nodes), in_sync, offline)))

    def has_silent_node(self) -> bool:
        """Return whether a node is frozen or cut off. Its clients have no sign that it is gone."""
        return any(self._catalog.is_silent(each.id) for each in self._node.configuration.members)

    def coordinator(self) -> int:
        """Return the store's leader, or if it has no gateway the first node with one, or 0."""
        leader = self._node.leader
        if leader in (0, self._own) or self._gateways.get(leader):
            return leader
        self._probe_all()
        if leader not in self._gateways:
            return 0
        members = [each.id for each in self._node.configuration.members]
        return min([self._own, *filter(self._gateways.get, members)])

    @property
    def coordinates(self) -> bool:
        """Whether this node is the coordinator."""
        return self.coordinator() == self._own

    def check_coordinator(self) -> None:
        """Raise RefusedError unless this node is the coordinator."""
        if not self.coordinates:
            raise RefusedError(ErrorCode.NOT_COORDINATOR)

    def _is_cut_off(self) -> bool:
        members = self._node.configuration.members
        reached = 1 + sum(each.id in self._gateways for each in members)
        return not self._node.leader and 2 * reached <= len(members)

    def _probe_all(self) -> list[asyncio.Task[None] | None]:
        others = [each for each in self._node.configuration.members if each.id != self._own]
        return [self._refresh(each.id, partial(self._probe, each)) for each in others]

    async def _probe(self, member: Member) -> None:
        tls = self._node.config.tls
        try:
            status = await probe(member.address, self.cluster_id, tls=tls, patience=PROBE_SECONDS)
        except QuorateError, OSError:
            before = self._gateways.pop(member.id, "")
        else:
            before = self._gateways.get(member.id, "")
            self._gateways[member.id] = status.gateways.get("kafka", "")
        if address := self._gateways.get(member.id):
            self._last_known[member.id] = address
        elif before:  # a node that starts answers before its gateway listens
            self._failed_at[member.id] = asyncio.get_running_loop().time()

    async def _ask_leader(self, shard: int) -> None:
        with suppress(QuorateError):
            async with root_client(self._users) as client:
                broker = client.streams.broker
                assert isinstance(broker, ClusterBroker)
                self._leaders[shard] = await broker.in_sync(shard)
                self._answered_at[shard] = asyncio.get_running_loop().time()

    def _refresh(
        self, what: Hashable, ask: Callable[[], Coroutine[Any, Any, None]]
    ) -> asyncio.Task[None] | None:
        """Ask again unless the answer is fresh. Return the task, if it is worth waiting for."""
        now = asyncio.get_running_loop().time()
        task, began = self._refreshing.get(what), self._refreshed_at.get(what, 0.0)
        if task is None or (task.done() and now - began > FRESH_SECONDS):
            task = self._refreshing[what] = self._scope.spawn(ask(), "brokers")
            began = self._refreshed_at[what] = now
        return None if task.done() or now - began > REFRESH_SECONDS else task

    async def _await_news(self, tasks: Iterable[asyncio.Task[None] | None]) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_SECONDS):
                for task in filter(None, tasks):
                    await ended(task)
