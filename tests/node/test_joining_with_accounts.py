"""A node joins a cluster whose accounts are enabled, and strangers learn nothing by trying."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trustme
from tests.engines.certificates import certificate

from quorate import AsyncClient, ConfigurationError, Credentials, TlsConfig
from quorate.engines.cluster import ClusterStore
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.protocol.raft.membership import AddLearner, Member

pytestmark = pytest.mark.slow

ROOT = Credentials(user="root", password="secret")
NEW_ID = 77


@asynccontextmanager
async def after_member_add(
    directory: Path, tls: TlsConfig | None = None
) -> AsyncIterator[Callable[[TlsConfig | None], Node]]:
    """Run a guarded node a, to which b was added. Give what makes the node b."""
    a, b = (f"127.0.0.1:{port}" for port in free_ports(2))
    first = Node(
        NodeConfig(name="a", data_dir=f"{directory}/a", listen=a, peers=(f"a={a}",), tls=tls)
    )
    await first.start()
    try:
        async with AsyncClient(f"quorate://{a}", credentials=ROOT, tls=tls) as root:
            await root.accounts.add_user("root", ROOT.password)
            await root.accounts.grant_role("root", "root")
            await root.accounts.add_user("joiner", "no roles")
            assert isinstance(root.store, ClusterStore)
            await root.store.change_members(AddLearner(Member(NEW_ID, "b", b)))
            await root.accounts.enable()
        yield lambda own: Node(
            NodeConfig(name="b", data_dir=f"{directory}/b", listen=b, join=(a,), tls=own)
        )
    finally:
        await first.stop()


async def gets_the_log(node: Node) -> None:
    await node.start()
    try:
        async with asyncio.timeout(60):
            while not node.machine.accounts.enabled:  # noqa: ASYNC110  no event tells it
                await asyncio.sleep(0.01)
        assert node.status(0).node_id == NEW_ID
    finally:
        await node.stop()


def test_without_tls_a_node_joins_as_any_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with after_member_add(tmp_path) as new_node:
            with pytest.raises(ConfigurationError, match="set QUORATE_USER"):
                await new_node(None).start()
            monkeypatch.setenv("QUORATE_USER", "joiner")
            monkeypatch.setenv("QUORATE_PASSWORD", "wrong")
            with pytest.raises(ConfigurationError, match="password is wrong"):
                await new_node(None).start()
            monkeypatch.setenv("QUORATE_PASSWORD", "no roles")
            await gets_the_log(new_node(None))
            monkeypatch.delenv("QUORATE_USER")
            await gets_the_log(new_node(None))

    asyncio.run(main())


def test_with_tls_a_node_joins_by_a_certificate_that_names_it(tmp_path: Path) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert("app.example", common_name="app")
    issued.private_key_and_cert_chain_pem.write_to_path(both := tmp_path / "app.pem")
    a, b = (certificate(authority, tmp_path, name) for name in "ab")

    async def main() -> None:
        async with after_member_add(tmp_path, a) as new_node:
            with pytest.raises(ConfigurationError, match="a certificate that names it"):
                await new_node(TlsConfig(str(both), str(both), a.authority)).start()
            await gets_the_log(new_node(b))

    asyncio.run(main())
