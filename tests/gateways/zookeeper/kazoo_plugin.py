"""A plugin of pytest that runs kazoo's own tests on our nodes, and records the outcomes."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from types import ModuleType

import pytest
from kazoo.protocol.connection import ConnectionHandler
from tests.gateways.zookeeper.ensembles import ensemble_under_test
from tests.waiting import until

# kazoo imports them for the certificates of its own servers, which it does not start here.
sys.modules.update({name: ModuleType(name) for name in ("jks", "OpenSSL")})

from kazoo.testing import harness  # noqa: E402  it imports the two modules above

LEFT_OUT = ("gevent_handler", "eventlet_handler", "TestReconfig", "TestSSLClient", "GSSAPI")
"""The same tests with other kinds of threads, and those that need more than a plain server."""
outcomes = {}


class Server:
    """What kazoo's tests ask of a server."""

    def __init__(self, ensemble, number):
        self._ensemble, self._number = ensemble, number
        self.address = ensemble.addresses[number]
        self.client_port = int(self.address.rsplit(":", 1)[1])

    @property
    def running(self):
        return self._ensemble.is_running(self._number)

    def run(self):
        if not self.running:
            self._ensemble.start(self._number)
            self._ensemble.ready()

    def stop(self):
        self._ensemble.kill(self._number)


class Cluster(list):
    """One ensemble serves all tests, so the harness can't hide a fault by starting a new one."""

    def __init__(self, ensemble):
        super().__init__(Server(ensemble, number) for number in ensemble.servers)
        self.start = ensemble.start_all

    def terminate(self):
        pass

    def get_logs(self):
        return []


@pytest.fixture(autouse=True)
def _log_in_after_the_first_request(request, monkeypatch):
    """End a race between two threads of kazoo in its tests of a refused login.

    They expect the error from the first request of `start()`. If the refusal comes before that
    request is queued, `start()` raises a timeout instead.
    """
    if request.node.name == "test_invalid_sasl_auth":
        log_in = ConnectionHandler._authenticate_with_sasl

        def log_in_later(self, *arguments):
            until(lambda: self.client._queue)
            log_in(self, *arguments)

        monkeypatch.setattr(ConnectionHandler, "_authenticate_with_sasl", log_in_later)


def pytest_addoption(parser):
    parser.addoption("--ensemble", type=Path, help="the directory for servers and outcomes")


def pytest_collection_modifyitems(items):
    items[:] = [
        item
        for item in items
        if item.cls
        and issubclass(item.cls, harness.KazooTestHarness)
        and not any(name in item.nodeid for name in LEFT_OUT)
    ]


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session):
    directory = session.config.getoption("ensemble")
    with ensemble_under_test(directory) as ensemble:
        cluster = Cluster(ensemble)
        harness.get_global_cluster = lambda: cluster
        try:
            return (yield)
        finally:
            (directory / "outcomes.json").write_text(json.dumps(outcomes))


def pytest_runtest_logreport(report):
    name = report.nodeid.rpartition("/")[2]
    if outcomes.get(name, "passed") == "passed":
        outcomes[name] = report.outcome
