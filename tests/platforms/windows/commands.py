"""The commands that read and write data, and the worker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from tests.platforms.windows.engines import BINARY, CLUSTER, new_name, on, python

import quorate
from quorate.cli import main
from quorate.transactions import Plan

TEXT = "größe 日本"
STEPS = """
import signal, sys, threading
def double(number):
    return 2 * number
def press():
    signal.raise_signal(int(sys.stdin.read()))  # Windows, too, calls the handler in another thread
if "work" in sys.argv:
    threading.Thread(target=press).start()
"""


def piped(url: str, *arguments, given: bytes = b"") -> bytes:
    """Run a command in a process of its own, and return its output."""
    done = python("-m", "quorate", *arguments, url=url, given=given)
    assert (done.returncode, done.stderr) == (0, b"")
    return done.stdout


@pytest.fixture
def run(url: str, monkeypatch, capsysbinary, tmp_path: Path):
    """Runs a command in this process, which is quicker, and returns what it printed."""
    monkeypatch.setenv("QUORATE_URL", url)
    monkeypatch.chdir(tmp_path)

    def run(*arguments, code: int = 0) -> str:
        found = main.run(list(map(str, arguments)))
        output = b"".join(capsysbinary.readouterr()).decode(errors="replace")
        assert found == code, output
        return output

    return run


@on("cluster" if CLUSTER else "postgresql")
def test_bytes_pass_through_pipes_unchanged(url: str) -> None:
    key = new_name()
    piped(url, "kv", "put", key, "-", given=BINARY)
    assert piped(url, "kv", "get", key) == BINARY + b"\n"


@on("cluster")
def test_a_file_passes_through_pipes_unchanged(url: str) -> None:
    path = f"{new_name()}/{TEXT}"
    piped(url, "files", "cp", "-", f"quorate:{path}", given=BINARY * 1000)
    assert piped(url, "files", "cat", path) == BINARY * 1000


@on("cluster" if CLUSTER else "postgresql")
def test_piped_text_is_utf_8(url: str, run) -> None:
    name = new_name()
    run("kv", "put", f"{name}/{TEXT}", TEXT)
    assert TEXT.encode() in piped(url, "kv", "range", name)


def test_csv_is_imported_from_a_path_with_backslashes_and_printed_as_it_was(tmp_path: Path) -> None:
    content = f'a,b\n{TEXT},"one\ntwo\r\nthree"\n'.encode()
    (tmp_path / "in.csv").write_bytes(content)
    script = f".import {tmp_path / 'in.csv'} t\r\nSELECT * FROM t;\r\n"
    assert piped("memory:", "sql", "shop", "--csv", given=script.encode()).endswith(content)


def test_output_that_nobody_reads_ends_a_command_quietly() -> None:
    rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000) SELECT * FROM n"
    command = [sys.executable, "-m", "quorate", "sql", "--url", "memory:", "shop", rows]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, **pipes) as process:
        process.stdout.readline()
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == (b"", 141)


@on("cluster", "postgresql")
def test_keys_and_queues(run) -> None:
    name = new_name()
    run("queue", "put", name, TEXT)
    assert run("queue", "take", name) == f"{TEXT}\n"
    run("transaction", "list")
    run("lock", "--list")


@on("cluster")
def test_maps_topics_and_znodes(run) -> None:
    name = new_name()
    run("status")
    run("map", "put", name, "key", TEXT)
    for _ in range(2):
        run("map", "save", name, "saved")
    run("map", "restore", "saved", "--map", f"{name}-2")
    assert run("map", "get", f"{name}-2", "key") == f"{TEXT}\n"
    run("topic", "send", name, TEXT)
    assert run("topic", "read", name) == f"{TEXT}\n"
    run("znode", "put", f"/{name}", TEXT)
    assert run("znode", "get", f"/{name}") == f"{TEXT}\n"


@on("cluster")
def test_databases_snapshots_and_backups(run, tmp_path: Path) -> None:
    name = new_name()
    run("sql", name, "CREATE TABLE t AS SELECT 7 AS v")
    run("database", "save", name, "saved\\")
    run("database", "load", f"{name}-2", f"saved\\{name}.db")
    run("snapshot", "save", "snapshot")
    run("snapshot", "status", "snapshot")
    run("backup", "save", tmp_path / "backups")
    run("backup", "verify", (tmp_path / "backups").as_uri())
    run("backup", "restore", "backups", "--database", f"{name}-2", "--as", f"{name}-3")
    assert run("sql", f"{name}-3", "SELECT * FROM t") == "7\n"


@on("cluster")
def test_a_directory_is_copied_up_and_down(run, tmp_path: Path) -> None:
    top = new_name()
    Path("up/inner").mkdir(parents=True)
    Path("up/inner", TEXT).write_bytes(BINARY)
    run("files", "cp", "-r", tmp_path / "up", f"quorate:{top}")
    assert TEXT in run("files", "ls", "-l", f"{top}/inner")
    for _ in range(2):
        run("files", "cp", "-r", f"quorate:{top}/inner", f"{tmp_path}\\down\\")
    assert Path("down/inner", TEXT).read_bytes() == BINARY
    run("files", "cp", "up\\inner\\gr*", f"quorate:{top}/matched/")
    assert TEXT in run("files", "ls", f"{top}/matched")


@on("cluster")
@pytest.mark.parametrize("name", ["..\\out", "C:out", "file:stream", "nul", "COM1.txt", "a.", "A"])
def test_a_name_that_windows_would_interpret_is_not_copied(url: str, run, name: str) -> None:
    top = new_name()
    with quorate.Client(url) as client:
        for each in ("a", name):
            client.files.write(f"{top}/{each}", b"x")
    copy = partial(run, "files", "cp", code=2)
    assert "Windows" in copy("-r", f"quorate:{top}", "down")
    assert "Windows" in copy(f"quorate:{top}/a", f"quorate:{top}/{name}", "down")
    assert not list(Path().iterdir())


@on("cluster", "postgresql")
def test_a_worker_runs_plans_until_a_key_stops_it(url: str, tmp_path: Path, monkeypatch) -> None:
    key = signal.SIGBREAK if url == CLUSTER else signal.SIGINT
    module = new_name().replace("-", "_")
    (tmp_path / f"{module}.py").write_text(STEPS)
    monkeypatch.syspath_prepend(tmp_path)
    steps = __import__(module)
    command = [sys.executable, "-m", "quorate", "transaction", "work", module]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    environment = {**os.environ, "QUORATE_URL": url}
    with (
        quorate.Client(url) as client,
        subprocess.Popen(command, cwd=tmp_path, env=environment, **pipes) as worker,
    ):
        try:
            plan = Plan()
            step = plan.step(steps.double, 21)
            started = client.transactions.start(plan, here=False)
            assert client.transactions.result(started) == {step: 42}
            _, errors = worker.communicate(b"%d" % key)
        finally:
            worker.kill()
    assert worker.returncode == 128 + key
    assert b"Traceback" not in errors
