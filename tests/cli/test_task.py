"""`quorate task` shows and changes tasks, queues and schedules."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.tasks.failures import bounces, fail

import quorate

from .commands import Done, here

pytestmark = pytest.mark.slow
Command = Callable[..., Done]
MISSING = f"mail-{'0' * 26}"


@pytest.fixture
def url(tmp_path: Path) -> str:
    with quorate.Client(f"file:{tmp_path}/store") as client:
        client.kv.put("a", "b")
    return f"file:{tmp_path}/store"


@pytest.fixture
def task(url: str, capsys: pytest.CaptureFixture[str]) -> Command:
    return lambda *arguments: here(capsys, "task", *arguments, "--url", url)


def documents(done: Done) -> list[Any]:
    return [json.loads(line) for line in done.out.splitlines()]


def test_a_failed_task_is_listed_and_explained(url: str, task: Command) -> None:
    (failed,) = fail(url, "no such mailbox")
    with quorate.Client(url) as client:
        named = client.tasks.start(bounces.using(name="welcome"), "hello").id
    assert "bounces('no such mailbox')" in task("list", "--state", "failed").out
    assert [x["id"] for x in documents(task("list", "--search", "welcome", "--json"))] == [named]
    assert len(documents(task("list", "--limit", "1", "--json"))) == 1
    assert task("list", "--queue", "other").out == ""
    shown = task("info", failed).out
    for part in ("tries      1", "duration", "LookupError: no such mailbox", "raise LookupError"):
        assert part in shown
    assert named in task("list", "--search", "welcome").out
    assert task("info", MISSING).code == 1


def test_what_users_wrote_does_not_control_the_terminal(url: str, task: Command) -> None:
    text = "red\x1b[31m\x9b2J\r\x7f\u202e"
    (failed,) = fail(url, text)
    with quorate.Client(url) as client:
        client.tasks.schedule("often", bounces, every=60, args=[text])
    for command in (["list"], ["info", failed], ["schedules"]):
        for out in (task(*command).out, task(*command, "--json").out):
            assert "red" in out
            assert out.replace("\n", "").isprintable()


def test_a_filter_changes_all_that_match_and_no_others(url: str, task: Command) -> None:
    fail(url, *map(str, range(130)))
    (other,) = fail(url, "other", queue="other")
    everything = [{"changed": 130, "refused": 0}]
    assert documents(task("retry", "--state", "failed", "--queue", "mail", "--json")) == everything
    assert task("delete", "--queue", "mail").out == "changed 0 of 0 tasks\n"  # they are unfinished
    assert documents(task("cancel", "--queue", "mail", "--json")) == everything
    assert documents(task("delete", "--queue", "mail", "--json")) == everything
    assert [(x["id"], x["state"]) for x in documents(task("list", "--json"))] == [(other, "failed")]


def test_a_task_that_refuses_does_not_stop_the_others(url: str, task: Command) -> None:
    (failed,) = fail(url, "full")
    assert "has already finished" in task("cancel", failed).error
    done = task("retry", MISSING, failed)
    assert (done.code, done.out) == (1, "changed 1 of 2 tasks\n")
    assert MISSING in done.error


@pytest.mark.parametrize(
    "line",
    [
        *("delete", f"delete {MISSING} --state failed"),
        *("limit mail", "limit mail --reset --rate 1", "limit mail --per 60"),
        *("limit mail --rate 0", "pause a/b", "list --limit 0"),
    ],
)
def test_an_unclear_request_is_refused(task: Command, line: str) -> None:
    assert task(*line.split()).code == 2


def test_a_queue_is_paused_and_limited(task: Command) -> None:
    assert task("pause", "mail").code == 0
    assert "2/s" in task("limit", "mail", "--concurrency", "3", "--rate", "120", "--per", "60").out
    (queue,) = documents(task("queues", "--json"))
    assert (queue["paused"], queue["concurrency"], queue["rate"]) == (True, 3, 2)
    task("resume", "mail")
    (queue,) = documents(task("limit", "mail", "--reset", "--json"))
    assert (queue["paused"], queue["concurrency"], queue["rate"]) == (False, None, None)


def test_a_schedule_is_listed_and_deleted(url: str, task: Command) -> None:
    with quorate.Client(url) as client:
        client.tasks.schedule("nightly", bounces, cron="0 3 * * *", args=["a"])
    assert "0 3 * * * (UTC)" in task("schedules").out
    assert [task("unschedule", "nightly").code for _ in range(2)] == [0, 1]


def test_check_finds_the_tasks_that_a_release_could_not_run(
    url: str, task: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(".")  # so that the command's change of the path is undone
    with quorate.Client(url) as client:
        waiting = client.tasks.start(bounces, "a").id
    assert task("check", "tests.tasks.failures").code == 0
    monkeypatch.delattr("tests.tasks.failures.bounces")
    done = task("check", "tests.tasks.failures")
    assert done.code == 1
    assert waiting in done.out
