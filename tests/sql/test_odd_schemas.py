"""Every state that SQL can reach is intact: it is saved, and loads again."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import InvalidRequest
from quorate.sql.plain_file import find_damage

OLD_ROW = ("CREATE TABLE a(x)", "INSERT INTO a VALUES ('')")
STATES = {
    "malformed_json": (*OLD_ROW, "ALTER TABLE a ADD y AS (x ->> 'kind')"),
    "too_big": (*OLD_ROW, "ALTER TABLE a ADD y AS (zeroblob(2000000000 + length(x)))"),
    "unknown_function": (*OLD_ROW, "ALTER TABLE a ADD y AS (nowhere(x))"),
    "renamed_content": (
        *OLD_ROW,
        "CREATE VIRTUAL TABLE s USING fts4(content=a)",
        "ALTER TABLE a RENAME TO b",
    ),
    "dropped_content": (
        *OLD_ROW,
        "CREATE VIRTUAL TABLE s USING fts5(x, content=a)",
        "DROP TABLE a",
    ),
    "dangling_view": (*OLD_ROW, "CREATE VIEW v AS SELECT * FROM a", "DROP TABLE a"),
    "dangling_vocabulary": ("CREATE VIRTUAL TABLE v USING fts5vocab(gone, row)",),
    "taken_name": ("CREATE TABLE Quorate_state_of_a_replica(x)",),
}


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_a_reachable_state_is_saved_loaded_and_restored(state: str, tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, backups = client.database("shop"), client.backups(tmp_path / "backups")
            for text in ("CREATE TABLE sale(price)", "INSERT INTO sale VALUES (5)", *STATES[state]):
                await database.execute(text)
            await database.save(tmp_path / "saved.db")
            await client.database("loaded").load(tmp_path / "saved.db")
            assert not (await backups.save()).missing
            await backups.restore_database("shop", replace=True)
            for name in ("shop", "loaded"):
                await client.database(name).execute("INSERT INTO sale VALUES (6)")
                found = await client.database(name).execute("SELECT * FROM sale")
                assert list(found) == [(5,), (6,)]
            assert not (await cluster.store(client).health()).problems

    Cluster(1).run(test)


@pytest.mark.parametrize("state", ["malformed_json", "unknown_function"])
@pytest.mark.parametrize("kind", ["page", "index", "free list"])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_failing_expression_hides_no_damage(
    state: str, kind: str, tmp_path: Path, *, is_first: bool
) -> None:
    path = tmp_path / "file.db"
    other = ("CREATE TABLE t(x UNIQUE)", "INSERT INTO t VALUES ('needle')")
    with closing(apsw.Connection(str(path))) as file:
        for text in (*STATES[state], *other) if is_first else (*other, *STATES[state]):
            file.execute(text)
    assert not find_damage(str(path), indexes=True)
    content = bytearray(path.read_bytes())
    at = content.index(b"needle")
    content[{"page": at // 4096 * 4096, "index": at, "free list": 39}[kind]] = 1
    path.write_bytes(content)
    assert find_damage(str(path), indexes=True)


def test_an_index_with_an_unknown_function_is_intact_but_is_not_loaded(tmp_path: Path) -> None:
    path = str(tmp_path / "file.db")
    with closing(apsw.Connection(path)) as file:
        file.create_scalar_function("own", len, deterministic=True)
        file.execute(";".join((*OLD_ROW, "CREATE INDEX i ON a(own(x))")))
    assert not find_damage(path, indexes=True)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            with pytest.raises(InvalidRequest, match=r"nodes lack.*own"):
                await client.database("shop").load(path)

    Cluster(1).run(test)
