"""Topics of the blocking client behave like a list for each partition, also over restarts."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import pytest
from aiokafka.partitioner import DefaultPartitioner
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test
from tests.examples import share_of

from quorate import Client, Compacted, InvalidRequest

pytestmark = pytest.mark.slow

BEGINNING = datetime(2030, 1, 1, tzinfo=UTC)
NAMES = st.sampled_from(["a", "b.c"])
GROUPS = st.sampled_from(["g", "ü/ /%"])
TIMES = st.integers(0, 9).map(lambda second: BEGINNING + timedelta(seconds=second))


class Sent(NamedTuple):
    value: bytes | None
    key: bytes
    headers: tuple
    time: datetime

    def __repr__(self) -> str:
        return f"Sent({self.value!r:.20}, {self.key!r}, {self.headers}, {self.time.second})"


MESSAGES = st.builds(
    Sent,
    # Some are so large that the node makes checkpoints, and reads segments.
    st.none() | st.binary(max_size=9) | st.sampled_from([70_000, 900_000]).map(bytes),
    st.binary(max_size=2),
    st.lists(st.tuples(st.text(max_size=2), st.none() | st.binary(max_size=2)), max_size=2).map(
        tuple
    ),
    TIMES,
)


class Lists:
    def __init__(self) -> None:
        self.partitions: list[list[Sent]] = [[], []]
        self.starts = [0, 0]
        self.groups: dict[str, dict[int, int]] = {}

    def add(self, message: Sent) -> tuple[int, int]:
        every = list(range(len(self.partitions)))
        index = DefaultPartitioner()(message.key, every, every)
        self.partitions[index].append(message)
        return index, len(self.partitions[index]) - 1

    def offsets(self, at) -> list[int]:
        pairs = zip(self.partitions, self.starts, strict=True)
        if isinstance(at, datetime):
            return [
                next((n for n, e in enumerate(own) if n >= start and e.time >= at), len(own))
                for own, start in pairs
            ]
        return [start if at == "earliest" else len(own) for own, start in pairs]


def shown(message) -> tuple:
    sent = Sent(message.value, message.key, tuple(message.headers), message.time)
    return message.partition, message.offset, sent


POSITIONS = st.sampled_from(["earliest", "latest"]) | TIMES


class Topics(RuleBasedStateMachine):
    def __init__(self, engine: str) -> None:
        super().__init__()
        self.directory = tempfile.mkdtemp()
        self.url = f"file:{self.directory}" if engine == "file" else "memory:"
        self.client = Client(self.url, timeout=60)
        self.model: dict[str, Lists] = {}

    def teardown(self) -> None:
        self.client.close()
        shutil.rmtree(self.directory)

    def topic(self, name: str):
        return self.client.topic(name, partitions=2)

    @rule(name=NAMES, message=MESSAGES)
    def send(self, name: str, message: Sent) -> None:
        position = self.topic(name).send(**message._asdict())
        assert position == self.model.setdefault(name, Lists()).add(message)

    @rule(
        name=NAMES,
        messages=st.lists(MESSAGES, min_size=1, max_size=12),
        compression=st.sampled_from(["none", "none", "none", "gzip", "snappy", "lz4", "zstd"]),
    )
    def produce(self, name: str, messages: list[Sent], compression: str) -> None:
        with self.topic(name).producer(compression=compression) as producer:
            for message in messages:
                producer.send(**message._asdict())
                self.model.setdefault(name, Lists()).add(message)

    @rule(name=NAMES, start=POSITIONS)
    def read(self, name: str, start) -> None:
        lists = self.model.get(name, Lists())
        read = map(shown, self.topic(name).consume(start=start, wait=False))
        assert sorted(read, key=lambda each: each[0]) == [
            (index, offset, lists.partitions[index][offset])
            for index, first in enumerate(lists.offsets(start))
            for offset in range(first, len(lists.partitions[index]))
        ]

    @rule(name=NAMES, group=GROUPS, size=st.integers(1, 5), rounds=st.integers(1, 9))
    def consume(self, name: str, group: str, size: int, rounds: int) -> None:
        lists = self.model.get(name, Lists())
        offsets = dict(enumerate(lists.starts)) | lists.groups.get(group, {})
        lists.groups[group] = offsets
        if any(offsets[index] < start for index, start in enumerate(lists.starts)):
            with pytest.raises(Compacted):
                list(self.topic(name).consume(group=group, wait=False))
            self.seek(name, group, "earliest")
            return
        with closing(self.topic(name).batches(size, group=group, wait=False)) as batches:
            for number, batch in enumerate(batches, 1):
                assert 1 <= len(batch) <= size
                if number == rounds:
                    return
                for index, offset, sent in map(shown, batch):
                    assert (offset, sent) == (offsets[index], lists.partitions[index][offset])
                    offsets[index] += 1
        assert offsets == dict(enumerate(lists.offsets("latest")))

    @rule(name=NAMES, group=GROUPS, to=POSITIONS)
    def seek(self, name: str, group: str, to) -> None:
        if name not in self.model:
            with pytest.raises(InvalidRequest, match="no topic"):
                self.topic(name).seek(group, to)
            return
        self.topic(name).seek(group, to)
        self.model[name].groups[group] = dict(enumerate(self.model[name].offsets(to)))

    @rule(name=NAMES, before=POSITIONS)
    def trim(self, name: str, before) -> None:
        if name in self.model:
            self.topic(name).trim(before)
            self.model[name].starts = self.model[name].offsets(before)

    @rule(name=NAMES, deletes=st.sampled_from([False, False, True]))
    def add_a_partition_or_delete(self, name: str, *, deletes: bool) -> None:
        if deletes:
            assert self.topic(name).delete() == (self.model.pop(name, None) is not None)
        elif lists := self.model.get(name):
            lists.partitions.append([])
            lists.starts.append(0)
            self.topic(name).configure(partitions=len(lists.starts))

    @rule(restarts=st.sampled_from([False, False, True]))
    def list_all(self, *, restarts: bool) -> None:
        if restarts and self.url != "memory:":
            self.client.close()
            self.client = Client(self.url, timeout=60)
        topics = {e.name: [(p.start, p.end) for p in e.partitions] for e in self.client.topics()}
        assert topics == {
            name: list(zip(each.starts, each.offsets("latest"), strict=True))
            for name, each in self.model.items()
        }
        groups = self.client.consumer_groups()
        assert {(g.name, e.topic, e.partition): e.offset for g in groups for e in g.offsets} == {
            (group, name, index): offset
            for name, lists in self.model.items()
            for group, offsets in lists.groups.items()
            for index, offset in offsets.items()
        }


@pytest.mark.parametrize(
    ("engine", "examples"),
    [
        ("memory", 40),
        pytest.param("file", 8, marks=pytest.mark.slow),
        pytest.param("file", 24, marks=pytest.mark.soak),
    ],
)
def test_topics_are_lists(engine: str, examples: int) -> None:
    chosen = settings(max_examples=share_of(examples), stateful_step_count=50)
    run_state_machine_as_test(lambda: Topics(engine), settings=chosen)


def test_threads_share_a_producer_and_work_in_threads() -> None:
    with Client("memory:") as client:
        topic, handled = client.topic("t", values=int, partitions=3), []
        with topic.producer() as producer:

            def send(key: int) -> None:
                for number in range(2_000):
                    producer.send(number, key=str(key))

            threads = [threading.Thread(target=send, args=(key,)) for key in range(4)]
            for step in (threading.Thread.start, threading.Thread.join):
                for thread in threads:
                    step(thread)

        def handle(message) -> None:
            if not message.value:
                client.kv.put(message.key, "a handler may call the client")
            handled.append((message.key, message.value))

        topic.work(handle, group="g", concurrency=4, wait=False)
    expected = [(b"%d" % key, number) for key in range(4) for number in range(2_000)]
    assert sorted(handled, key=lambda each: each[0]) == expected


@pytest.mark.system
def test_a_producer_that_is_never_closed_sends_all_at_the_exit(tmp_path: Path) -> None:
    program = f"""
import quorate
producer = quorate.Client("file:{tmp_path}", timeout=60).topic("t", values=int).producer()
for number in range(5000):
    producer.send(number)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    with Client(f"file:{tmp_path}", timeout=60) as client:
        assert (client.topic("t").info()).partitions[0].end == 5000
