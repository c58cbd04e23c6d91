"""The drivers find their files for TLS in the environment, as commands do."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing

import pytest
import sqlalchemy
import trustme
from sqlalchemy.ext.asyncio import create_async_engine
from tests.engines.certificates import certificate
from tests.gateways.zookeeper.ensembles import Nodes

import quorate.sql
from quorate import TlsConfig
from quorate.cli.options import TLS_FILES

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, TlsConfig]]:
    directory = tmp_path_factory.mktemp("secured")
    tls, nodes = certificate(trustme.CA(), directory, "node1"), Nodes(directory / "nodes", 1)
    files = (f"--tls-{name}={getattr(tls, name)}" for name in TLS_FILES)
    nodes.cluster.nodes[0].start(*files)
    try:
        with quorate.Client(nodes.cluster.url, tls=tls, timeout=60) as client:
            client.database("shop").execute("CREATE TABLE t AS SELECT 7")
        yield nodes.cluster.url, tls
    finally:
        nodes.kill_all()


@pytest.fixture(autouse=True)
def environment(secured: tuple[str, TlsConfig], monkeypatch: pytest.MonkeyPatch) -> None:
    url, tls = secured
    monkeypatch.setenv("QUORATE_URL", url)
    for name in TLS_FILES:
        monkeypatch.setenv(f"QUORATE_TLS_{name.upper()}", getattr(tls, name))


def test_a_connection_uses_the_environment() -> None:
    with closing(quorate.sql.connect("quorate:///shop")) as connection:
        assert connection.execute("SELECT * FROM t").fetchall() == [(7,)]


def test_an_async_engine_uses_the_environment() -> None:
    async def test() -> None:
        engine = create_async_engine("quorate:///shop")
        try:
            async with engine.connect() as connection:
                assert await connection.scalar(sqlalchemy.text("SELECT * FROM t")) == 7
        finally:
            await engine.dispose()

    asyncio.run(test())


def test_the_argument_goes_before_the_environment(
    secured: tuple[str, TlsConfig], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_TLS_KEY", "missing.key")
    engine = sqlalchemy.create_engine("quorate:///shop", connect_args={"tls": secured[1]})
    try:
        with engine.connect() as connection:
            assert connection.scalar(sqlalchemy.text("SELECT * FROM t")) == 7
    finally:
        engine.dispose()
