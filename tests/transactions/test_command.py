"""`quorate transaction` shows what needs manual resolution, and lets the person decide."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.waiting import until

from quorate import AsyncClient
from quorate.transactions.steps import caller

pytestmark = pytest.mark.slow

PROGRAM = """
from pathlib import Path

def book(place: str) -> None: ...

def cancel(place: str) -> None:
    if not Path(place).exists():
        raise OSError("the service is down")
    Path(place).write_text("cancelled")
"""


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A store with a transaction whose undo has failed for long enough."""
    (tmp_path / "inn.py").write_text(PROGRAM)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(
        "quorate.transactions.coordination.coordinator.COMPLETION_RETRY",
        caller.Retry(tries=2, pause=0),
    )
    url = f"file:{tmp_path}/store"

    async def fail() -> None:
        inn = __import__("inn")
        async with AsyncClient(url) as client:
            with pytest.raises(ValueError, match="no"):
                async with client.transaction("trip/1") as tx:
                    await tx.run(inn.book, f"{tmp_path}/room", undo=inn.cancel)
                    raise ValueError("no")

    asyncio.run(fail())
    return url


def command(store: str, *arguments: str) -> str:
    line = [sys.executable, "-m", "quorate", "transaction", *arguments, "--url", store]
    place = store.removeprefix("file:").removesuffix("store")
    return subprocess.run(line, cwd=place, check=True, capture_output=True, text=True).stdout


@pytest.mark.system
def test_a_person_sees_why_it_is_parked_and_lets_it_go_on(store: str, tmp_path: Path) -> None:
    listed = json.loads(command(store, "list", "--parked", "--json"))
    assert (listed["name"], listed["phase"]) == ("trip/1", "undoing")
    assert "the service is down" in command(store, "show", listed["id"][:8])
    assert f"arguments ['{tmp_path}/room']" in command(store, "show", "trip/1", "--values")

    (tmp_path / "room").touch()
    line = [sys.executable, "-m", "quorate", "transaction", "work", "inn", "--url", store]
    with subprocess.Popen(line, cwd=tmp_path, env=os.environ, stderr=subprocess.PIPE) as worker:
        command(store, "retry", listed["id"])
        until(lambda: (tmp_path / "room").read_text() == "cancelled")
        until(lambda: command(store, "list") == "")
        worker.terminate()
        assert b"'trip/1' was undone" in worker.communicate()[1]
    assert worker.returncode == 143
    assert "trip/1  undone: ValueError: no" in command(store, "list", "--finished")
    assert "inn:book" in command(store, "show", listed["id"][:8])


@pytest.mark.system
def test_check_names_what_new_code_could_not_finish(store: str, tmp_path: Path) -> None:
    assert command(store, "check", "inn", "--json") == ""
    (tmp_path / "inn.py").write_text(PROGRAM.replace("cancel(place: str)", "cancel(place, why)"))
    with pytest.raises(subprocess.CalledProcessError) as failed:
        command(store, "check", "inn", "--json")
    found = json.loads(failed.value.stdout)
    assert (failed.value.returncode, found["name"], found["phase"]) == (1, "trip/1", "undoing")
    assert "part 1: cancel does not take 1 arguments" in found["reason"]


@pytest.mark.soak
@pytest.mark.system
def test_a_person_does_a_part_by_hand(store: str) -> None:
    identifier = json.loads(command(store, "list", "--json"))["id"]
    command(store, "skip", identifier, "1")
    command(store, "forget", identifier)
    assert command(store, "list") == ""
