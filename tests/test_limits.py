"""The page of limits names the values that the code has."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import Final

import pytest

from quorate.backup import repository, save
from quorate.codecs.kafka import batches, wire
from quorate.dht import change_buffer, functions
from quorate.dht.keys import KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX
from quorate.drivers.mount import locking, metadata
from quorate.engines import postgresql
from quorate.engines.cassandra.schema import LONGEST_TTL_SECONDS, YEAR_2038, YEAR_SECONDS
from quorate.engines.cassandra.settings import BUCKETS_MAX
from quorate.engines.objects.threads import THREADS
from quorate.engines.zookeeper import session, store
from quorate.files import entries
from quorate.files.client import files, links, locks, stage, tree, turns, writers
from quorate.files.objects import collector
from quorate.files.objects.layout import OBJECT_BYTES
from quorate.files.server import garbage_collector
from quorate.gateways import s3
from quorate.gateways.etcd import long_ranges, services, translation, watch_shares
from quorate.gateways.grpc.limits import GrpcLimits
from quorate.gateways.kafka import config_admin
from quorate.gateways.kafka import connection as kafka
from quorate.gateways.kafka import groups as kafka_groups
from quorate.gateways.kafka import offsets as kafka_offsets
from quorate.gateways.kafka import server as kafka_server
from quorate.gateways.libsql import (
    application,
    callers,
    over_http,
    over_websocket,
    requests,
    results,
    statements,
)
from quorate.gateways.libsql.stream import STATEMENT_SECONDS
from quorate.gateways.s3 import server as s3_server
from quorate.gateways.zookeeper import connection as zookeeper
from quorate.gateways.zookeeper.four_letter_words import DUMPED_PATHS_MAX
from quorate.gateways.zookeeper.reads import MULTI_READ_BYTES_MAX
from quorate.hosting.groups import staging
from quorate.kv import growth
from quorate.kv.accounts import NAME_BYTES_MAX
from quorate.kv.compaction import INTERRUPTION_NS
from quorate.kv.scans import WRITE_VISITS_MAX
from quorate.node.clients import client_requests, scan_queue
from quorate.protocol.consumer_groups import machine as coordinator
from quorate.protocol.crdt.operations import DEPTH_MAX
from quorate.recipes import claim, queues
from quorate.runtime import silences, stalls
from quorate.runtime.transport.listener import MAXIMUM_CONNECTIONS, MAXIMUM_HANDSHAKES
from quorate.sorting.guessing import header
from quorate.sql import entry, local
from quorate.sql import names as database_names
from quorate.sql.requests import ROW_BYTES_MAX
from quorate.sql.server.applying import replica
from quorate.sql.server.capture import tables
from quorate.sql.server.reading import change_feed, log_limit, readers, streams
from quorate.sql.server.statements import brief, connection, patterns, private
from quorate.sql.server.writing import write_queue, writer
from quorate.store import transaction_keys
from quorate.store.port import Limits
from quorate.streams import offsets, topics
from quorate.streams.coordinator import transactions as kafka_transactions
from quorate.streams.server import machine as shard
from quorate.transactions import plans, transaction
from quorate.transactions.coordination import results as transaction_results
from quorate.transactions.databases.postgresql import POOLED_LOCK_SECONDS
from quorate.transactions.databases.undo import changes
from quorate.transactions.messages.consumed import PARTITIONS_SAFE
from quorate.transactions.steps import answers
from quorate.transactions.takeover import recovery, suspects
from quorate.transactions.transaction import VOTE_SECONDS
from quorate.tree.znodes import DATA_BYTES_MAX

PAGE: Final = (Path(__file__).parents[1] / "docs/reference/limits.md").read_text()
UNITS: Final = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "days": 24 * 3600}
OURS: Final = Limits()
UPKEEP: Final = (Path(postgresql.__file__).parent / "sql/upkeep.sql").read_text()
(PRUNED_MINUTES,) = map(int, re.findall(r"interval '(\d+) min'", UPKEEP))
(PRUNED_BYTES,) = map(int, re.findall(r"s.written - (\d+)", UPKEEP))
WRITTEN: Final = {
    "a key": [OURS.key_bytes],
    "a value": [OURS.value_bytes],
    "a commit": [OURS.operations_per_commit, OURS.commit_bytes, OURS.commit_depth],
    "keys that a commit's range comparisons and its sorted, filtered or older ranges visit, in "
    "both branches and without the largest of them": [WRITE_VISITS_MAX],
    "reads, or writes, of one client that wait behind ranges over many keys": [scan_queue.JOBS_MAX],
    "one page of a range": [OURS.page_items, OURS.page_bytes],
    "watches of one connection": [OURS.watches_per_connection],
    "client connections of one node": [MAXIMUM_CONNECTIONS],
    "connections of one node that are in their handshake": [MAXIMUM_HANDSHAKES],
    "all keys and their history": [OURS.quota_bytes],
    "history": [OURS.history_seconds, INTERRUPTION_NS / 1e9],
    "a lease": [OURS.lease_ttl_min, OURS.lease_ttl_max],
    "the name of a user, or of a role": [NAME_BYTES_MAX],
    "a key, with the name of its map": [KEY_BYTES_MAX],
    "a value of a map": [VALUE_BYTES_MAX],
    "the result of a function": [functions.RESULT_BYTES_MAX],
    "the time of a function": [functions.SECONDS, functions.ABANDONED_MAX],
    "changed keys that wait for a watcher": [change_buffer.KEYS_MAX, change_buffer.BYTES_MAX],
    "`ttl`, `max_idle`": [round(TTL_MS_MAX / 1000 / 86400 / 365.25 / 1e6)],
    "maps inside maps": [DEPTH_MAX],
    "a value of a database, or a row of a result": [ROW_BYTES_MAX],
    "a value or a row that a statement computes or reads on its way, as with `group_concat`": [
        connection.COMPUTED_BYTES_MAX
    ],
    "columns of a table or a result": [tables.COLUMNS_MAX],
    "parameters of a statement": [statements.PARAMETERS_MAX],
    "a pattern of `REGEXP`": [patterns.PATTERN_MAX],
    "queries of a database that run for more than some tenths of a second, on one node": [
        readers.SLOW_MAX,
        readers.CLIENT_SLOW_MAX,
    ],
    "statements that run on a node's event loop, in one turn": [
        brief.STATEMENTS_MAX,
        brief.STEPS_MAX,
        brief.PAGES_MAX,
        brief.VALUE_BYTES_MAX,
    ],
    "prepared transactions whose commit can be repeated": [replica.COMMITTED_KEPT],
    "writes that `watch` can go back over, with `memory:`": [local.RECENT_MAX],
    "the result of a write that is kept for a retry": [writer.OUTCOME_BYTES_KEPT],
    "the changed rows of one transaction, for `watch`": [change_feed.PART_BYTES_MAX],
    "the result of one call": [connection.RESULT_BYTES_MAX],
    "the changes of a transaction over several databases": [entry.ENTRY_BYTES_MAX],
    "streams of a database, on one node": [streams.STREAMS_MAX],
    "an HTTP client that takes nothing of a response: of S3, the console, libSQL, or etcd's JSON": [
        stalls.STALL_SECONDS
    ],
    "silence of a client that has a snapshot, because its process or its event loop is stopped": [
        silences.SILENCE_SECONDS
    ],
    "SQLite's log of a database, unless that is larger itself": [log_limit.LOG_BYTES_MAX],
    "the wait of a new reader while that log is too long": [
        log_limit.HOLD_SECONDS,
        log_limit.QUERY_HOLD_SECONDS,
    ],
    "silence of a reader while that log is too long": [
        log_limit.SILENCE_SECONDS,
        log_limit.STREAM_SILENCE_SECONDS,
    ],
    "silence of a stream's reader": [streams.SILENCE_SECONDS],
    "silence of a client that loads a file": [staging.CHECK_SECONDS * staging.CHECKS_MAX],
    "silence within a transaction, while others wait": [write_queue.IDLE_SECONDS],
    "connections with temporary tables or a transaction that has only read": [private.PRIVATES_MAX],
    "silence of a transaction that has only read, while others write": [private.SILENCE_SECONDS],
    "temporary tables that survive a failover": [connection.TEMPORARY_BYTES_COPIED],
    "the name of a database": [database_names.NAME_BYTES_MAX],
    "a request of libSQL": [requests.REQUEST_BYTES_MAX, requests.STEPS_MAX],
    "the text of a statement": [statements.STATEMENT_MAX],
    "stored texts of a stream or a WebSocket": [statements.STORED_MAX],
    "the rows of a statement": [connection.RESULT_BYTES_MAX],
    "the time of a statement of libSQL": [STATEMENT_SECONDS],
    "the rows of a response": [results.RESPONSE_BYTES_MAX],
    "streams on one node": [callers.STREAMS_MAX, callers.USER_STREAMS_MAX],
    "streams of one WebSocket": [over_websocket.STREAMS_MAX],
    "bodies of the requests that run on one node": [
        application.BODIES_BYTES_MAX,
        application.SMALL_BODY_BYTES,
    ],
    "silence within the body of a request": [application.BODY_SILENCE_SECONDS],
    "WebSockets of one node": [application.SOCKETS_MAX],
    "silence of a stream that its node holds": [over_http.IDLE_SECONDS],
    "the name of a file or directory": [entries.NAME_BYTES_MAX],
    "a path": [entries.PATH_BYTES_MAX],
    "silence of a client that reads a replaced or removed file": [garbage_collector.GRACE_SECONDS],
    "the extended attributes of a file": [metadata.XATTR_BYTES],
    "locked ranges of a file, on one mount": [locking.RANGES_MAX],
    "locks of a mount that is gone": [locks.LOCK_TTL_SECONDS],
    "in an object store: the writes that a failover may lose": [collector.GRACE_SECONDS],
    "in an object store: what one request writes or reads, within the client's `timeout`": [
        OBJECT_BYTES
    ],
    "in an object store: requests of one client at a time": [THREADS],
    "unpublished bytes of a client that is gone": [writers.TTL_SECONDS],
    "parts of a transaction": [transaction.PARTS_MAX],
    "rows of a local transaction [with undo](../how-to/undo.md)": [changes.ROWS_MAX],
    "steps of a plan": [plans.STEPS_MAX],
    "the result of a transaction, or those of a plan": [transaction_results.BYTES_MAX],
    "plans that a worker runs at a time, and other transactions that it ends": [recovery.AT_ONCE],
    "processes that are lost before [a call runs alone]"
    "(../how-to/transaction-workers.md#a-step-that-kills-its-worker)": [suspects.ALONE_DEATHS],
    "the time that databases take to [prepare](../how-to/transactions-production.md#deadlines)": [
        VOTE_SECONDS
    ],
    "the wait of a branch for a lock, behind a pooler": [POOLED_LOCK_SECONDS],
    "the answer of a service, unpacked": [answers.BYTES_MAX],
    "the pause that a service asks for by `Retry-After`": [answers.RETRY_AFTER_MAX_SECONDS],
    "the name of a transaction": [transaction_keys.NAME_BYTES_MAX],
    "a request of ZooKeeper, with its data": [DATA_BYTES_MAX + 1],
    "the reply to a `multiRead`": [MULTI_READ_BYTES_MAX],
    "the logins of a connection": [zookeeper.LOGINS_BYTES_MAX],
    "replies and events that a client has not taken": [zookeeper.OUTPUT_BYTES_MAX],
    "connections of ZooKeeper's clients on one node": [zookeeper.CONNECTIONS_MAX],
    "calls that stay open, on one node": [services.LASTING_MAX],
    "calls of one connection at the same time": [GrpcLimits().streams],
    "watches of one connection of etcd's clients": [
        watch_shares.CLIENT_WATCHES_MAX,
        watch_shares.CLIENT_SOURCES_MAX,
    ],
    "watches of one user, on one node": [
        watch_shares.WATCHES_MAX,
        client_requests.GATEWAY_CLIENTS * OURS.watches_per_connection,
    ],
    "answers that clients have not read yet, on one node": [long_ranges.UNREAD_BYTES_MAX],
    "a transaction": [translation.OPERATIONS_MAX],
    "PostgreSQL: history": [PRUNED_MINUTES * 60, PRUNED_BYTES],
    "Cassandra: buckets of a map": [BUCKETS_MAX],
    "Cassandra: the `ttl` up to which an expired entry frees its space": [
        LONGEST_TTL_SECONDS / YEAR_SECONDS,
        time.gmtime(YEAR_2038).tm_year,
    ],
    "ephemerals that `dump` names": [DUMPED_PATHS_MAX],
    "ZooKeeper: a key": [store.KEY_BYTES],
    "a message, or a batch": [topics.BATCH_BYTES - batches.PREFIX_BYTES, topics.BATCH_BYTES_MAX],
    "messages of a batch": [batches.RECORDS_MAX],
    "a compressed batch, unpacked": [batches.UNPACKED_BYTES_MAX],
    "partitions": [topics.TOPIC_PARTITIONS_MAX, topics.PARTITIONS_MAX],
    "what they add to the store while the disks are full": [growth.ALLOWANCE_BYTES],
    "what they write while the disks are full": [growth.ALLOWANCE_BYTES, growth.BYTES_PER_SECOND],
    "the name of a consumer group, or a transactional id": [offsets.NAME_BYTES_MAX],
    "partitions that one transaction consumes from": [PARTITIONS_SAFE],
    "directories that move to another top directory, if one has a quota": [stage.DIRECTORIES_MAX],
    "symbolic links on the way to a file": [links.LINKS_MAX],
    "copies of a top directory": [files.COPIES_MAX],
    "the key of an object": [s3.names.KEY_BYTES_MAX],
    "the metadata of an object": [
        s3.object_metadata.META_BYTES_MAX,
        s3.object_metadata.HEADERS_MAX,
        s3.object_metadata.HEADERS_BYTES_MAX,
    ],
    "tags": [s3.object_metadata.TAGS_MAX, s3.buckets.TAGS_MAX],
    "parts of an upload": [s3.uploads.PARTS_MAX, s3.uploads.PART_BYTES_MIN],
    "objects of one deletion": [s3.deleting.OBJECTS_MAX],
    "a page of a listing": [s3.listing.KEYS_MAX],
    "a body that is no object": [s3.body.DOCUMENT_BYTES_MAX],
    "the fields of a form, before its file": [s3.form_data.FIELDS_BYTES_MAX],
    "a header, or an address": [s3_server.FIELD_BYTES_MAX],
    "the life of a signed URL": [s3.signatures.EXPIRES_MAX],
    "the policy of a bucket": [s3.policies.BYTES_MAX],
    "lifecycle rules of a bucket": [
        s3.lifecycle.RULES_MAX,
        s3.lifecycle.BYTES_MAX,
        s3.lifecycle.NEWER_MAX,
    ],
    "the default retention of a bucket": [s3.locks.YEARS_MAX],
    "CORS rules of a bucket": [s3.cors.RULES_MAX, s3.cors.BYTES_MAX],
    "tasks of one client in the line of a semaphore or read-write lock": [claim.QUEUED_MAX],
    "tries of a change while others change the same names": [tree.TRIES, turns.CLAIM_SECONDS],
    "failed tries of an element of a queue": [queues.TRIES],
    "silence of a running backup": [save.TTL_SECONDS, repository.SILENT_MS / 60_000],
    "the heading of a table that is sorted": [header.HEADING_BYTES_MAX],
    "the name of a topic": [topics.NAME_CHARACTERS_MAX],
    "other settings of a topic, from Kafka's clients": [topics.LABELS_BYTES_MAX],
    "pairs of a producer and a partition, of one topic in one shard": [
        shard.PRODUCERS_MAX,
        shard.CROWDED_MS / 60_000,
    ],
    "a request of Kafka": [kafka.PRODUCE_BYTES_MAX, kafka.FRAME_BYTES_MAX, wire.ELEMENTS_MAX],
    "connections of Kafka's clients on one node": [kafka_server.CONNECTIONS_MAX],
    "silence of a Kafka client": [kafka.IDLE_SECONDS, kafka.STALL_SECONDS],
    "groups of Kafka's consumers that are in use": [kafka_groups.GROUPS_MAX],
    "members of such a group": [
        coordinator.MEMBERS_MAX,
        coordinator.MEMBERS_BYTES_MAX,
        coordinator.ASSIGNMENTS_BYTES_MAX,
    ],
    "the metadata of an offset": [kafka_offsets.METADATA_BYTES_MAX],
    "partitions of a transaction of Kafka": [kafka_transactions.PARTITIONS_MAX],
    "offsets of a transaction of Kafka": [
        kafka_transactions.OFFSETS_MAX,
        kafka_transactions.GROUPS_MAX,
    ],
    "the timeout of a transaction of Kafka": [kafka_transactions.TIMEOUT_MS_MAX / 60_000],
    "topics whose configs one request describes": [config_admin.RESOURCES_MAX],
    "ZooKeeper: a value": [store.VALUE_BYTES],
    "ZooKeeper: a commit, with its keys": [session.REQUEST_BYTES_MAX + 1],
}


def amounts(cell: str) -> list[float]:
    """Return the numbers of a text, with their units."""
    found = re.findall(r"([\d.,]*\d)(?: (\w+))?", cell)
    return [float(number.replace(",", "")) * UNITS.get(unit, 1) for number, unit in found]


ROWS: Final = {
    cells[1].strip(): amounts(cells[2])
    for line in PAGE.splitlines()
    if line.startswith("| ") and amounts((cells := line.split("|"))[2])
}


@pytest.mark.parametrize("what", sorted({*WRITTEN, *ROWS}))
def test_each_limit_is_the_one_in_the_code(what: str) -> None:
    assert ROWS[what] == WRITTEN[what]
