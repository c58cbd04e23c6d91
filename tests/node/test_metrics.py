"""What a node tells monitoring, and how a client asks for it."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from quorate import AsyncClient, Credentials, Unauthenticated
from quorate.engines.cluster.probe import metrics_at
from quorate.errors import StatementFailed, UnsupportedByEngine
from quorate.kv.requests import AskStatus
from quorate.runtime.monitoring.prometheus import samples_of
from quorate.runtime.transport.connection import Connection

from .conversation import PATIENCE_SECONDS, serving
from .test_accounts import ANN, guarded, url_of


def test_a_client_asks_a_node_for_its_metrics(tmp_path: Path) -> None:
    async def main() -> None:
        async with serving(tmp_path) as node:
            metrics = await metrics_at(node.config.address, patience=PATIENCE_SECONDS)
            assert metrics["quorate_term"] == node.term
            assert metrics["quorate_store_quota_bytes"] == node.machine.limits.quota_bytes

    asyncio.run(main())


def test_requests_and_refusals_are_counted(tmp_path: Path) -> None:
    async def main() -> None:
        async with serving(tmp_path) as node, AsyncClient(url_of(node)) as client:
            await client.kv.put("a", "b")
            before = samples_of(node.metrics())
            await client.kv.put("a", bytes(100_000))
            await client.kv.get("a")
            with pytest.raises(StatementFailed):
                await client.database("shop").execute("SELECT nonsense")
            after = samples_of(node.metrics())
            grown = {name for name, value in after.items() if value > before.get(name, 0)}
            for request in ("write", "read", "sql"):
                assert f'quorate_requests_total{{request="{request}"}}' in grown
                assert f'quorate_request_duration_seconds_count{{request="{request}"}}' in grown
            assert 'quorate_requests_refused_total{reason="statement_failed"}' in grown
            assert 'quorate_requests_refused_total{reason="storage"}' not in grown
            for direction in ("received", "sent"):
                traffic = f"quorate_client_{direction}_bytes_total"
                assert 100_000 < after[traffic] - before[traffic] < 110_000

    asyncio.run(main())


@pytest.mark.slow
def test_only_some_databases_have_metrics_of_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.sql.server.hosted.SHOWN_MAX", 2)

    async def main() -> None:
        async with serving(tmp_path) as node, AsyncClient(url_of(node)) as client:
            for name in "cab":
                await client.database(name).execute("CREATE TABLE t(x)")
            metrics = samples_of(node.metrics())
            shown = [name for name in metrics if name.startswith("quorate_database_size_bytes")]
            assert shown == [f'quorate_database_size_bytes{{database="{name}"}}' for name in "ab"]
            assert metrics["quorate_databases"] == 3

    asyncio.run(main())


@pytest.mark.slow
def test_names_of_databases_and_maps_need_a_login(tmp_path: Path) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, root):
            await root.database("shop").execute("CREATE TABLE t(x)")
            await root.map("users").put("a", b"b")
            address = node.config.address
            known = await metrics_at(address, credentials=ANN, patience=PATIENCE_SECONDS)
            unknown = await metrics_at(address, patience=PATIENCE_SECONDS)
            named = {name for name in known if "shop" in name or "users" in name}
            assert len(named) > 2
            assert unknown.keys() == known.keys() - named

    asyncio.run(main())


@pytest.mark.slow
def test_wrong_credentials_get_no_metrics(tmp_path: Path) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, _):
            address = node.config.address
            wrong = Credentials(user=ANN.user, password="wrong")
            with pytest.raises(Unauthenticated):
                await metrics_at(address, credentials=wrong, patience=PATIENCE_SECONDS)
            metrics = await metrics_at(address, credentials=ANN, patience=PATIENCE_SECONDS)
            assert metrics["quorate_term"] == node.term

    asyncio.run(main())


def test_an_older_node_is_named_as_too_old(tmp_path: Path) -> None:
    async def main() -> None:
        async with serving(tmp_path) as node:

            def answer_as_before(connection: Connection, request: AskStatus) -> None:
                node._parts.requests.send(connection, node.status(request.id))

            node._parts.requests._handlers[AskStatus] = answer_as_before
            with pytest.raises(UnsupportedByEngine, match="upgrade it"):
                await metrics_at(node.config.address, patience=PATIENCE_SECONDS)

    asyncio.run(main())
