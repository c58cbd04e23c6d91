"""The command line and the pytest plugin work on a store in PostgreSQL."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.engines.postgresql_servers import sql
from tests.shared_servers import SharedServers
from tests.waiting import until

from quorate.local_cluster import free_ports

pytestmark = [pytest.mark.system, pytest.mark.slow]
DYING = """
import os, pathlib, quorate

def book(): ...

def cancel():
    pathlib.Path("cancelled").touch()

def main():
    with quorate.Client() as client, client.transaction() as tx:
        tx.run(book, undo=cancel)
        os.kill(os.getpid(), 9)
"""
USERS_TESTS = """
import quorate

def test_one(quorate_url):
    with quorate.Client() as client:
        assert client.counter("n").add() == 1

def test_two(quorate_url):
    with quorate.Client(quorate_url) as client:
        assert client.counter("n").add() == 1
    assert False
"""


@pytest.fixture
def url(shared_servers: SharedServers) -> str:
    return shared_servers.postgresql_store().replace("postgres@", "postgres:s3cr3t@")


def run(url: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "quorate", *arguments]
    environment = {**os.environ, "QUORATE_URL": url}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert "s3cr3t" not in done.stdout + done.stderr
    return done


def test_keys_locks_queues_and_transactions(url: str) -> None:
    assert run(url, "kv", "put", "k", "v").returncode == 0
    assert run(url, "kv", "get", "k").stdout.strip() == "v"
    assert run(url, "lock", "a", "--", "echo", "held").stdout == "held\n"
    assert run(url, "queue", "put", "jobs", "one").returncode == 0
    assert run(url, "queue", "size", "jobs").stdout.strip() == "1"
    assert run(url, "transaction", "list").returncode == 0


def test_the_worker_undoes_what_a_killed_process_has_left(url: str, tmp_path: Path) -> None:
    (tmp_path / "inn.py").write_text(DYING)
    environment = {**os.environ, "QUORATE_URL": url}
    dying = [sys.executable, "-c", "import inn; inn.main()"]
    assert subprocess.run(dying, cwd=tmp_path, env=environment, check=False).returncode == -9
    working = [sys.executable, "-m", "quorate", "transaction", "work", "inn"]
    with subprocess.Popen(working, cwd=tmp_path, env=environment, stderr=subprocess.PIPE) as worker:
        try:
            until((tmp_path / "cancelled").exists)
        finally:
            worker.terminate()
        assert b"s3cr3t" not in worker.communicate()[1]


@pytest.mark.parametrize("command", ["status", "map list", "user list"])
def test_what_needs_a_cluster_is_refused_in_one_line(url: str, command: str) -> None:
    done = run(url, *command.split())
    assert (done.returncode, len(done.stderr.splitlines())) == (2, 1), done.stderr


def test_an_unreachable_server_is_one_line() -> None:
    url = f"postgresql://ann:s3cr3t@127.0.0.1:{free_ports(1)[0]}/app"
    done = run(url, "kv", "get", "k", "--timeout", "1")
    (line,) = done.stderr.splitlines()
    assert line.startswith("quorate: no answer from postgresql://ann@127.0.0.1")
    assert done.returncode == 3


@pytest.mark.parametrize("engine", ["memory:", "file:", "postgresql"])
def test_the_plugin_gives_each_test_an_empty_store(url: str, tmp_path: Path, engine: str) -> None:
    (tmp_path / "test_mine.py").write_text(USERS_TESTS)
    option = f"--quorate-url={url if engine == 'postgresql' else engine}"
    command = [sys.executable, "-m", "pytest", "-p", "quorate.testing.plugin", option]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "1 failed, 1 passed in" in done.stdout
    assert ">       assert False" in done.stdout
    assert "s3cr3t" not in done.stdout
    assert sql(url, "SELECT nspname FROM pg_namespace WHERE nspname ~ '^quorate_test'") == []
