"""The code in docs/how-to/maps-engines.md does what the page says."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.dht.engines.places import Places, need
from tests.documents.blocks import block_with
from tests.engines.cassandra_servers import ADMIN, CassandraServers

from quorate import Client

pytestmark = pytest.mark.soak

PAGE = "docs/how-to/maps-engines.md"


def output_of(command: list[str], store: str) -> str:
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "QUORATE_URL": store}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def move_and_use(maps: str, directory: Path) -> None:
    def code_with(words: str) -> str:
        code = block_with(PAGE, words).code.replace("quorate://10.0.0.1:7400", store)
        return code.replace("cassandra://10.0.0.7,10.0.0.8/app", maps)

    store = f"file:{directory}/store"
    with Client(store) as client:
        client.map("sessions", values=dict).put("bob", {"cart": []}, ttl=1800)
    assert "1 entries: all are equal" in output_of(["sh", "-ec", code_with("migrate")], store)
    listed = output_of(["sh", "-ec", code_with("map drop")], store)
    assert listed == f"plain    sessions\ndeleted map 'sessions' from the nodes of {store}\n"
    shown = output_of([sys.executable, "-c", code_with("import quorate")], store)
    assert shown == "{'cart': ['tea']}\nTrue\n"
    with Client(store, maps=maps, timeout=60) as client:
        assert sorted(client.map("sessions", values=dict)) == ["ann", "bob"]


def test_a_team_moves_its_sessions_to_cassandra(tmp_path: Path) -> None:
    need("cassandra")
    logins = {"authenticator": "PasswordAuthenticator", "authorizer": "CassandraAuthorizer"}
    with CassandraServers(tmp_path, 1, **logins) as servers:
        with servers.session() as session:
            statements = block_with(PAGE, "CREATE KEYSPACE").code.replace(": 3}", ": 1}")
            for statement in statements.splitlines():
                session.execute(statement)
        admin, shop = (
            f"{servers.url.replace('://', f'://{login}@')}/app"
            for login in (":".join(ADMIN), "shop:choose-one")
        )
        output_of(["quorate", "map", "list", "--maps-url", admin], "memory:")
        move_and_use(shop, tmp_path)


def test_a_team_moves_its_sessions_to_mongodb(places: Places, tmp_path: Path) -> None:
    move_and_use(places.new("mongodb"), tmp_path)
