"""A dump of a store on PostgreSQL, and every copy of one, harms nothing of its original's."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest
from sqlalchemy import create_engine, text
from tests.ownership.shop import CHARGES, Operator, queue_order, work_off
from tests.ownership.stores import own_database, replace_and_collect
from tests.shared_servers import SharedServers

from quorate import Client, ConfigurationError

pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.peer]


@pytest.fixture
def production(shared_servers: SharedServers) -> Iterator[str]:
    with own_database(shared_servers) as url:
        yield url


@pytest.fixture
def dump(production: str, shared_servers: SharedServers) -> Callable[[], str]:
    """Duplicates production's database, and returns the new URL."""

    def duplicate() -> str:
        name, server = production.rpartition("/")[2], shared_servers.postgresql()
        engine = create_engine(f"postgresql+psycopg://{server}", isolation_level="AUTOCOMMIT")
        with engine.connect() as connection:
            connection.execute(text(f"CREATE DATABASE {name}_dump TEMPLATE {name}"))
        engine.dispose()
        return f"{production}_dump"

    return duplicate


def write_invoice(url: str, place: str) -> None:
    with Client(url, files=f"{place}?collect=no") as client:
        client.files.write("invoices/1", b"real")


@pytest.mark.parametrize("first_use", ["file", "transaction", "migration", "takeover"])
def test_a_dump_is_known_as_a_copy_before_any_worker_has_run(
    run: Operator, production: str, dump, old: str, new: str, place: str, *, first_use: str
) -> None:
    files = "--source-files", place, "--target-files", place
    if first_use == "file":
        write_invoice(production, place)
    elif first_use == "transaction":
        queue_order(production)
    elif first_use == "migration":
        with Client(old) as client:
            client.files.write("invoices/1", b"real")
        run("migrate", "--once", old, production, "--target-files", place)
    else:
        write_invoice(old, place)
        run("migrate", "--once", "--copy", old, production, *files)
        run("owner", "take", "--url", production, "--from", old)
    staging = dump()
    assert json.loads(run("owner", "show", "--json", "--url", staging).out)["state"] == "copy"
    assert "only the owner" in run.refusal("migrate", "--once", "--handover", staging, new, *files)
    with Client(staging) as client, pytest.raises(ConfigurationError, match="owner disown"):
        client.transactions.work()
    if first_use != "transaction":
        with pytest.raises(ConfigurationError, match="restored or copied"):
            replace_and_collect(staging, place)


@pytest.mark.parametrize("is_disowned", [False, True])
def test_a_copy_of_a_dump_takes_over_only_from_the_real_original(
    run: Operator, production: str, dump, new: str, place: str, *, is_disowned: bool
) -> None:
    write_invoice(production, place)
    staging = dump()
    if is_disowned:
        run("owner", "disown", "--url", staging)
    files = "--source-files", place, "--target-files", place
    run("migrate", "--once", "--copy", staging, new, *files)
    assert "stems from a dump" in run.refusal("owner", "take", "--url", new, "--from", staging)
    assert "stems from a dump" in run.refusal("owner", "take", "--url", staging)
    mistyped = f"{production}?schema=mistyped"
    assert "has no keys" in run.refusal("owner", "take", "--url", staging, "--from", mistyped)
    run("owner", "take", "--url", staging, "--from", production)
    assert "handed over" in run.refusal("kv", "get", "a", "--url", production)


def test_a_dump_that_replaces_its_original_at_the_same_address_knows_that(
    run: Operator, place: str, shared_servers: SharedServers
) -> None:
    with own_database(shared_servers) as url:
        with Client(url, files=f"{place}?collect=no") as client:
            client.files.write("invoices/1", b"real")
        work_off(url)
        order, name = queue_order(url), url.rpartition("/")[2]
        server = f"postgresql+psycopg://{shared_servers.postgresql()}"
        engine = create_engine(server, isolation_level="AUTOCOMMIT")
        with engine.connect() as connection:
            connection.execute(text(f"ALTER DATABASE {name} RENAME TO {name}_original"))
            connection.execute(text(f"CREATE DATABASE {name} TEMPLATE {name}_original"))
        engine.dispose()
        with pytest.raises(ConfigurationError, match="restored or copied"):
            replace_and_collect(url, place)
        with Client(url) as client, pytest.raises(ConfigurationError, match="owner disown"):
            client.transactions.work()
        run("owner", "disown", "--url", url)
        work_off(url)
        assert not CHARGES[order]
        assert "--force" in run.refusal("owner", "take", "--url", url)
        run("owner", "take", "--url", url, "--force")
        work_off(url)
        assert CHARGES[order] == 1
        assert replace_and_collect(url, place) == 2
