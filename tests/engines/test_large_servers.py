"""A short test on each server in Java, and on MongoDB. Their contracts run in `make proof`."""

from __future__ import annotations

from contextlib import ExitStack
from itertools import islice

import pytest
from tests.dht.engines.places import Places
from tests.engines.kafka_servers import HOW_TO_GET, JARS, KafkaServers
from tests.files.objects.places import new_place

from quorate import Client

pytestmark = [pytest.mark.system, pytest.mark.peer]


@pytest.mark.parametrize("engine", ["cassandra", "mongodb"])
def test_another_client_finds_the_entries_of_a_map(engine: str, tmp_path) -> None:
    with ExitStack() as stack:
        url = Places(tmp_path, stack).new(engine)
        with Client("memory:", maps=url, timeout=60) as writer:
            stock = writer.map("stock", values=int)
            stock.put("apples", 10)
            stock.put("pears", 3)
            stock.delete("pears")
        with Client("memory:", maps=url, timeout=60) as reader:
            assert dict(reader.map("stock", values=int).items()) == {"apples": 10}


@pytest.mark.skipif(not JARS.exists(), reason=HOW_TO_GET)
def test_another_client_consumes_a_topic_in_kafka(tmp_path) -> None:
    with KafkaServers(tmp_path, 1) as kafka:
        with Client("memory:", streams=kafka.url, timeout=60) as writer:
            for value in (b"tea", b"milk"):
                writer.topic("orders").send(value, key=b"ann")
        with Client("memory:", streams=kafka.url, timeout=60) as reader:
            messages = islice(reader.topic("orders").consume(), 2)
            assert [each.value for each in messages] == [b"tea", b"milk"]


def test_another_client_reads_a_file_in_hdfs(shared_servers, tmp_path) -> None:
    store, place = f"file:{tmp_path}/store", new_place("hdfs", shared_servers, tmp_path)
    content = bytes(range(256)) * 1_000
    with Client(store, files=place, timeout=60) as writer:
        writer.files.write("reports/first", content)
    with Client(store, files=place, timeout=60) as reader:
        assert reader.files.read("reports/first") == content
