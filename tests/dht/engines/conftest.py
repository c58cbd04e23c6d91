"""The engines for maps. Each starts when a test first needs it, and ends with the test's file."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.cli.commands import Done, here
from tests.dht.engines.places import Places

from quorate.dht.client import external, migration
from quorate.local_cluster import LocalCluster


@pytest.fixture(scope="module")
def places(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Places]:
    with ExitStack() as stack:
        yield Places(tmp_path_factory.mktemp("engines"), stack)


@pytest.fixture(params=["cassandra", "mongodb"])
def url(request: pytest.FixtureRequest, places: Places) -> str:
    """An empty keyspace, and then an empty database."""
    return places.new(request.param)


@pytest.fixture
def quorate(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Callable[..., Done]:
    """Runs a command whose moves wait less. The clients in this process follow suit."""
    monkeypatch.setattr(external, "FRESH_SECONDS", 0.1)
    for module in (external, migration):
        monkeypatch.setattr(module, "VALID_SECONDS", 0.3)
    # A command freezes all objects at its start. Here those include the garbage of closed clients.
    monkeypatch.setattr(gc, "freeze", lambda: None)
    return lambda *arguments: here(capsys, *arguments, "--timeout", "60")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    nodes = LocalCluster(tmp_path / "nodes", 3, 0, 0)
    nodes.start()
    try:
        asyncio.run(nodes.ready())
        yield nodes
    finally:
        nodes.stop()
