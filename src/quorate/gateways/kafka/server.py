"""Starts the gateway of a node. Nodes import this when its first client has connected."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Sequence
from functools import partial
from itertools import count
from typing import Final

from quorate.codecs.kafka import requests
from quorate.gateways.kafka import config_admin, membership, positions, topic_admin
from quorate.gateways.kafka.brokers import Brokers
from quorate.gateways.kafka.callers import CONNECTIONS_MAX, Caller
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.connection import Connection, Handler
from quorate.gateways.kafka.errors import DisconnectError
from quorate.gateways.kafka.fetch import fetch
from quorate.gateways.kafka.group_admin import GroupAdmin
from quorate.gateways.kafka.groups import Groups
from quorate.gateways.kafka.metadata import MetadataApi
from quorate.gateways.kafka.offsets import OffsetsApi
from quorate.gateways.kafka.produce import InFlight, ProducePipeline
from quorate.gateways.kafka.replicas import ReplicasApi
from quorate.gateways.kafka.sasl import SaslLogins
from quorate.gateways.kafka.transaction_admin import TransactionAdmin
from quorate.gateways.kafka.transaction_requests import TransactionApi
from quorate.gateways.kafka.transactional_ids import TransactionalIds
from quorate.gateways.kafka.transactional_produce import OpenPartitions
from quorate.gateways.user_clients import UserClients
from quorate.runtime.concurrency.tasks import TaskScope, logged_by
from quorate.runtime.connections.acceptor import Acceptor
from quorate.runtime.monitoring import audit
from quorate.runtime.monitoring.throttled_log import ThrottledLog

BUFFER_BYTES: Final = 512 * 1024
"""A socket is not read while twice as much waits."""
REPLAY_SECONDS: Final = 10.0
SWEEP_SECONDS: Final = 0.5

logger: Final = logging.getLogger("quorate.gateway")


class KafkaGateway:
    """The connections of one node's gateway, and its part as the coordinator."""

    def __init__(self, users: UserClients, port: int) -> None:
        self._users = users
        self._scope = TaskScope(logged_by(logger))
        self._log = ThrottledLog(logger)
        self._catalog = Catalog(users.node)
        self._brokers = Brokers(users, self._catalog, self._scope, port)
        self._groups = Groups(users, self._brokers, self._scope)
        self._transactions = TransactionalIds(users)
        self._logins = SaslLogins(users, self._catalog)
        self._in_flight = InFlight()
        self._handlers = self._topic_handlers() | self._coordinator_handlers()
        self._servers: list[Acceptor] = []
        self._connections: dict[Connection, None] = {}
        self._numbers = count()

    async def start(self, listeners: Sequence[socket.socket], tls: ssl.SSLContext | None) -> None:
        """Accept clients."""
        self._servers = [Acceptor(each, self._new_protocol, tls) for each in listeners]
        self._scope.spawn(self._sweep(), "the sweeper of Kafka's gateway")

    async def close(self) -> None:
        """Close all connections. Clients retry at another node."""
        for server in self._servers:
            server.close()
        self._groups.close()
        await self._scope.close()

    def _new_protocol(self) -> asyncio.Protocol:
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(BUFFER_BYTES), self._accept)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        has_room = len(self._connections) < CONNECTIONS_MAX
        if not has_room or not self._scope.clean_up(self._serve(reader, writer), "a Kafka client"):
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def close() -> None:
            caller.is_closed = True
            writer.transport.abort()

        peer, own = (writer.get_extra_info(each) or ("",) for each in ("peername", "sockname"))
        origin = audit.enter("kafka", writer.get_extra_info("peername"))
        caller = Caller(self._users, next(self._numbers), (peer[0], own[0]), close, origin)
        partitions = OpenPartitions(self._transactions)
        pipeline = ProducePipeline(caller, self._catalog, partitions, self._scope, self._in_flight)
        connection = Connection((reader, writer), caller, self._handlers, self._logins, pipeline)
        self._connections[connection] = None
        try:
            try:
                await self._wait_for_replay()
                self._logins.by_certificate(caller, _common_name(writer))
                await connection.serve()
            except DisconnectError as error:
                self._log.warning(f"closed a Kafka connection: {error}")
            await pipeline.flush()
            await connection.close()
        finally:
            del self._connections[connection]
            self._users.node.logins.release(caller)
            close()

    async def _wait_for_replay(self) -> None:
        """A starting node passes through old states, in which accounts or topics may be missing."""
        try:
            async with asyncio.timeout(REPLAY_SECONDS):
                while not self._users.node.has_replayed:  # noqa: ASYNC110  there is no event for it
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise DisconnectError("this node is still starting") from None

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            for connection in list(self._connections):
                connection.close_if_stalled()
            self._groups.sweep()

    def _topic_handlers(self) -> dict[type, Handler]:
        catalog, partitions = self._catalog, self._users.node.config.kafka_partitions
        metadata = MetadataApi(catalog, self._brokers, partitions)
        replicas = ReplicasApi(catalog, self._brokers)
        return {
            requests.ApiVersionsRequest: metadata.api_versions,
            requests.MetadataRequest: metadata.metadata,
            requests.DescribeClusterRequest: metadata.describe_cluster,
            requests.FindCoordinatorRequest: metadata.find_coordinator,
            requests.DescribeLogDirsRequest: replicas.describe_log_dirs,
            requests.ElectLeadersRequest: replicas.elect_leaders,
            requests.ListPartitionReassignmentsRequest: replicas.list_reassignments,
            requests.FetchRequest: partial(fetch, catalog),
            requests.ListOffsetsRequest: partial(positions.list_offsets, catalog),
            requests.OffsetForLeaderEpochRequest: partial(
                positions.offset_for_leader_epoch, catalog
            ),
            requests.DeleteRecordsRequest: partial(positions.delete_records, catalog),
            requests.CreateTopicsRequest: partial(topic_admin.create_topics, self._users.node),
            requests.CreatePartitionsRequest: topic_admin.create_partitions,
            requests.DeleteTopicsRequest: partial(topic_admin.delete_topics, catalog),
            requests.DescribeConfigsRequest: partial(config_admin.describe_configs, partitions),
            requests.AlterConfigsRequest: config_admin.alter_configs,
            requests.IncrementalAlterConfigsRequest: config_admin.incremental_alter_configs,
        }

    def _coordinator_handlers(self) -> dict[type, Handler]:
        groups = self._groups
        parts = self._catalog, self._brokers, groups
        admin = GroupAdmin(self._users.node, *parts, self._transactions)
        offsets = OffsetsApi(self._users, *parts)
        tools = TransactionAdmin(self._users, self._catalog, self._brokers, self._transactions)
        transactions = TransactionApi(*parts, self._transactions)
        return {
            requests.JoinGroupRequest: partial(membership.join_group, groups),
            requests.SyncGroupRequest: partial(membership.sync_group, groups),
            requests.HeartbeatRequest: partial(membership.heartbeat, groups),
            requests.LeaveGroupRequest: partial(membership.leave_group, groups),
            requests.OffsetCommitRequest: offsets.commit,
            requests.OffsetFetchRequest: offsets.fetch,
            requests.ListGroupsRequest: admin.list_groups,
            requests.DescribeGroupsRequest: admin.describe_groups,
            requests.DeleteGroupsRequest: admin.delete_groups,
            requests.OffsetDeleteRequest: admin.offset_delete,
            requests.InitProducerIdRequest: transactions.init_producer_id,
            requests.AddPartitionsToTxnRequest: transactions.add_partitions,
            requests.AddOffsetsToTxnRequest: transactions.add_offsets,
            requests.TxnOffsetCommitRequest: transactions.commit_offsets,
            requests.EndTxnRequest: transactions.end,
            requests.ListTransactionsRequest: tools.list_transactions,
            requests.DescribeTransactionsRequest: tools.describe_transactions,
            requests.DescribeProducersRequest: tools.describe_producers,
            requests.WriteTxnMarkersRequest: tools.write_markers,
        }


def _common_name(writer: asyncio.StreamWriter) -> str:
    subject = (writer.get_extra_info("peercert") or {}).get("subject", ())
    return next((name for part in subject for kind, name in part if kind == "commonName"), "")


async def serve(
    listeners: Sequence[socket.socket], users: UserClients, tls: ssl.SSLContext | None
) -> KafkaGateway:
    """Answer all clients of the listening sockets, until the result is closed."""
    gateway = KafkaGateway(users, listeners[0].getsockname()[1])
    await gateway.start(listeners, tls)
    return gateway
