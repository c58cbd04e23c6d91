"""The engine for PostgreSQL connects as libpq does, and makes its schema with ordinary rights."""

from __future__ import annotations

import asyncio
import logging
import re
import shutil
import subprocess
import sys
import traceback
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest
import trustme
from tests.transactions.databases.servers import PostgreSql
from tests.waiting import until

import quorate
from quorate.engines.postgresql import schema
from quorate.errors import ConfigurationError, PermissionDenied, Unauthenticated, Unavailable
from quorate.local_cluster import free_ports

from .certificates import certificate
from .postgresql_servers import schema_of, sql, url_of

pytestmark = pytest.mark.system
SECRET = "s3cr@t/w?rd"


def as_new_role(url: str, *settings: str) -> str:
    """Return the URL for a role that has no rights, and the name of the store's schema."""
    role = schema_of(url)
    sql(
        url,
        f"CREATE ROLE {role} LOGIN;"
        + "".join(f"ALTER ROLE {role} SET {each};" for each in settings),
    )
    return url.replace("postgres@", f"{role}@")


@pytest.mark.peer
@pytest.mark.parametrize("scheme", ["postgres", "postgresql+psycopg", "postgresql+psycopg2"])
def test_other_spellings_name_the_same_store(postgresql_url: str, scheme: str) -> None:
    with quorate.Client(postgresql_url) as one:
        one.kv.put("k", "v")
    with quorate.Client(postgresql_url.replace("postgresql", scheme, 1)) as other:
        assert other.kv.get("k").value == b"v"


@pytest.mark.peer
def test_the_variables_of_libpq_fill_in_the_url(
    postgresql_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    ports = f"{free_ports(1)[0]},{urlsplit(postgresql_url).port}"
    variables = {"PGHOST": "127.0.0.1,127.0.0.1", "PGPORT": ports, "PGUSER": "postgres"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("QUORATE_URL", f"postgresql://?schema={schema_of(postgresql_url)}")
    with quorate.Client() as client:
        client.kv.put("k", "v")
    assert sql(postgresql_url, "SELECT key FROM keys") == [(b"k",)]


@pytest.mark.parametrize(
    "url",
    [
        f"postgresql://ann:{SECRET}@127.0.0.1:1/app",
        "postgresql://ann:s3cr",
        "postgresql://ann:s3cr?t=x@127.0.0.1:1/app",
        "postgresql://ann:s3cr@127.0.0.1:1/app?no_such_parameter=1",
        "postgresql://ann:s3cr%00@127.0.0.1:1/app",
        "postgresql://127.0.0.1:1/app?password=x@s3cr&schema=a.b",
        "postgresql://127.0.0.1:1/app?sslpassword=s3cr&nonsense",
        "postgresql://127.0.0.1:1/app?failover_wait=soon",
        "postgresql:///app?host=127.0.0.1,127.0.0.1&port=1,2,3",
    ],
)
def test_an_invalid_url_is_refused_without_its_secret(url: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        quorate.Client(url)
    assert "s3cr" not in "".join(traceback.format_exception(caught.value))


def test_an_unreachable_server_is_named_in_one_line(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    place = f"127.0.0.1:{free_ports(1)[0]}/app"
    with quorate.Client(f"postgresql://ann:s3cr@t@{place}", timeout=1) as client:
        with pytest.raises(
            Unavailable, match=f"^no answer from postgresql://ann@{place}"
        ) as caught:
            client.kv.put("k", "v")
        assert "\n" not in str(caught.value)
        assert "s3cr" not in f"{caught.value} {caplog.text} {client.url} {client!r}"


@pytest.mark.slow
def test_passwords_and_tls(started, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    server, authority = PostgreSql(), trustme.CA()
    own = certificate(authority, server.directory, "server")
    Path(own.key).chmod(0o600)
    if server.user:
        shutil.chown(own.key, server.user)
    (server.directory / "data/pg_hba.conf").write_text(
        "host all postgres 127.0.0.1/32 trust\nhostssl all ann 127.0.0.1/32 scram-sha-256\n"
    )
    files = (f"--ssl_cert_file={own.certificate}", f"--ssl_key_file={own.key}")
    started(server, "--ssl=on", *files)
    sql(url_of(server), f"CREATE ROLE ann LOGIN PASSWORD '{SECRET}'")
    sql(url_of(server), "GRANT CREATE ON DATABASE postgres TO ann")
    place = f"127.0.0.1:{server.port}/postgres"

    def put(url: str, **arguments) -> None:
        with quorate.Client(url, **arguments) as client:
            client.kv.put("k", bytes(1_000_000))
            assert len(client.kv.get("k").value) == 1_000_000

    right = f"postgresql://ann:{quote(SECRET, safe='')}@{place}"
    put(f"{right}?sslmode=verify-full&sslrootcert={own.authority}")
    put(right, tls=quorate.TlsConfig(authority=own.authority))
    put(f"postgresql://{place}", credentials=quorate.Credentials(user="ann", password=SECRET))
    stranger = certificate(trustme.CA(), tmp_path, "stranger")
    with pytest.raises(Unavailable, match="certificate"):
        put(right, tls=quorate.TlsConfig(authority=stranger.authority), timeout=2)
    for login in ("ann:s3cr-wrong", "ann"):
        with pytest.raises(Unauthenticated, match="password") as caught:
            put(f"postgresql://{login}@{place}")
        assert "s3cr" not in str(caught.value)
        assert "\n" not in str(caught.value)
    monkeypatch.setenv("PGPASSWORD", SECRET)
    put(f"postgresql://ann@{place}")


@pytest.mark.peer
def test_a_role_needs_only_a_schema_of_its_own(postgresql_url: str) -> None:
    url, name = as_new_role(postgresql_url), schema_of(postgresql_url)
    with quorate.Client(url) as client:
        with pytest.raises(PermissionDenied, match=f'CREATE SCHEMA "{name}" AUTHORIZATION'):
            client.kv.get("k")
        sql(postgresql_url, f"CREATE SCHEMA {name} AUTHORIZATION {name}")
        with client.lock("a"):
            client.kv.put("k", "v")
    # It may ask for the timeline, so it can tell a restart from a failover.
    assert sql(postgresql_url, "SELECT origin IS NOT NULL FROM head") == [(True,)]


@pytest.mark.peer
def test_a_role_without_rights_on_the_schema_is_told_so(postgresql_url: str) -> None:
    with quorate.Client(postgresql_url) as owner:
        owner.kv.put("k", "v")
    url, name = as_new_role(postgresql_url), schema_of(postgresql_url)
    with quorate.Client(url) as other:
        with pytest.raises(PermissionDenied):
            other.kv.get("k")
        with pytest.raises(PermissionDenied), other.kv.watch("k") as events:
            next(iter(events))
        sql(
            postgresql_url,
            f"GRANT USAGE ON SCHEMA {name} TO {name};"
            f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {name} TO {name}",
        )
        other.kv.put("k", "w")


@pytest.mark.slow
def test_the_settings_of_a_role_do_not_matter(postgresql_url: str) -> None:
    name = schema_of(postgresql_url)
    url = as_new_role(
        postgresql_url,
        *("default_transaction_isolation = serializable", "search_path = ''"),
        *("statement_timeout = 5", "lock_timeout = 1", "synchronous_commit = off"),
        *("standard_conforming_strings = off", "bytea_output = escape", "DateStyle = German"),
        *("idle_in_transaction_session_timeout = 1", "client_min_messages = notice"),
    )
    sql(postgresql_url, f"CREATE SCHEMA {name} AUTHORIZATION {name}")

    async def count() -> None:
        async with quorate.AsyncClient(url) as client:
            for _ in range(10):
                async with client.lock("a"):
                    await client.counter("n").add()

    async def body() -> None:
        await asyncio.gather(*(count() for _ in range(4)))

    asyncio.run(body())
    # A trigger that runs at the commit sees how that will be done.
    sql(
        postgresql_url,
        "CREATE FUNCTION slow_and_durable() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "PERFORM pg_sleep(0.05); ASSERT current_setting('synchronous_commit') = 'on'; "
        "RETURN NULL; END $$;"
        "CREATE CONSTRAINT TRIGGER t AFTER UPDATE ON keys INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION slow_and_durable()",
    )
    with quorate.Client(url) as client:
        assert client.counter("n").add() == 41


@pytest.mark.peer
def test_twenty_clients_make_one_schema_at_once(postgresql_url: str) -> None:
    async def put(number: int) -> int:
        async with quorate.AsyncClient(postgresql_url, timeout=60) as client:
            return await client.kv.put(f"{number}", "")

    async def body() -> list[int]:
        return await asyncio.gather(*map(put, range(20)))

    revisions = sorted(asyncio.run(body()))
    assert revisions == list(range(revisions[0], revisions[0] + 20))


@pytest.mark.peer
def test_a_schema_of_a_later_format_is_refused(postgresql_url: str) -> None:
    with quorate.Client(postgresql_url) as client:
        client.kv.put("k", "v")
    sql(postgresql_url, "UPDATE quorate_format SET version = 99 WHERE version > 0")
    with (
        quorate.Client(postgresql_url) as client,
        pytest.raises(ConfigurationError, match=r"format 99.*upgrade"),
    ):
        client.kv.put("k", "w")
    assert sql(postgresql_url, "SELECT value FROM keys") == [(b"v",)]


def test_the_functions_change_only_with_an_upgrade() -> None:
    """Existing schemas keep their functions until there is another file `upgrade_*.sql`."""
    files = sorted(Path(schema.__file__).parent.glob("sql/*.sql"))
    words = " ".join(re.sub(r"--.*", "", each.read_text()) for each in files).split()
    assert (schema.UPGRADES, sha256("".join(words).encode()).hexdigest()[:16]) == (
        3,
        "1042e44e1465dfe9",
    )


@pytest.mark.peer
def test_no_store_is_created_that_would_hide_a_table_from_its_role(postgresql_url: str) -> None:
    role = schema_of(postgresql_url)
    url = as_new_role(postgresql_url, f'search_path = "$user", {role}_shop')
    sql(
        postgresql_url,
        f"CREATE SCHEMA {role} AUTHORIZATION {role};"
        f"CREATE SCHEMA {role}_shop AUTHORIZATION {role};"
        f"CREATE TABLE {role}_shop.sessions (); GRANT SELECT ON {role}_shop.sessions TO {role}",
    )
    with (
        quorate.Client(url) as client,
        pytest.raises(ConfigurationError, match=rf"would hide {role}_shop\.sessions.*\?schema="),
    ):
        client.kv.put("k", "v")
    assert sql(postgresql_url, "SELECT to_regclass('sessions')") == [(None,)]
    for change in ("REVOKE SELECT ON {0}_shop.sessions FROM {0}", "GRANT pg_read_all_data TO {0}"):
        sql(postgresql_url, change.format(role))  # first it hides nothing, and then it exists
        with quorate.Client(url) as client:
            client.kv.put("k", "v")


@pytest.mark.peer
def test_a_schema_with_other_tables_of_our_names_is_left_alone(postgresql_url: str) -> None:
    sql(postgresql_url, f"CREATE SCHEMA {schema_of(postgresql_url)}; CREATE TABLE sessions ()")
    with (
        quorate.Client(postgresql_url) as client,
        pytest.raises(ConfigurationError, match="used by something else"),
    ):
        client.kv.put("k", "v")
    assert sql(postgresql_url, "SELECT to_regclass('keys')") == [(None,)]


@pytest.mark.slow
def test_a_missing_driver_names_the_extra() -> None:
    script = "import sys; sys.modules['psycopg'] = None; from quorate.cli.main import main; main()"
    arguments = ("kv", "get", "k", "--url", "postgresql://ann:s3cr@127.0.0.1:1/app")
    command = [sys.executable, "-c", script, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    (line,) = done.stderr.splitlines()
    assert line.endswith("pip install 'psycopg[binary]'")
    assert "s3cr" not in line


@pytest.mark.peer
@pytest.mark.slow
def test_a_logical_subscriber_is_refused_until_the_switch_over(started) -> None:
    publisher, subscriber = started(PostgreSql(), "--wal_level=logical"), started()
    source, copy = url_of(publisher), url_of(subscriber)
    with quorate.Client(source) as client:
        client.kv.put("k", "v")
    psql = [publisher._program("psql"), "-qv", "ON_ERROR_STOP=1", copy]
    dump = [publisher._program("pg_dump"), "--schema-only", "--schema=quorate", source]
    subprocess.run(psql, input=subprocess.check_output(dump), capture_output=True, check=True)
    sql(source, "CREATE PUBLICATION store FOR ALL TABLES")
    subscribe = f"CREATE SUBSCRIPTION store CONNECTION '{source}' PUBLICATION store"
    subprocess.run([*psql, "-c", subscribe], capture_output=True, check=True)
    until(lambda: sql(copy, "SELECT DISTINCT srsubstate FROM pg_subscription_rel") == [("r",)])
    with quorate.Client(copy) as client, pytest.raises(ConfigurationError, match="replication"):
        client.kv.get("k")
    subprocess.run([*psql, "-c", "DROP SUBSCRIPTION store"], capture_output=True, check=True)
    with quorate.Client(copy) as client:
        assert client.kv.get("k").value == b"v"
