"""A client that sends single requests, encoded by kafka-python, and does not retry by itself."""

from __future__ import annotations

import socket
import ssl
import time
from collections import deque
from itertools import count
from typing import Any, Final, Self

from tests.codecs.kafka.other_codec import class_of, decode_response, encode_request
from tests.waiting import PATIENCE_SECONDS

from quorate.codecs.kafka.batches import NO_PRODUCER, BatchBuilder, place_of, records_of, split
from quorate.codecs.kafka.requests import APIS

LONG_MS: Final = 600_000
"""A timeout that no test reaches."""
USUAL_VERSIONS: Final = {
    "Fetch": 12,
    "DeleteTopics": 5,
    "OffsetFetch": 7,
    "FindCoordinator": 3,
    "SyncGroup": 4,
    "DescribeGroups": 5,
    "Produce": 10,
    "EndTxn": 4,
    "TxnOffsetCommit": 3,
}
"""Later ones have ids for names, lists for single values, or the second kind of transactions."""


def batch(*values: bytes, by: tuple[int, int] = (NO_PRODUCER, -1), sequence=-1, **more) -> bytes:
    builder = BatchBuilder()
    for value in values:
        builder.add(b"key", value, (), more.get("time", 1_000))
    return builder.build(*by, sequence, more.get("attributes", 0))


def values_of(partition: Any) -> list[bytes]:
    return [record[3] for each in split(bytes(partition.records)) for record in records_of(each)]


class Wire:
    def __init__(self, address: str, tls: ssl.SSLContext | None = None) -> None:
        host, port = address.rsplit(":", 1)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                self.socket = socket.create_connection((host, int(port)), PATIENCE_SECONDS)
                break
            except ConnectionRefusedError:  # a node listens here a moment after its start
                assert time.monotonic() < deadline
                time.sleep(0.05)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self._file = self.socket.makefile("rb")
        self._numbers = count()
        self._sent: deque[tuple[str, int, int]] = deque()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()
        self.socket.close()

    def send(self, api: str, version: int | None = None, **values: Any) -> None:
        if version is None:
            version = USUAL_VERSIONS.get(api) or APIS[class_of(f"{api}Request").API_KEY].last
        number = next(self._numbers)
        self.socket.sendall(encode_request(api, version, number, values))
        if values.get("acks") != 0:
            self._sent.append((api, version, number))

    def frame(self) -> bytes:
        size = self._file.read(4)
        if not size:
            raise ConnectionResetError
        return self._file.read(int.from_bytes(size))

    def receive(self) -> Any:
        api, version, number = self._sent.popleft()
        response = decode_response(api, version, self.frame())
        assert response.header.correlation_id == number
        return response

    def ask(self, api: str, version: int | None = None, **values: Any) -> Any:
        self.send(api, version, **values)
        return self.receive()

    def is_closed(self) -> bool:
        try:
            self.frame()
        except ConnectionError, ssl.SSLError:
            return True
        return False

    def log_in(self, mechanism: str, message: str) -> int:
        assert self.ask("SaslHandshake", mechanism=mechanism).error_code == 0
        return self.ask("SaslAuthenticate", auth_bytes=message.encode()).error_code

    def create(self, name: str, partitions: int = 1, configs: Any = (), **more: Any) -> int:
        listed = [{"name": key, "value": value} for key, value in dict(configs).items()]
        topic = {"name": name, "num_partitions": partitions, "replication_factor": -1}
        checks = more.pop("validate_only", False)
        topics = [{**topic, "configs": listed, **more}]
        return self.ask("CreateTopics", topics=topics, validate_only=checks).topics[0].error_code

    def metadata(self, name: str, *, creates: bool = False) -> Any:
        asked = self.ask("Metadata", topics=[{"name": name}], allow_auto_topic_creation=creates)
        return asked.topics[0]

    def send_batch(self, topic: str, data: bytes, index: int = 0, acks: int = -1) -> None:
        topics = [{"name": topic, "partition_data": [{"index": index, "records": data}]}]
        self.send("Produce", acks=acks, topic_data=topics)

    def produced(self) -> Any:
        return self.receive().responses[0].partition_responses[0]

    def produce(self, topic: str, data: bytes, index: int = 0, acks: int = -1) -> Any:
        self.send_batch(topic, data, index, acks)
        return self.produced()

    def send_fetch(self, topic: str, offsets: dict[int, int], **more: Any) -> None:
        reads = [
            {"partition": index, "fetch_offset": offset, "partition_max_bytes": 2**20}
            for index, offset in offsets.items()
        ]
        self.send("Fetch", topics=[{"topic": topic, "partitions": reads}], **more)

    def fetch(self, topic: str, offset: int = 0, index: int = 0, **more: Any) -> Any:
        self.send_fetch(topic, {index: offset}, **more)
        return self.receive().responses[0].partitions[0]

    def batches(self, topic: str, index: int = 0, **more: Any) -> list[bytes]:
        """Read a partition to its end. One fetch may give only a part."""
        found: list[bytes] = []
        while True:
            offset = place_of(found[-1], 0)[1] if found else 0
            some = split(bytes(self.fetch(topic, offset, index, **more).records))
            if not some:
                return found
            found += some

    def read(self, topic: str, index: int = 0, **more: Any) -> list[bytes]:
        return [each[3] for data in self.batches(topic, index, **more) for each in records_of(data)]

    def offset_at(self, topic: str, timestamp: int, **more: Any) -> int:
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
        return self.ask("ListOffsets", topics=topics, **more).topics[0].partitions[0].offset

    def send_join(self, group: str, member: str = "", session_ms: int = LONG_MS, **more) -> None:
        self.send(
            "JoinGroup",
            more.pop("version", 3),
            group_id=group,
            member_id=member,
            session_timeout_ms=session_ms,
            rebalance_timeout_ms=LONG_MS,
            protocol_type="consumer",
            protocols=[{"name": "range", "metadata": more.pop("metadata", b"")}],
            **more,
        )

    def join(self, group: str, **more: Any) -> dict[str, Any]:
        """Become a group's only member, and return the fields by which that names itself."""
        self.send_join(group, **more)
        joined = self.receive()
        assert joined.error_code == 0
        who = {"group_id": group, "member_id": joined.member_id}
        who["generation_id"] = joined.generation_id
        self.ask(
            "SyncGroup", **who, assignments=[{"member_id": joined.member_id, "assignment": b"a"}]
        )
        return who

    def commit(self, topic: str, offset: int, metadata: str = "", **who: Any) -> int:
        who["generation_id_or_member_epoch"] = who.pop("generation_id", -1)
        answer = self.ask("OffsetCommit", topics=offsets(topic, offset, metadata), **who)
        return answer.topics[0].partitions[0].error_code

    def committed(self, group: str, topic: str, **more: Any) -> Any:
        topics = [{"name": topic, "partition_indexes": [0]}]
        return (
            self.ask("OffsetFetch", group_id=group, topics=topics, **more).topics[0].partitions[0]
        )

    def describe(self, group: str) -> Any:
        return self.ask("DescribeGroups", groups=[group]).groups[0]

    def init(self, name: str, timeout_ms: int = LONG_MS, **more: Any) -> dict[str, Any]:
        """Take a transactional id, and return the fields by which its producer names itself."""
        got = self.ask(
            "InitProducerId", transactional_id=name, transaction_timeout_ms=timeout_ms, **more
        )
        assert got.error_code == 0
        owner = {"producer_id": got.producer_id, "producer_epoch": got.producer_epoch}
        return {"transactional_id": name, **owner}

    def add_partition(self, topic: str, owner: dict[str, Any]) -> int:
        added = self.ask("AddPartitionsToTxn", topics=[{"name": topic, "partitions": [0]}], **owner)
        return added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code

    def send_in(self, owner: dict[str, Any], topic: str, value: bytes, sequence: int = 0) -> int:
        by = owner["producer_id"], owner["producer_epoch"]
        return self.produce(
            topic, batch(value, by=by, sequence=sequence, attributes=0x10)
        ).error_code

    def end(self, owner: dict[str, Any], *, commits: bool) -> int:
        return self.ask("EndTxn", committed=commits, **owner).error_code


def offsets(topic: str, offset: int, metadata: str = "") -> list[dict[str, Any]]:
    partition = {"partition_index": 0, "committed_offset": offset, "committed_metadata": metadata}
    return [{"name": topic, "partitions": [partition]}]
