"""Kafka Connect in distributed mode copies a file to a topic, and that to another file."""

from __future__ import annotations

import json
import urllib.request
from contextlib import suppress

import pytest
from tests.engines.kafka_servers import SMALL, java, write_properties
from tests.gateways.kafka.programs.observer import numbered
from tests.gateways.zookeeper.programs import Program

from quorate.local_cluster import free_ports

pytestmark = [pytest.mark.system, pytest.mark.soak, pytest.mark.timeout(900)]


class Worker(Program):
    """What connect-distributed.sh runs. All its state is in topics."""

    def __init__(self, home, bootstrap):
        self._url = f"http://127.0.0.1:{free_ports(1)[0]}"
        settings = {
            "bootstrap.servers": bootstrap,
            "group.id": "workers",
            "listeners": self._url,
            "plugin.discovery": "service_load",
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "config.storage.topic": "connect-configs",
            "offset.storage.topic": "connect-offsets",
            "status.storage.topic": "connect-status",
            "exactly.once.source.support": "enabled",
            "offset.flush.interval.ms": 1000,
            # The sink of a killed worker leaves its group sooner.
            "consumer.session.timeout.ms": 15_000,
        }
        home.mkdir()
        file = write_properties(home / "worker.properties", settings)
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        super().__init__(home, *java(main, *SMALL), file)

    def ask(self, path, body=None):
        """Get or put a resource of the REST API. Return None if the worker is not ready."""
        request = urllib.request.Request(
            f"{self._url}/{path}",
            body and json.dumps(body).encode(),
            {"Content-Type": "application/json"},
            method="PUT" if body else "GET",
        )
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=120) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            error.close()
        except OSError:
            pass
        return None

    def task_states(self):
        found = self.ask("connectors?expand=status") or {}
        return [task["state"] for each in found.values() for task in each["status"]["tasks"]]


def test_a_file_is_copied_through_the_loss_of_a_node_and_of_the_worker(brokers, observer, tmp_path):
    source, sink = tmp_path / "source.txt", tmp_path / "sink.txt"

    def append(first, end):
        with source.open("a") as file:
            file.writelines(f"{each}\n" for each in numbered(first, end))

    def has_copied(count):
        with suppress(FileNotFoundError):
            return set(sink.read_text().split()) == set(numbered(0, count))
        return False

    connectors = {
        "source": {
            "connector.class": "FileStreamSource",
            "file": str(source),
            "topic": "lines",
            "exactly.once.support": "required",
            "topic.creation.default.partitions": 3,
            "topic.creation.default.replication.factor": 3,
        },
        "sink": {
            "connector.class": "FileStreamSink",
            "file": str(sink),
            "topics": "lines",
            "consumer.override.isolation.level": "read_committed",
        },
    }
    append(0, 300)
    with Worker(tmp_path / "first", brokers.bootstrap) as worker:
        worker.until(lambda: worker.ask("connectors/source/config", connectors["source"]))
        worker.until(lambda: "lines" in observer.topics())
        worker.until(lambda: worker.ask("connectors/sink/config", connectors["sink"]))
        worker.until(lambda: has_copied(300))
        coordinator = observer.coordinator("workers")
        append(300, 600)
        brokers.kill(coordinator)
        append(600, 900)
        worker.until(lambda: has_copied(900))
        append(900, 1000)

    with Worker(tmp_path / "second", brokers.bootstrap) as worker:
        append(1000, 1200)
        # A sink writes at least once.
        worker.until(lambda: has_copied(1200))
        worker.until(lambda: worker.task_states() == ["RUNNING"] * 2)

    assert observer.values("lines") == numbered(0, 1200)
    assert len(observer.topics()["lines"].partitions) == 3
