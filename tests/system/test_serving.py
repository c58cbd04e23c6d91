"""What one node shows to operators, and what it refuses."""

from __future__ import annotations

import asyncio
import json
import math
import socket
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from tests.fetching import fetch
from tests.waiting import PATIENCE_SECONDS, until

import quorate
import quorate.sql
from quorate.errors import ConfigurationError
from quorate.local_cluster import LocalCluster
from quorate.node.config import NodeConfig

pytestmark = [pytest.mark.slow, pytest.mark.system]


def quorate_command(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "quorate", *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def text_at(address: str, path: str) -> str:
    return fetch(f"http://{address}{path}", seconds=PATIENCE_SECONDS).decode()


def test_every_node_answers_over_http(shared: LocalCluster) -> None:
    for node in shared.nodes:
        assert json.loads(text_at(node.http, "/health")) == {"health": True}
        assert "version" in json.loads(text_at(node.http, "/version"))
        assert "quorate_commit_index" in text_at(node.http, "/metrics")


def test_databases_have_figures_and_a_status(shared: LocalCluster) -> None:
    with quorate.Client(shared.url) as client:
        client.database('serving "it"').execute("CREATE TABLE t(x)")
    pages = [text_at(node.http, "/metrics") for node in shared.nodes]
    leads = 'quorate_database_is_leader{database="serving \\"it\\""}'
    assert sorted(line for page in pages for line in page.splitlines() if leads in line) == [
        f"{leads} 0",
        f"{leads} 0",
        f"{leads} 1",
    ]
    assert all(page.count("# TYPE quorate_database_is_leader gauge") == 1 for page in pages)
    status = json.loads(quorate_command("status", "--json", "--url", shared.url).stdout)
    (found,) = [each for each in status["databases"] if each["name"] == 'serving "it"']
    assert found["leader"] in [node.address for node in shared.nodes]


def test_the_command_line_reads_and_writes(shared: LocalCluster) -> None:
    put = quorate_command("kv", "put", "colour", "green", "--url", shared.url)
    assert put.returncode == 0, put.stderr
    assert quorate_command("kv", "get", "colour", "--url", shared.url).stdout == "green\n"
    absent = quorate_command("kv", "get", "sound", "--url", shared.url)
    assert absent.returncode == 1
    assert "there is no key 'sound'" in absent.stderr
    status = quorate_command("status", "--json", "--url", shared.url)
    nodes = json.loads(status.stdout)["nodes"]
    assert sorted(node["role"] for node in nodes) == ["follower", "follower", "leader"]


def test_a_node_whose_port_is_taken_ends_with_one_line(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        arguments = ["serve", "--name", "a", "--data-dir", str(tmp_path), "--listen", "127.0.0.1:0"]
        done = quorate_command(*arguments, "--peers", f"a={address}", "--etcd-listen", address)
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1
    assert f"{address} is in use by another program" in done.stderr
    assert "--etcd-listen" in done.stderr


def test_statements_call_the_functions_that_the_nodes_allow(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, nodes=1, base_port=0)
    try:
        cluster.nodes[0].start("--sql-function", "math:hypot")
        asyncio.run(cluster.ready())
        connection = quorate.sql.connect(f"{cluster.url}/shop")
        connection.create_function("hypot", 2, math.hypot)
        assert connection.execute("SELECT hypot(3, 4)").fetchone() == (5.0,)
        for name in ("floor2", "lower", "hypot"):
            connection.create_function(name, -1, math.floor)
            with pytest.raises(sqlite3.NotSupportedError, match=f"--sql-function MODULE:{name}"):
                connection.execute(f"SELECT {name}(1)")
        connection.close()
    finally:
        cluster.stop()


def test_a_command_runs_under_the_lock(shared: LocalCluster) -> None:
    code = "import os, sys; print(int(os.environ['QUORATE_FENCING_TOKEN']) > 0); sys.exit(7)"
    done = quorate_command("lock", "job", "--url", shared.url, "--", sys.executable, "-c", code)
    assert done.stdout == "True\n"
    assert done.returncode == 7


@pytest.mark.parametrize("patience", ["0", "0.5"])
def test_a_command_is_not_run_when_the_lock_is_not_free_in_time(
    shared: LocalCluster, tmp_path: Path, patience: str
) -> None:
    ran, name = tmp_path / "ran", f"job-{patience}"
    arguments = ["lock", name, "--url", shared.url, "--timeout", patience]
    arguments += ["--", sys.executable, "-c", f"open({str(ran)!r}, 'w')"]
    with quorate.Client(shared.url) as client:
        with client.lock(name, ttl=10):
            done = quorate_command(*arguments)
        assert done.returncode == 3
        assert "not free" in done.stderr
        assert not ran.exists()
        assert not client.kv.range(prefix=f"{name}/").items, "no waiter stays behind"
    arguments[arguments.index(patience)] = str(60 * float(patience))
    assert quorate_command(*arguments).returncode == 0
    assert ran.exists()


def test_nobody_there_is_said_in_one_line() -> None:
    done = quorate_command("kv", "get", "k", "--url", "quorate://127.0.0.1:1", "--timeout", "0.5")
    assert done.returncode == 3
    assert done.stderr.count("\n") == 1
    assert "127.0.0.1:1 cannot be reached (Connection refused)" in done.stderr


def test_serving_beyond_loopback_in_clear_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="mutual TLS"):
        NodeConfig(name="a", data_dir=str(tmp_path), listen="0.0.0.0:7400")
    NodeConfig(name="a", data_dir=str(tmp_path), listen="0.0.0.0:7400", insecure=True)
    done = quorate_command(
        *("serve", "--name", "a", "--data-dir", str(tmp_path / "a")),
        *("--listen", "0.0.0.0:7400", "--peers", "a=192.0.2.1:7400"),
    )
    assert done.returncode == 2
    assert "mutual TLS" in done.stderr
    assert not (tmp_path / "a").exists(), "nothing was begun"


def test_a_directory_in_use_is_refused(shared: LocalCluster) -> None:
    node = shared.nodes[0]
    done = quorate_command(
        "serve", "--name", node.name, "--data-dir", str(node.directory), "--listen", "127.0.0.1:0"
    )
    assert done.returncode == 2
    assert "another process is using" in done.stderr


@pytest.mark.soak
def test_the_demo_ends_by_itself_with_the_exact_count() -> None:
    done = quorate_command("demo")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "the counter says 160: exact" in done.stdout
    assert "SIGKILL" in done.stdout


async def answer() -> None: ...


def test_open_transactions_are_counted(cluster: LocalCluster) -> None:
    def counted() -> set[str]:
        pages = [text_at(node.http, "/metrics") for node in cluster.nodes]
        lines = (line for page in pages for line in page.splitlines())
        return {line for line in lines if line.startswith("quorate_transactions_open")}

    with quorate.Client(cluster.url) as client:
        with client.transaction() as tx:
            tx.run(answer, undo=answer)
            until(lambda: counted() == {"quorate_transactions_open 1"})
        until(lambda: counted() == {"quorate_transactions_open 0"})
