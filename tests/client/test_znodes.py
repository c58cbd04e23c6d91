"""`client.znodes` lets an operator read and repair the tree."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.conformance.cluster import ROOT, Cluster

import quorate
from quorate import Access, Credentials, Permission
from quorate.client.generated.sync_znodes import SyncZnodes
from quorate.errors import InvalidRequest, LimitExceeded, PermissionDenied, UnsupportedByEngine
from quorate.tree.client import znodes as client_module
from quorate.tree.znodes import DATA_BYTES_MAX


@pytest.fixture
def znodes(tmp_path: Path) -> Iterator[SyncZnodes]:
    with quorate.Client(f"file:{tmp_path}", timeout=60) as client:
        yield client.znodes


def test_a_put_creates_ancestors_and_counts_versions(znodes: SyncZnodes) -> None:
    assert znodes.get("/app") is None
    znodes.put("/app/config", "blue")
    znodes.put("/app/config", b"green", version=0)
    with pytest.raises(InvalidRequest, match="has the version 1"):
        znodes.put("/app/config", b"red", version=0)
    with pytest.raises(InvalidRequest, match="does not exist"):
        znodes.put("/app/other", b"red", version=0)
    found = znodes.get("/app/config")
    assert found is not None
    assert (found.data, found.version) == (b"green", 1)
    assert znodes.children("/") == ["app", "zookeeper"]


def test_only_a_recursive_delete_takes_children(znodes: SyncZnodes) -> None:
    znodes.put("/app/a/b", b"")
    with pytest.raises(InvalidRequest, match="has children"):
        znodes.delete("/app")
    assert znodes.delete("/app/missing") == 0
    assert znodes.delete("/app", recursive=True) == 3
    with pytest.raises(InvalidRequest, match="there is no znode '/app'"):
        znodes.children("/app")


def test_children_are_sorted_over_pages(
    znodes: SyncZnodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "NAMES_PER_PAGE", 2)
    for name in "ecadb":
        znodes.put(f"/app/{name}", b"")
    assert znodes.children("/app") == list("abcde")
    assert znodes.children("/app", after="a", limit=3) == list("bcd")


def test_bad_paths_and_too_much_data_are_refused(znodes: SyncZnodes) -> None:
    for path in ("", "app", "/app/", "/a//b", "/a/..", "/a\0", "/\udcff"):
        for call in (znodes.get, znodes.children, znodes.delete, lambda at: znodes.put(at, b"")):
            with pytest.raises(InvalidRequest, match="invalid znode path"):
                call(path)
    znodes.put("/large", bytes(DATA_BYTES_MAX))
    with pytest.raises(LimitExceeded):
        znodes.put("/large", bytes(DATA_BYTES_MAX + 1))


def test_other_engines_have_no_znodes() -> None:
    with (
        quorate.Client("memory:") as client,
        pytest.raises(UnsupportedByEngine, match="does not support znodes"),
    ):
        client.znodes.get("/")


@pytest.mark.slow
def test_rights_on_a_subtree_cover_neither_its_parent_nor_a_longer_name() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=ann) as client:
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.add_role("team")
            await root.accounts.grant_role(ann.user, "team")
            right = Permission.on_prefix("znodes/teams/a/", Access.READ_WRITE)
            await root.accounts.grant_permission("team", right)

            await client.znodes.put("/teams/a/config", b"1")
            assert await client.znodes.children("/teams/a") == ["config"]
            for path in ("/teams", "/teams/ab"):
                with pytest.raises(PermissionDenied):
                    await client.znodes.get(path)
                with pytest.raises(PermissionDenied):
                    await client.znodes.delete(path, recursive=True)

    Cluster(1).run(test)
