"""The page of limits names the values that the code has."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import Final

import pytest
from tests.engines.cassandra_driver import LACKS_DRIVER, need_driver

from quorate.backup import repository, save
from quorate.codecs.kafka import batches, wire
from quorate.dht import admission, change_buffer, functions
from quorate.dht.keys import KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX
from quorate.drivers.mount import locking, metadata
from quorate.engines import postgresql
from quorate.engines.objects.threads import THREADS
from quorate.engines.zookeeper import session, store
from quorate.files import entries
from quorate.files.client import files, links, locks, stage, tree, turns, versioning, writers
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
from quorate.ledger import task_metrics
from quorate.ledger.redaction import TRACEBACK_BYTES_MAX
from quorate.ledger.task_records import TASKS_MAX
from quorate.node.clients import client_requests, scan_queue
from quorate.protocol.consumer_groups import machine as coordinator
from quorate.protocol.crdt.operations import DEPTH_MAX
from quorate.recipes import queues
from quorate.recipes.turns import QUEUED_MAX
from quorate.runtime.connections import silences, stalls
from quorate.runtime.transport.listener import MAXIMUM_CONNECTIONS, MAXIMUM_HANDSHAKES
from quorate.sorting.guessing import header
from quorate.sql import entry, local
from quorate.sql import names as database_names
from quorate.sql.local_replica import file, follower, reader
from quorate.sql.requests import ROW_BYTES_MAX
from quorate.sql.server.applying import replica
from quorate.sql.server.capture import tables
from quorate.sql.server.reading import change_feed, log_limit, log_tail, readers, streams
from quorate.sql.server.statements import brief, connection, memory, patterns, private, temporary
from quorate.sql.server.writing import timeouts, writer
from quorate.store import transaction_keys
from quorate.store.port import Limits
from quorate.streams import offsets, topics
from quorate.streams.coordinator import transactions as kafka_transactions
from quorate.streams.server import machine as shard
from quorate.tasks import definition as task_definition
from quorate.tasks import transitions
from quorate.transactions import plans, transaction
from quorate.transactions.coordination import results as transaction_results
from quorate.transactions.databases.postgresql import DEADLOCK_SECONDS, POOLED_LOCK_SECONDS
from quorate.transactions.databases.undo import changes
from quorate.transactions.messages.consumed import PARTITIONS_SAFE
from quorate.transactions.steps import answers
from quorate.transactions.steps.caller import CRASHES_MAX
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
    "key size": [OURS.key_bytes],
    "value size": [OURS.value_bytes],
    "commit size": [OURS.operations_per_commit, OURS.commit_bytes, OURS.commit_depth],
    "keys scanned by a commit's range comparisons and sorted, filtered or historical "
    "ranges, not counting the largest": [WRITE_VISITS_MAX],
    "one client's reads, or writes, queued behind large ranges": [scan_queue.JOBS_MAX],
    "page of a range": [OURS.page_items, OURS.page_bytes],
    "watches per connection": [OURS.watches_per_connection],
    "client connections per node": [MAXIMUM_CONNECTIONS],
    "concurrent handshakes per node": [MAXIMUM_HANDSHAKES],
    "all keys with their history": [OURS.quota_bytes],
    "history": [OURS.history_seconds, INTERRUPTION_NS / 1e9],
    "lease `ttl`": [OURS.lease_ttl_min, OURS.lease_ttl_max],
    "user or role name": [NAME_BYTES_MAX],
    "key size, including the map's name": [KEY_BYTES_MAX],
    "map value size": [VALUE_BYTES_MAX],
    "result of a function": [functions.RESULT_BYTES_MAX],
    "run time of a function": [functions.SECONDS, functions.ABANDONED_MAX],
    "running calls on serial maps, per client and per node": [admission.RUNNING_MAX],
    "changes queued for a watcher": [change_buffer.KEYS_MAX, change_buffer.BYTES_MAX],
    "`ttl`, `max_idle`": [round(TTL_MS_MAX / 1000 / 86400 / 365.25 / 1e6)],
    "nesting in a merging map": [DEPTH_MAX],
    "stored value, or result row": [ROW_BYTES_MAX],
    "intermediate value or row, as in `group_concat`": [memory.COMPUTED_BYTES_MAX],
    "memory of all running statements per node": [memory.HEAP_BYTES_MAX],
    "columns": [tables.COLUMNS_MAX],
    "parameters per statement": [statements.PARAMETERS_MAX],
    "`REGEXP` pattern, with repetitions expanded": [patterns.PATTERN_MAX],
    "concurrent slow queries per database and node": [
        readers.SLOW_MAX,
        readers.CLIENT_SLOW_MAX,
    ],
    "statements on the [fast path](../internals/databases.md#brief-statements)": [
        brief.STATEMENTS_MAX,
        brief.STEPS_MAX,
        brief.PAGES_MAX,
        brief.VALUE_BYTES_MAX,
    ],
    "prepared transactions whose commit can be repeated": [replica.COMMITTED_KEPT],
    "history for `watch` with `memory:`": [local.RECENT_MAX],
    "write result that is kept for a retry": [writer.OUTCOME_BYTES_KEPT],
    "changed rows per transaction, for `watch`": [change_feed.PART_BYTES_MAX],
    "result of one call": [connection.RESULT_BYTES_MAX],
    "changes in a transaction across several databases": [entry.ENTRY_BYTES_MAX],
    "result streams per database and node": [streams.STREAMS_MAX],
    "time that an HTTP client does not read its response": [stalls.STALL_SECONDS],
    "pause of a client that holds a snapshot": [silences.SILENCE_SECONDS],
    "SQLite's write-ahead log": [log_limit.LOG_BYTES_MAX],
    "delay of a new reader while that log is too long": [
        log_limit.HOLD_SECONDS,
        log_limit.QUERY_HOLD_SECONDS,
    ],
    "idle timeout of a reader while that log is too long": [
        log_limit.SILENCE_SECONDS,
        log_limit.STREAM_SILENCE_SECONDS,
    ],
    "idle timeout of a result stream": [streams.SILENCE_SECONDS],
    "pause of a client that loads a file": [staging.CHECK_SECONDS * staging.CHECKS_MAX],
    "idle timeout of a write transaction, while others wait": [timeouts.IDLE_SECONDS],
    "connections with temporary tables or a read transaction": [private.PRIVATES_MAX],
    "idle timeout of a read transaction, while others write": [private.SILENCE_SECONDS],
    "temporary tables that survive a failover": [temporary.TEMPORARY_BYTES_COPIED],
    "size of a local replica": [follower.BYTES_MAX],
    "copies for local replicas that a node sends at a time, each from a temporary file": [
        streams.REPLICA_COPIES_MAX
    ],
    "query on a local replica": [reader.STEPS_MAX, reader.CPU_SECONDS_MAX, reader.RESULT_BYTES_MAX],
    "writes that a local replica applies before a query": [file.BRIEF_ENTRIES, file.BRIEF_BYTES],
    "writes that a local replica can catch up with": [log_tail.ENTRY_BYTES_MAX],
    "database name": [database_names.NAME_BYTES_MAX],
    "libSQL request": [requests.REQUEST_BYTES_MAX, requests.STEPS_MAX],
    "statement text": [statements.STATEMENT_MAX],
    "stored SQL per stream or WebSocket": [statements.STORED_MAX],
    "result of a statement": [connection.RESULT_BYTES_MAX],
    "run time of a statement": [STATEMENT_SECONDS],
    "response": [results.RESPONSE_BYTES_MAX],
    "streams per node, except idle ones over HTTP": [callers.STREAMS_MAX, callers.USER_STREAMS_MAX],
    "streams per WebSocket": [over_websocket.STREAMS_MAX],
    "request bodies in progress per node": [
        application.BODIES_BYTES_MAX,
        application.SMALL_BODY_BYTES,
    ],
    "pause within a request body": [application.BODY_SILENCE_SECONDS],
    "WebSockets per node": [application.SOCKETS_MAX],
    "idle timeout of a stream that is tied to a node": [over_http.IDLE_SECONDS],
    "file or directory name": [entries.NAME_BYTES_MAX],
    "path": [entries.PATH_BYTES_MAX],
    "pause of a client that reads a replaced or removed file": [garbage_collector.GRACE_SECONDS],
    "extended attributes per file": [metadata.XATTR_BYTES],
    "locked ranges per file and mount": [locking.RANGES_MAX],
    "locks of a dead mount": [locks.LOCK_TTL_SECONDS],
    "object store: writes that the store may lose in a failover": [collector.GRACE_SECONDS],
    "object store: data per request, within the `timeout`": [OBJECT_BYTES],
    "object store: concurrent requests per client": [THREADS],
    "unpublished data of a dead client": [writers.TTL_SECONDS],
    "a task's arguments": [task_definition.ARGUMENT_BYTES_MAX],
    "a task's result": [transitions.RESULT_BYTES_MAX],
    "tasks in a queue, finished ones included": [TASKS_MAX],
    "tries of a task that die with their process": [transitions.CRASHES_MAX],
    "queues with metrics of their own": [task_metrics.NAMED_MAX],
    "a task's name": [task_definition.NAME_CHARACTERS_MAX],
    "a stored traceback": [TRACEBACK_BYTES_MAX],
    "child processes that a step or an undo ends": [CRASHES_MAX],
    "parts per transaction": [transaction.PARTS_MAX],
    "rows per local transaction with undo": [changes.ROWS_MAX],
    "steps per plan": [plans.STEPS_MAX],
    "results of a transaction or plan": [transaction_results.BYTES_MAX],
    "concurrent plans, and other transactions, per worker": [recovery.AT_ONCE],
    "worker crashes before a call runs alone": [suspects.ALONE_DEATHS],
    "time to prepare, without a `timeout`": [VOTE_SECONDS],
    "lock wait behind a pooler, without `lock_timeout`": [POOLED_LOCK_SECONDS],
    "lock wait in PostgreSQL with several branches, without a `timeout` or `lock_timeout`": [
        DEADLOCK_SECONDS
    ],
    "response of a service, decompressed": [answers.BYTES_MAX],
    "`Retry-After`": [answers.RETRY_AFTER_MAX_SECONDS],
    "transaction name": [transaction_keys.NAME_BYTES_MAX],
    "ZooKeeper request, with its data": [DATA_BYTES_MAX + 1],
    "response to `multiRead`": [MULTI_READ_BYTES_MAX],
    "logins per connection": [zookeeper.LOGINS_BYTES_MAX],
    "unread responses and events": [zookeeper.OUTPUT_BYTES_MAX],
    "ZooKeeper connections per node": [zookeeper.CONNECTIONS_MAX],
    "open streaming calls per node": [services.LASTING_MAX],
    "concurrent calls per connection": [GrpcLimits().streams],
    "etcd watches per connection": [
        watch_shares.CLIENT_WATCHES_MAX,
        watch_shares.CLIENT_SOURCES_MAX,
    ],
    "etcd watches per user and node": [
        watch_shares.WATCHES_MAX,
        client_requests.GATEWAY_CLIENTS * OURS.watches_per_connection,
    ],
    "unread responses per node": [long_ranges.UNREAD_BYTES_MAX],
    "etcd transaction": [translation.OPERATIONS_MAX],
    "PostgreSQL: history": [PRUNED_MINUTES * 60, PRUNED_BYTES],
    "ephemerals listed by `dump`": [DUMPED_PATHS_MAX],
    "ZooKeeper: key size": [store.KEY_BYTES],
    "message or batch": [topics.BATCH_BYTES - batches.PREFIX_BYTES, topics.BATCH_BYTES_MAX],
    "messages per batch": [batches.RECORDS_MAX],
    "batch after decompression": [batches.UNPACKED_BYTES_MAX],
    "partitions": [topics.TOPIC_PARTITIONS_MAX, topics.PARTITIONS_MAX],
    "growth of the store": [growth.ALLOWANCE_BYTES],
    "write rate": [growth.ALLOWANCE_BYTES, growth.BYTES_PER_SECOND],
    "group name or transactional id": [offsets.NAME_BYTES_MAX],
    "partitions that a transaction consumes from": [PARTITIONS_SAFE],
    "subdirectories moved between top directories with a quota": [stage.DIRECTORIES_MAX],
    "files in a directory that moves or ends under versioning": [versioning.NAMES_MAX],
    "symbolic links in a path": [links.LINKS_MAX],
    "copies of a top directory": [files.COPIES_MAX],
    "object key": [s3.names.KEY_BYTES_MAX],
    "object metadata": [
        s3.object_metadata.META_BYTES_MAX,
        s3.object_metadata.HEADERS_MAX,
        s3.object_metadata.HEADERS_BYTES_MAX,
    ],
    "tags": [s3.object_metadata.TAGS_MAX, s3.buckets.TAGS_MAX],
    "parts per upload": [s3.uploads.PARTS_MAX, s3.uploads.PART_BYTES_MIN],
    "objects per delete request": [s3.deleting.OBJECTS_MAX],
    "keys per listing page": [s3.listing.KEYS_MAX],
    "request body other than an object": [s3.body.DOCUMENT_BYTES_MAX],
    "form fields before the file": [s3.form_data.FIELDS_BYTES_MAX],
    "header or URL": [s3_server.FIELD_BYTES_MAX],
    "lifetime of a presigned URL": [s3.signatures.EXPIRES_MAX],
    "bucket policy": [s3.policies.BYTES_MAX],
    "lifecycle rules": [
        s3.lifecycle.RULES_MAX,
        s3.lifecycle.BYTES_MAX,
        s3.lifecycle.NEWER_MAX,
    ],
    "default retention": [s3.locks.YEARS_MAX],
    "CORS rules": [s3.cors.RULES_MAX, s3.cors.BYTES_MAX],
    "one client's tasks queued for a semaphore or read-write lock": [QUEUED_MAX],
    "retries while others change the same names": [tree.TRIES, turns.CLAIM_SECONDS],
    "failures of a queued job": [queues.TRIES],
    "pause of a running backup": [save.TTL_SECONDS, repository.SILENT_MS / 60_000],
    "header of a sorted table": [header.HEADING_BYTES_MAX],
    "topic name": [topics.NAME_CHARACTERS_MAX],
    "other Kafka configs of a topic": [topics.LABELS_BYTES_MAX],
    "producer-partition pairs per topic and shard": [
        shard.PRODUCERS_MAX,
        shard.CROWDED_MS / 60_000,
    ],
    "Kafka request": [kafka.PRODUCE_BYTES_MAX, kafka.FRAME_BYTES_MAX, wire.ELEMENTS_MAX],
    "Kafka connections per node": [kafka_server.CONNECTIONS_MAX],
    "idle timeout of a Kafka client": [kafka.IDLE_SECONDS, kafka.STALL_SECONDS],
    "active groups": [kafka_groups.GROUPS_MAX],
    "members per group": [
        coordinator.MEMBERS_MAX,
        coordinator.RECORD_BYTES_MAX,
    ],
    "offset metadata": [kafka_offsets.METADATA_BYTES_MAX],
    "partitions per transaction": [kafka_transactions.PARTITIONS_MAX],
    "offsets per transaction": [
        kafka_transactions.OFFSETS_MAX,
        kafka_transactions.GROUPS_MAX,
    ],
    "transaction timeout": [kafka_transactions.TIMEOUT_MS_MAX / 60_000],
    "topics per `DescribeConfigs`": [config_admin.RESOURCES_MAX],
    "ZooKeeper: value size": [store.VALUE_BYTES],
    "ZooKeeper: commit size": [session.REQUEST_BYTES_MAX + 1],
}
if not LACKS_DRIVER:
    from quorate.engines.cassandra.schema import LONGEST_TTL_SECONDS, YEAR_2038, YEAR_SECONDS
    from quorate.engines.cassandra.settings import BUCKETS_MAX

    WRITTEN["Cassandra: buckets per map"] = [BUCKETS_MAX]
    WRITTEN["Cassandra: `ttl` that frees its space"] = [
        LONGEST_TTL_SECONDS / YEAR_SECONDS,
        time.gmtime(YEAR_2038).tm_year,
    ]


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
    if what.startswith("Cassandra"):
        need_driver()
    assert ROWS[what] == WRITTEN[what]
