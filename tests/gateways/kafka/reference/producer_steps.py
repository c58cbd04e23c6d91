"""What producers do, with and without idempotence and transactions."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from tests.gateways.kafka.reference.comparison import Comparison
from tests.gateways.kafka.reference.differences import differs
from tests.gateways.kafka.reference.group_steps import GroupSteps
from tests.gateways.kafka.reference.side import Batch, codes_in
from tests.gateways.kafka.reference.topic_steps import DAY_MS, SPARE
from tests.gateways.kafka.wire import LONG_MS

from quorate.codecs.kafka.batches import TRANSACTIONAL

NAMES = ("rw-a", "rw-b", "rw-b", "w-", "r-", "no-")


@dataclass
class Producer:
    """A client. It goes on after another one has taken its transactional id."""

    name: str | None
    id: int
    epoch: int
    is_new: bool
    """Whether it speaks the second version of the transaction protocol."""
    sequences: Counter = field(default_factory=Counter)
    sent: list = field(default_factory=list)
    last_end: tuple | None = None

    def renew(self, answer):
        if (answer["producer_id"], answer["producer_epoch"]) != (self.id, self.epoch):
            self.id, self.epoch = answer["producer_id"], answer["producer_epoch"]
            self.sequences.clear()


class ProducerSteps:
    def __init__(self, both: Comparison, groups: GroupSteps) -> None:
        self.both, self.groups, self.topics = both, groups, groups.topics
        self.producers: list[Producer] = []
        self._ended_in_old_epoch = set()
        for name in (None, *NAMES[:2]):
            self.start(name and name + both.suffix, "root")

    def _some_producer(self, *, is_transactional):
        fitting = [each for each in self.producers if bool(each.name) == is_transactional]
        latest = list({each.name: each for each in fitting}.values())
        return self.both.random.choice(self.both.sometimes(latest, fitting))

    def _owner(self, producer):
        epoch = self.both.sometimes(
            producer.epoch, max(producer.epoch - 1, 0), producer.epoch + 1, share=0.06
        )
        number = self.both.sometimes(producer.id, self.producers[0].id, share=0.02)
        return {"transactional_id": producer.name, "producer_id": number, "producer_epoch": epoch}

    def _version(self, api, producer, first_new, lowest=0):
        if producer.is_new:
            return self.both.version(api, first_new)
        return self.both.version(api, lowest, first_new - 1)

    def start(self, name=..., user=None):
        both = self.both
        timeout = LONG_MS
        if name is ...:
            name = both.sometimes(both.name(*NAMES), None)
            timeout = both.sometimes(LONG_MS, 0, 10**9)
        answer = both.ask(
            *("InitProducerId", both.version("InitProducerId"), user or both.user()),
            transactional_id=name,
            transaction_timeout_ms=timeout,
        )
        if not answer["error_code"]:
            is_new = bool(both.versions("EndTxn", 5)) and both.random.random() < 0.5
            owner = answer["producer_id"], answer["producer_epoch"]
            self.producers.append(Producer(name, *owner, is_new))

    def renew_epoch(self):
        both, producer = self.both, self._some_producer(is_transactional=True)
        owner, found = self._owner(producer), self.describe_transaction(producer.name)
        is_stale = owner["producer_epoch"] != found["producer_epoch"]
        if is_stale and found["transaction_state"] == "Ongoing" and differs("A fenced producer"):
            return
        version = both.version("InitProducerId", 3)
        answer = both.ask("InitProducerId", version, transaction_timeout_ms=LONG_MS, **owner)
        if not answer["error_code"]:
            producer.renew(answer)

    def _some_batch(self, *, is_valid=False):
        both, records = self.both, []
        share = 0 if is_valid else 0.05
        for _ in range(both.random.choice((1, 1, 2, 3))):
            # Each key is new, so that compaction removes nothing.
            key = both.sometimes(b"%x" % both.random.getrandbits(64), None, share=share)
            value = both.sometimes(b"value", b"", both.random.randbytes(600), share=share)
            age = both.sometimes(both.random.randrange(10), 2 * DAY_MS, share=share)
            records.append((key, value, both.now_ms - age))
        compression = 0 if is_valid else both.sometimes(0, 1, 2, 3, 4, share=0.3)
        is_damaged = both.sometimes(False, True, share=share / 2)
        return Batch(tuple(records), attributes=compression, is_damaged=is_damaged)

    def _produce(self, version, user, name, place, batch, acks=-1):
        data = [{"index": place[1], "records": batch}]
        topics = [{"name": place[0], "partition_data": data}]
        values = {"transactional_id": name, "acks": acks, "timeout_ms": 60_000}
        if name and differs("A search by time"):
            self.topics.untimed.add(place[0])

        def edit(answer):
            if batch.producer >= 0:  # for a retry, Kafka names a time also in other topics
                del answer["responses"][0]["partition_responses"][0]["log_append_time_ms"]

        answer = self.both.ask("Produce", version, user, edit, topic_data=topics, **values)
        return not codes_in(answer)

    def send(self):
        both, place = self.both, (self.topics.some_topic(), self.topics.some_index())
        version, acks = both.version("Produce", 3), both.sometimes(-1, 1, 1, 2)
        user, batch = both.user(), self._some_batch()
        if acks == 2 and differs("If a request has several errors"):
            user, place, batch = "root", self._working_place(), self._some_batch(is_valid=True)
        self._produce(version, user, None, place, batch, acks)

    def _send_as(self, producer, place, *, is_valid=False):
        both, sequence, epoch = self.both, producer.sequences[place], producer.epoch
        is_sound = is_valid or (producer.name and differs("If a request has several errors"))
        batch = self._some_batch(is_valid=is_sound)
        if not is_valid and (sequence or not differs("A producer's first batch")):
            # After too low a sequence, Kafka refuses the right one too until the transaction ends.
            sequence = both.sometimes(sequence, sequence + 1, sequence + 9 if producer.name else 0)
            epoch = both.sometimes(epoch, max(epoch - 1, 0), epoch + 1, share=0.05)
        attributes = batch.attributes | (TRANSACTIONAL if producer.name else 0)
        batch = batch._replace(
            producer=producer.id, epoch=epoch, sequence=sequence, attributes=attributes
        )
        version = self._version("Produce", producer, 12, 3 if not is_valid else 7)
        user = "root" if is_valid else both.user()
        is_done = self._produce(version, user, producer.name, place, batch)
        if is_done:
            producer.sent.append((version, place, batch))
            if epoch == producer.epoch:
                producer.sequences[place] = max(
                    producer.sequences[place], sequence + len(batch.records)
                )
        return is_done

    def _working_place(self):
        return self.both.name("rw-a", "w-", "r-", "no-"), self.both.sometimes(0, 1, share=0.3)

    def send_idempotently(self):
        self._send_as(self._some_producer(is_transactional=False), self._working_place())

    def send_again(self):
        producer = self._some_producer(is_transactional=self.both.random.random() < 0.5)
        if producer.sent:
            version, place, batch = self.both.random.choice(producer.sent[-7:])
            self._produce(version, "root", producer.name, place, batch)
            self._fill_partitions(producer)

    def send_in_transaction(self):
        both, producer = self.both, self._some_producer(is_transactional=True)
        place = self._working_place()
        if not producer.is_new:
            topics = [
                {"name": place[0], "partitions": [place[1], *both.sometimes([], [SPARE], [9])]}
            ]
            version = both.version("AddPartitionsToTxn")
            values = {"topics": topics, **self._owner(producer)}
            is_skipped = both.random.random() < 0.15
            if is_skipped or codes_in(
                both.ask("AddPartitionsToTxn", version, both.user(), **values)
            ):
                self._send_outside(producer, place)
                return
        self._send_as(producer, place)
        self._fill_partitions(producer)

    def _send_outside(self, producer, place):
        """Send a batch whose partition may not be in the transaction. It repeats no earlier one."""
        batch = self._some_batch(is_valid=True)._replace(attributes=TRANSACTIONAL)
        batch = batch._replace(producer=producer.id, epoch=producer.epoch, sequence=1000)
        self._produce(self.both.version("Produce", 3, 11), "root", producer.name, place, batch)

    def _fill_partitions(self, producer):
        """Write to the partitions of a transaction that have none of its messages."""
        if not producer.name or not differs("A partition without writes"):
            return
        kafka = self.both.theirs
        values = {"transactional_ids": [producer.name]}
        (state,) = kafka.ask("root", "DescribeTransactions", 0, values)["transaction_states"]
        for topic in [each for each in state["topics"] if self.both.suffix in each["topic"]]:
            for index in set(topic["partitions"]) - {SPARE}:
                asked = {"topics": [{"name": topic["topic"], "partition_indexes": [index]}]}
                (found,) = kafka.ask("root", "DescribeProducers", 0, asked)["topics"][0][
                    "partitions"
                ]
                own = [e for e in found["active_producers"] if e["producer_id"] == producer.id]
                if not own or own[0]["current_txn_start_offset"] < 0:
                    current = Producer(producer.name, producer.id, state["producer_epoch"], False)
                    place = topic["topic"], index
                    if own and own[0]["producer_epoch"] == current.epoch:
                        current.sequences[place] = own[0]["last_sequence"] + 1
                    assert self._send_as(current, place, is_valid=True)
                    if current.epoch == producer.epoch:
                        producer.sequences[place] = current.sequences[place]

    def commit_offsets(self):
        both, producer = self.both, self._some_producer(is_transactional=True)
        group, version = self.groups.some_group(), self._version("TxnOffsetCommit", producer, 5)
        if not producer.is_new:
            both.ask(
                *("AddOffsetsToTxn", both.version("AddOffsetsToTxn"), "root"),
                **self._owner(producer)
                | {"producer_epoch": producer.epoch, "producer_id": producer.id},
                group_id=group.name,
            )
        who = self.groups.some_member(group, has_instance=True)
        both.ask(
            *("TxnOffsetCommit", version, both.user()),
            topics=self.groups.some_offsets(has_epoch=version >= 2),
            **(who if version >= 3 else {"group_id": group.name}),
            **self._owner(producer),
        )

    def end(self):
        both, producer = self.both, self._some_producer(is_transactional=True)
        request = self._owner(producer) | {"committed": both.random.random() < 0.7}
        if producer.last_end:  # a retry, or a request that the network has delayed
            request = both.sometimes(request, producer.last_end, share=0.2)
        producer.last_end = request
        version = self._version("EndTxn", producer, 5)
        if version == 5 and producer.name in self._ended_in_old_epoch:
            current = self.describe_transaction(producer.name)["producer_epoch"]
            if request["producer_epoch"] == current - 1 and differs("A fenced producer"):
                return
        answer = both.ask("EndTxn", version, both.user(), **request)
        if not answer["error_code"]:
            ended = self._ended_in_old_epoch
            (ended.discard if version == 5 else ended.add)(producer.name)
        if "producer_epoch" in answer:
            producer.renew(answer)
        if not producer.is_new and differs("A batch that is retried after its transaction"):
            for each in self.producers:
                each.sent = [] if each.name == producer.name else each.sent
        both.wait_for_markers(producer.name)
        self.groups.compare_all_offsets()

    def describe_transaction(self, name=None):
        both = self.both

        def only_topics(answer):
            for each in answer["transaction_states"]:
                each["topics"] = [e for e in each.get("topics", ()) if both.suffix in e["topic"]]

        if not both.versions("DescribeTransactions"):
            return {"producer_epoch": -1, "transaction_state": "Ongoing"}
        user, name = "root" if name else both.user(), name or both.name(*NAMES)
        answer = both.ask("DescribeTransactions", 0, user, only_topics, transactional_ids=[name])
        return answer["transaction_states"][0]

    def list_transactions(self):
        both = self.both
        version = both.version("ListTransactions")
        states = both.sometimes([], ["Ongoing"], ["Empty", "CompleteCommit", "x"], share=0.5)
        filters = {"state_filters": states}
        filters["producer_id_filters"] = both.sometimes([], [self.producers[-1].id], share=0.3)
        if version >= 1:
            filters["duration_filter"] = both.sometimes(-1, 10**15)

        def only_own(answer):
            own = [e for e in answer["transaction_states"] if both.suffix in e["transactional_id"]]
            answer["transaction_states"] = own

        both.ask("ListTransactions", version, both.user(), only_own, **filters)

    def describe_producers(self):
        asked = {"name": self.topics.some_topic(), "partition_indexes": [self.topics.some_index()]}
        self.both.ask("DescribeProducers", 0, self.both.user(), topics=[asked])
