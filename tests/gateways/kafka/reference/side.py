"""One of the two brokers of a comparison. Its answers have only what both must agree on.

Each broker gives out its own ids of producers, members and topics. A side numbers them in the order
of their first appearance, and translates these numbers back in requests.
"""

from __future__ import annotations

import select
import uuid
from collections import defaultdict
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.gateways.kafka.reference.brokers import USERS, connect
from tests.gateways.kafka.reference.differences import differs
from tests.waiting import until

from quorate.codecs.kafka import batches

Edit = Callable[[dict[str, Any]], Any]
BUSY = {14, 15, 16, 19, 51}
"""After these codes, clients repeat a request."""
IDS = {
    "producer_id": "producer",
    "producer_id_filters": "producer",
    "member_id": "member",
    "leader": "member",
    "topic_id": "topic",
}
NO_IDS = (-1, "", None, uuid.UUID(int=0))
NAMES = {"name", "topic", "index", "partition", "partition_index", "group_id", "key"}
NAMES |= {"resource_name", "transactional_id", "member_id"}
"""All that counts beside an error."""
OWN = {
    *("throttle_time_ms", "error_message", "documentation", "synonyms", "cluster_id", "log_dir"),
    *("host", "port", "node_id", "broker_id", "leader_id", "controller_id", "rack"),
    *("transaction_start_time_ms", "last_timestamp", "coordinator_epoch", "partition_size"),
    *("total_bytes", "usable_bytes", "cluster_authorized_operations"),
    # Hints in tagged fields, which a broker may leave out.
    *("current_leader", "node_endpoints", "diverging_epoch", "snapshot_id"),
    "topic_config_error_code",
}
"""Fields that say nothing that could be the same on two brokers."""
ON_NEWEST_CONNECTION = {"AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"}
COUNTED = {"replica_nodes", "isr_nodes", "offline_replicas"}


class Batch(NamedTuple):
    """A batch of a producer that a side has to translate."""

    records: tuple[tuple[bytes | None, bytes | None, int], ...]
    """The key, the value and the time of each."""
    producer: int = -1
    epoch: int = -1
    sequence: int = -1
    attributes: int = 0
    is_damaged: bool = False


def codes_in(answer: Any) -> set[int]:
    if isinstance(answer, list):
        return {code for each in answer for code in codes_in(each)}
    if not isinstance(answer, dict):
        return set()
    own = {value for name, value in answer.items() if name.endswith("error_code")}
    return (own | codes_in(list(answer.values()))) - {0}


class Side:
    def __init__(self, address: str) -> None:
        self.address = address
        self.wires = {user: connect(address, user) for user in USERS}
        self._ids: defaultdict[str, list[Any]] = defaultdict(list)
        self._producing: str | None = None

    def close(self) -> None:
        for wire in self.wires.values():
            wire.__exit__()

    def ask(
        self, user: str, api: str, version: int, values: dict[str, Any], edit: Edit | None = None
    ) -> dict[str, Any]:
        """Return an answer. `edit` changes it before its ids are numbered."""
        answers = []
        if api in ON_NEWEST_CONNECTION:
            self._take_over_producers(user)

        def is_answered() -> bool:
            response = self.wires[user].ask(api, version, **self.translated(values))
            answers.append(response.to_dict(json=False))
            return not codes_in(answers[-1]) & BUSY

        until(is_answered)
        if edit is not None:
            edit(answers[-1])
        return self.plain(answers[-1])

    def _take_over_producers(self, user: str) -> None:
        """Give up the connection that producers have used, and go on with a newer one of `user`.

        The gateway closes a producer's older connection, and that may arrive after its answer.
        """
        if self._producing not in (None, user) and differs("A delayed commit"):
            for each in (self._producing, user):
                self.wires[each].__exit__()
                self.wires[each] = connect(self.address, each)
        self._producing = user

    def send(self, connection: str, api: str, version: int, values: dict[str, Any]) -> None:
        """Send a request that may wait, on a connection of its own."""
        if connection not in self.wires:
            self.wires[connection] = connect(self.address, "root")
        self.wires[connection].send(api, version, **self.translated(values))

    def has_answered(self, connection: str) -> bool:
        return bool(select.select([self.wires[connection].socket], [], [], 0)[0])

    def receive(self, connection: str) -> dict[str, Any]:
        return self.plain(self.wires[connection].receive().to_dict(json=False))

    def translated(self, value: Any, name: str = "") -> Any:
        if isinstance(value, Batch):
            return self._encoded(value)
        if isinstance(value, dict):
            return {key: self.translated(each, key) for key, each in value.items()}
        if isinstance(value, list):
            return [self.translated(each, name) for each in value]
        known = self._ids[IDS[name]] if name in IDS else []
        return known[value] if isinstance(value, int) and 0 <= value < len(known) else value

    def _encoded(self, batch: Batch) -> bytes:
        builder = batches.BatchBuilder()
        for key, value, time in batch.records:
            builder.add(key, value, (("h", key),), time)
        producer = self.translated(batch.producer, "producer_id")
        data = builder.build(producer, batch.epoch, batch.sequence, batch.attributes)
        return data[:-1] + bytes([data[-1] ^ batch.is_damaged])

    def plain(self, value: Any, name: str = "") -> Any:
        if isinstance(value, list):
            items = [self.plain(each, name) for each in sorted(value, key=_name_of)]
            return len(items) if name in COUNTED else sorted(items, key=repr)
        if isinstance(value, dict):
            return self._plain_struct(value)
        if name in IDS and value not in NO_IDS:
            known = self._ids[IDS[name]]
            if value not in known:
                known.append(value)
            return known.index(value)
        return bytes(value) if isinstance(value, bytearray | memoryview) else value

    def _plain_struct(self, struct: dict[str, Any]) -> dict[str, Any]:
        if struct.get("error_code"):
            # Member ids count only where they are given out, and the names that were asked for.
            unwanted = set() if struct["error_code"] == 79 else {"member_id"}
            struct = {
                k: each for k, each in struct.items() if k in {*NAMES, "error_code"} - unwanted
            }
        elif "records" in struct:
            aborted = struct.pop("aborted_transactions") or []
            struct["records"] = _as_consumed(bytes(struct["records"] or b""), aborted)
        if struct.get("log_append_time_ms", -1) > 0:
            struct["log_append_time_ms"] = "stamped"
        if struct.get("protocol_type") == "" and differs("A group without members"):
            struct["protocol_type"] = "consumer"
        if "authorized_operations" in struct:  # groups have no configs here
            struct["authorized_operations"] = set(struct["authorized_operations"] or ()) - {10, 11}
        if "config_source" in struct and differs("Unset topic configs"):
            is_set = struct.pop("config_source") == 1
            struct = struct if is_set else {}
        plain = {key: self.plain(each, key) for key, each in struct.items() if key not in OWN}
        if plain.get("configs"):
            plain["configs"] = [each for each in plain["configs"] if each]
        return plain


def _name_of(value: Any) -> str:
    return str(value.get("name")) if isinstance(value, dict) else ""


def _as_consumed(data: bytes, aborted: list[dict[str, int]]) -> tuple[Any, ...]:
    """Return the messages that a consumer gets from a fetch, by the rules of Java's client."""
    firsts = sorted((each["first_offset"], each["producer_id"]) for each in aborted)
    skipped, messages = set(), []
    for batch in batches.split(data):
        header = batches.header_of(batch)
        while firsts and firsts[0][0] <= header.base_offset + header.last_delta:
            skipped.add(firsts.pop(0)[1])
        if header.attributes & batches.CONTROL:
            skipped.discard(header.producer)
        elif header.producer not in skipped or not header.attributes & batches.TRANSACTIONAL:
            is_stamped = header.attributes & batches.LOG_APPEND_TIME
            messages += [
                (offset, "stamped" if is_stamped else time, *rest, header.attributes)
                for offset, time, *rest in batches.records_of(batch)
            ]
    return tuple(messages)
