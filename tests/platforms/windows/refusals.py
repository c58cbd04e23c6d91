"""What does not run on Windows says so in one line, before anything happens."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.platforms.windows.engines import python

import quorate
from quorate.cli import main
from quorate.sorting import check_sorted, generate_records

REFUSED = (
    "dev",
    "dev stop node1",
    "demo",
    "serve --name a --data-dir data --listen 127.0.0.1:0",
    "doctor --name a --data-dir data",
    "recover --data-dir data --name a --address 127.0.0.1:1",
    "snapshot restore saved --name a --data-dir data --peers a=127.0.0.1:1",
    "mount here",
    "sort in -o out",
    "sort-check in",
    "sort-generate 10 out",
    "lock name -- cmd",
    "elect name -- cmd",
    "semaphore name --permits 2 -- cmd",
    "queue take name -- cmd",
    "registry register name address -- cmd",
    "kv put a b --url file:data",
    "kv get a --url file:data",
    "sql shop .tables --url file:data",
)


@pytest.fixture(autouse=True)
def nothing_is_left(tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QUORATE_URL", "memory:")
    yield
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("command", REFUSED)
def test_a_command_is_refused(command: str, capsys) -> None:
    assert main.run(command.split()) == 2
    output, errors = capsys.readouterr()
    (line,) = errors.splitlines()
    assert not output
    assert "WSL" in line


async def open_async(url: str) -> None:
    quorate.AsyncClient(url)


@pytest.mark.parametrize(
    "call",
    [
        lambda: quorate.Client("file:data"),
        lambda: asyncio.run(open_async("file:data")),
        lambda: quorate.sort("in", "out"),
        lambda: asyncio.run(quorate.sort_async("in", "out")),
        lambda: check_sorted("in"),
        lambda: generate_records("out", 1),
    ],
)
def test_a_call_is_refused(call) -> None:
    with pytest.raises(quorate.ConfigurationError, match="WSL"):
        call()


@pytest.mark.parametrize("command", main.COMMANDS)
def test_each_command_has_a_help(command: str, capsys) -> None:
    try:
        code = main.run([command, "--help"])
    except SystemExit as exited:
        code = exited.code
    assert code == 0
    assert f"quorate {command}" in capsys.readouterr().out


@pytest.mark.parametrize("arguments", ["--help", "completion bash"])
def test_all_commands_are_listed(arguments: str) -> None:
    done = python("-m", "quorate", *arguments.split())
    assert (done.returncode, done.stderr) == (0, b"")
    assert all(name.encode() in done.stdout for name in main.COMMANDS)
