"""The nodes of `quorate dev`: their ports, the notes to the user, and when they are ready."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from quorate.cli.cluster.dev import notes
from quorate.errors import ConfigurationError
from quorate.local_cluster import LocalCluster, free_ports


def used(directory: Path, ports: str) -> Path:
    directory.mkdir()
    (directory / "ports").write_text(ports)
    return directory


def test_a_taken_port_is_refused_by_name_and_not_remembered(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        cluster = LocalCluster(tmp_path / "new", 1, taken)
        with pytest.raises(ConfigurationError, match=f"127.0.0.1:{taken} is in use .* with --port"):
            cluster.check_ports()
        (free,) = free_ports(1)
        assert LocalCluster(tmp_path / "new", 1, free).nodes[0].address == f"127.0.0.1:{free}"

        old = used(tmp_path / "old", f"{taken} {free} 0\n")
        with pytest.raises(ConfigurationError, match="a new --data-dir"):
            LocalCluster(old, 1, free).check_ports()


def test_options_that_a_used_directory_ignores_are_named(tmp_path: Path) -> None:
    node, http, etcd = free_ports(3)
    directory = used(tmp_path / "old", f"{node} {http} {etcd}\n")
    cluster = LocalCluster(directory, 3, 7400)
    ignored = list(notes(cluster, directory, nodes=3, port=7400))
    assert [note.partition(" is ignored")[0] for note in ignored] == ["--nodes 3", "--port 7400"]
    assert not list(notes(cluster, directory, nodes=1, port=node))
    assert not list(notes(cluster, directory, nodes=None, port=None))


def test_an_etcd_port_of_another_program_is_named_until_it_is_free(tmp_path: Path) -> None:
    node, http = free_ports(2)
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        directory = used(tmp_path / "old", f"{node} {http} {taken}\n")
        cluster = LocalCluster(directory, 1, 0)
        (note,) = notes(cluster, directory, nodes=None, port=None)
        assert f"another program is using 127.0.0.1:{taken}" in note
        assert cluster.nodes[0].etcd == ""
    assert LocalCluster(directory, 1, 0).nodes[0].etcd == f"127.0.0.1:{taken}"


def test_kafkas_clients_get_another_port_while_theirs_is_taken(tmp_path: Path) -> None:
    (usual,) = free_ports(1)
    with socket.create_server(("127.0.0.1", usual)):
        cluster = LocalCluster(tmp_path, 1, 0, gateways={"kafka": usual})
        assert cluster.nodes[0].gateways["kafka"] not in ("", f"127.0.0.1:{usual}")
        assert not cluster.taken_by_others
    assert LocalCluster(tmp_path, 1, 0).nodes[0].gateways["kafka"] == f"127.0.0.1:{usual}"


def test_a_cluster_of_an_earlier_version_gets_ports_for_s3(tmp_path: Path) -> None:
    node, http, s3 = free_ports(3)
    directory = used(tmp_path / "old", f"{node} {http} 0\n")
    assert LocalCluster(directory, 1, 0, None, s3).nodes[0].s3 == f"127.0.0.1:{s3}"
    assert LocalCluster(directory, 1, 0).nodes[0].s3 == ""


def test_a_damaged_list_of_ports_is_named(tmp_path: Path) -> None:
    for text in ("garbage\n", "7400\n"):
        (tmp_path / "ports").write_text(text)
        with pytest.raises(ConfigurationError, match=f"{tmp_path}/ports is damaged"):
            LocalCluster(tmp_path, 3, 0)


def test_a_port_that_can_not_be_is_refused(tmp_path: Path) -> None:
    for port in (-1, 65_500, 99_999):
        with pytest.raises(ConfigurationError, match="--port must be between 0 and"):
            LocalCluster(tmp_path, 3, port)


@pytest.mark.slow
@pytest.mark.system
def test_a_cluster_is_ready_only_when_a_late_node_can_vote(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 5, 0)
    *early, late = cluster.nodes
    ask, answers = late.status, []

    async def body() -> None:
        for node in early:
            node.start()
        leader = await cluster.ready()
        # The late node answers, but can't join before it has heard from this one.
        absent = next(node for node in early if node is not leader)
        absent.kill()
        late.start()
        assert await late.wait_until_up(60)

        async def ask_and_bring_back():
            answers.append(await ask())
            if len(answers) > 3 and not absent.running:
                absent.start()
            return answers[-1]

        late.status = ask_and_bring_back
        await cluster.ready()

    try:
        asyncio.run(body())
    finally:
        cluster.stop()
    applied = [each.applied_index for each in answers if each is not None]
    assert applied[0] == 0
    assert applied[-1] > 0
