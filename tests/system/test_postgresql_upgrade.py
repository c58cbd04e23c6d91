"""The schema of a release is upgraded while that release's clients go on using it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest
from tests.engines.postgresql_servers import schema_of, sql
from tests.shared_servers import SharedServers
from tests.system.releases import WITH_ENGINES, source_of
from tests.waiting import until

import quorate

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.peer]
RELEASED_CLIENT = """
import select, sys, quorate
from quorate.store import Put
with quorate.Client(sys.argv[1]) as client, client.lock("held", ttl=60) as held:
    for part in range(5):
        client.kv.commit(then=[Put(b"k/%d/%d" % (part, n), b"") for n in range(1000)])
    writes = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        writes += 1
        client.kv.put("count", "")
        assert client.kv.get("count").version == writes
        if writes == 1:
            print(quorate.__file__, flush=True)
    with quorate.Client(sys.argv[1]) as later:
        assert later.kv.delete_range(prefix="k/").deleted == 5000
        assert not list(later.kv.items(prefix="k/"))
    assert not held.lost
"""
FUNCTIONS = """SELECT proname, prosrc FROM pg_proc
    WHERE pronamespace = current_schema()::regnamespace ORDER BY 1, 2"""


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> str:
    return source_of(WITH_ENGINES, tmp_path_factory.mktemp("release") / "code")


@pytest.fixture
def url(release: str, shared_servers: SharedServers) -> Iterator[str]:
    """A store that a client of the release has made, and uses until the test has ended."""
    url = shared_servers.postgresql_store()
    with subprocess.Popen(
        [sys.executable, "-c", RELEASED_CLIENT, url],
        env={**os.environ, "PYTHONPATH": release},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as released:
        assert released.stdout.readline().startswith(release)
        yield url
    assert released.returncode == 0


def test_the_owner_upgrades_for_all_roles_and_releases(
    url: str, shared_servers: SharedServers, caplog: pytest.LogCaptureFixture
) -> None:
    role, new = schema_of(url), shared_servers.postgresql_store()
    sql(
        url,
        f"CREATE ROLE {role} LOGIN; GRANT USAGE ON SCHEMA {role} TO {role};"
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {role} TO {role}",
    )
    with quorate.Client(url.replace("postgres@", f"{role}@")) as guest:
        guest.kv.put("guest", "before")
        assert "connect once as its owner" in caplog.text
        for each in (url, new):
            with quorate.Client(each) as owner:
                owner.kv.get("k")
        assert sql(url, FUNCTIONS) == sql(new, FUNCTIONS)
        with guest.lock("other", ttl=60):
            writes = guest.kv.get("count").version
            until(lambda: guest.kv.get("count").version > writes + 10)
