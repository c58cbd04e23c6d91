"""Ends what Kafka's clients have left behind, whether or not any node runs a gateway."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec

from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.probe import probe
from quorate.errors import InvalidRequest, QuorateError
from quorate.hosting.host import Host
from quorate.protocol.consumer_groups.machine import PATIENCE_MS
from quorate.protocol.raft import Member
from quorate.store import mod_revision
from quorate.store.types import Delete, KeyValue
from quorate.streams.client.cluster_broker import ClusterBroker
from quorate.streams.commands import End
from quorate.streams.coordinator.keys import (
    ACTIVE_GROUPS,
    TRANSACTIONS,
    UNFINISHED,
    key_of,
    local_keys,
    name_of,
)
from quorate.streams.coordinator.records import (
    ENDING,
    Transaction,
    decode_transaction,
    group_record_in,
)
from quorate.streams.coordinator.transactions import TransactionalId
from quorate.streams.offsets import kafka_key
from quorate.streams.server.catalog import Catalog
from quorate.streams.server.replica import ShardReplica

SWEEP_SECONDS: Final = 0.5
EXPIRY_SWEEP_SECONDS: Final = 600.0
"""How often the records of all transactional ids are read."""
PROBE_SECONDS: Final = 3.0
"""How often the partitions are read, and the nodes asked for a gateway."""
IDS_AT_ONCE: Final = 100

logger: Final = logging.getLogger("quorate.streams")


class Timeouts:
    """The part of one node. `replicas` returns its open copies of shards."""

    def __init__(
        self, host: Host, catalog: Catalog, replicas: Callable[[], Iterable[ShardReplica]]
    ) -> None:
        self._host = host
        self._catalog = catalog
        self._replicas = replicas
        self._busy: set[str] = set()
        self._decided: dict[str, int] = {}
        """The revision of each decided transaction that lacked markers at the last sweep."""
        self._silent_ms = 0
        """When a node was last seen to be frozen or cut off."""
        self._expiry_at = 0.0

    async def run(self) -> None:
        """Work until the task is cancelled."""
        await asyncio.gather(
            self._watch_transactions(), self._watch_partitions(), self._watch_members()
        )

    async def _watch_transactions(self) -> None:
        """On the store's leader: abort what is overdue, and write the markers that are missing."""
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            if self._host.store.leads:
                due = [e for e in (*self._overdue(), *await self._unused()) if e not in self._busy]
                if due:
                    self._busy.update(due)
                    self._host.scope.spawn(self._maintain(due), "kafka-timeouts")

    def _overdue(self) -> list[str]:
        earlier, self._decided, due = self._decided, {}, []
        now_ms, stamp_ms, peers = self._host.time.now_ms, self._host.time.stamp_ms, self._host.peers
        if any(map(peers.is_silent, self._host.store.configuration.identifiers)):
            self._silent_ms = now_ms
        for name, revision, record in self._unfinished():
            if record.state in ENDING:
                self._decided[name] = revision
            # Its producer may wait for a frozen node, and gets its whole timeout afterwards.
            was_held_up = now_ms - self._silent_ms <= record.timeout_ms
            is_overdue = record.is_overdue(now_ms - (PATIENCE_MS if was_held_up else 0), stamp_ms)
            # A gateway writes the markers at once. They are left to it for one sweep.
            if is_overdue or earlier.get(name) == revision:
                due.append(name)
        return due

    async def _unused(self) -> list[str]:
        now, due = asyncio.get_running_loop().time(), []
        if now >= self._expiry_at:
            self._expiry_at = now + EXPIRY_SWEEP_SECONDS
            for each in list(local_keys(self._host.machine, TRANSACTIONS)):
                if (record := _record_in(each)) and record.is_expired(self._host.time.passed_ms):
                    due.append(name_of(TRANSACTIONS, each.key))
                await asyncio.sleep(0)
        return due

    async def _maintain(self, names: Sequence[str]) -> None:
        async def maintain(transactional: TransactionalId) -> None:
            with suppress(QuorateError):  # the next sweep tries again
                await transactional.load()
                await transactional.maintain()

        try:
            async with self._connected() as parts:
                for at in range(0, len(names), IDS_AT_ONCE):
                    some = (TransactionalId(each, *parts) for each in names[at : at + IDS_AT_ONCE])
                    await asyncio.gather(*map(maintain, some))
        finally:
            self._busy.difference_update(names)

    @asynccontextmanager
    async def _connected(self) -> AsyncIterator[tuple[ClusterStore, ClusterBroker]]:
        host = self._host
        members = [each.address for each in host.store.configuration.members]
        store = ClusterStore(
            members, tls=host.settings.tls, credentials=host.root_login(), ports=host.ports
        )
        broker = ClusterBroker(store.node_pool(ClusterBroker.ANSWERS), host.ports.clock)
        try:
            yield store, broker
        finally:
            await broker.close()
            await store.close()

    async def _watch_partitions(self) -> None:
        """On a shard's leader: abort the transactions whose records a recovery has lost."""
        while True:
            await asyncio.sleep(PROBE_SECONDS)
            for replica in [each for each in self._replicas() if each.log.may_write]:
                # The records are read later than the partitions. One that has ended since then
                # ignores the abort.
                ends = self._unrecorded(_aborts_of_open_transactions(replica))
                if ends and await self._catalog.is_current():
                    still_open = set(_aborts_of_open_transactions(replica))
                    for end in self._unrecorded(ends):
                        if end in still_open and not replica.is_closed:
                            logger.info(
                                "aborting a Kafka transaction in partition %s, because its record "
                                "was lost in a recovery",
                                end.partition,
                            )
                            replica.submit([end], lambda _: None, is_own=True)

    def _unrecorded(self, ends: Sequence[End]) -> list[End]:
        known = {
            (partition, record.producer, record.serial)
            for _, _, record in (self._unfinished() if ends else ())
            for _, partition in record.partitions
        }
        return [each for each in ends if (each.partition, each.producer, each.serial) not in known]

    async def _watch_members(self) -> None:
        """On the store's leader: empty the groups whose members have had no gateway to talk to.

        While any node has a gateway, the coordinator there hears their heartbeats, and expels them.
        """
        loop = asyncio.get_running_loop()
        served_at = loop.time()
        while True:
            await asyncio.sleep(PROBE_SECONDS)
            groups = list(local_keys(self._host.machine, ACTIVE_GROUPS))
            has_gateways = (
                await self._has_gateways() if self._host.store.leads and groups else [True]
            )
            if any(has_gateways):
                served_at = loop.time()
                continue
            # If no node is down, no gateway will come back, and the members needn't be waited for.
            longest = math.inf if None in has_gateways else 0.0
            for index in groups:
                with suppress(InvalidRequest):  # the key was not written by a node
                    self._empty_if_silent(index.key, loop.time() - served_at, longest)

    def _empty_if_silent(self, index: bytes, seconds: float, longest: float) -> None:
        key = kafka_key(name_of(ACTIVE_GROUPS, index))
        found = self._host.machine.history.live.get(key)
        sessions = (each.session_ms / 1000 for each in group_record_in(found).members)
        if min(max(sessions, default=0), longest) < seconds:
            unchanged = mod_revision(key) == (found.mod_revision if found else 0)
            self._host.store.propose([Delete(key), Delete(index)], [unchanged])

    async def _has_gateways(self) -> list[bool | None]:
        """Return whether each node has a gateway, up to the first that has; None if it is down."""
        host, found = self._host, list[bool | None]()
        for member in sorted(host.store.configuration.members, key=lambda e: e.id != host.node_id):
            found.append(
                await self._has_gateway(member) if host.peers.is_alive(member.id) else None
            )
            if found[-1]:
                break
        return found

    async def _has_gateway(self, member: Member) -> bool:
        cluster, tls = self._host.cluster_id, self._host.settings.tls
        try:
            status = await probe(member.address, cluster, tls=tls, patience=PROBE_SECONDS)
        except QuorateError, OSError:
            return True  # it is up, and may have one
        return "kafka" in status.gateways

    def _unfinished(self) -> Iterable[tuple[str, int, Transaction]]:
        """Yield the name, the revision and the record of each transaction that has not ended."""
        for each in local_keys(self._host.machine, UNFINISHED):
            name = name_of(UNFINISHED, each.key)
            found = self._host.machine.history.live.get(key_of(TRANSACTIONS, name))
            if found is not None and (record := _record_in(found)):
                yield name, found.mod_revision, record


def _record_in(found: KeyValue) -> Transaction | None:
    try:
        return decode_transaction(found.value)
    except msgspec.DecodeError, ValueError:  # the key was not written by a node
        return None


def _aborts_of_open_transactions(replica: ShardReplica) -> list[End]:
    machine = replica.storage.shard.machine
    return [
        End(partition, *each, commits=False)
        for partition, state in machine.partitions.items()
        if state.open
        for each in machine.open_transactions(partition)
    ]
