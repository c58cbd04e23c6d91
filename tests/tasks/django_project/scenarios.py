"""Django's tasks with the fixture. It runs in a process of its own, since it configures Django."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import django
import pytest
from django.conf import settings

pytest_plugins = ["quorate.testing.plugin"]
settings.configure(
    USE_TZ=True,
    INSTALLED_APPS=["quorate.tasks.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={
        "default": {
            "BACKEND": "quorate.tasks.django.Backend",
            "OPTIONS": {"URL": "file:/dev/null/the real store, which no test may open"},
        }
    },
)
django.setup()

# ruff: noqa: E402  these imports need the settings
from django.core.management import call_command
from django.db import connection, transaction
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone

from quorate import AsyncClient, Client
from quorate.drivers.django_tasks import Backend, api, task
from quorate.tasks import Retry
from quorate.tasks.outbox import table
from quorate.tasks.outbox.relay import Relay
from quorate.tasks.queue import TaskQueue

call_command("migrate", verbosity=0)
ran: list[object] = []


@api.base.task
def plain(what: object) -> object:
    ran.append(what)
    return (what,)


@api.base.task(takes_context=True)
async def counts(context, *, add: int = 0) -> int:
    return context.attempt + add


@task(retry=Retry(tries=3, pause=60, longest_pause=600))
def fails() -> None:
    raise LookupError("sold out")


@task(cron="0 * * * *")
def hourly() -> None:
    ran.append("hourly")


@pytest.fixture(autouse=True)
def _in_a_transaction_like_testcase():
    ran.clear()
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


def test_a_rolled_back_block_starts_nothing(quorate_tasks) -> None:
    with transaction.atomic():
        lost = plain.enqueue("lost")
        transaction.set_rollback(True)
    kept = plain.enqueue("kept")
    assert [each.id for each in quorate_tasks.waiting()] == [kept.id]
    quorate_tasks.run()
    kept.refresh()
    assert (ran, kept.status, kept.return_value) == (["kept"], "SUCCESSFUL", ["kept"])
    for missing in (lost.id, "nonsense'"):
        with pytest.raises(api.exceptions.TaskResultDoesNotExist):
            plain.get_result(missing)


def test_priorities_delays_and_unique_names(quorate_tasks) -> None:
    plain.using(run_after=timezone.now() + timedelta(hours=1)).enqueue("later")
    plain.using(priority=-100).enqueue("low")
    for each in ("high", "duplicate"):
        plain.using(priority=100, unique="a").enqueue(each)
    quorate_tasks.run()
    assert ran == ["high", "low"]
    quorate_tasks.advance(timedelta(minutes=61))
    assert ran[2:] == ["later"]


def test_an_async_task_gets_its_context(quorate_tasks) -> None:
    result = counts.enqueue(add=10)
    quorate_tasks.run()
    assert counts.get_result(result.id).return_value == 11


def test_a_failure_is_reported_once_after_the_last_try(quorate_tasks) -> None:
    def finished(task_result, **_) -> None:
        ran.append(task_result.status)

    api.signals.task_finished.connect(finished)
    result = fails.enqueue()
    assert [each.state for each in quorate_tasks.run()] == ["delayed"]
    with pytest.raises(LookupError, match="sold out"):
        quorate_tasks.advance(600)
    api.signals.task_finished.disconnect(finished)
    result.refresh()
    assert (ran, result.status, result.attempts) == (["FAILED"], "FAILED", 3)
    assert [each.exception_class for each in result.errors] == [LookupError] * 3
    assert "in fails" in result.errors[-1].traceback
    assert result.enqueued_at <= result.started_at < result.last_attempted_at


def with_a_hook() -> None:
    transaction.on_commit(lambda: ran.append("hook"))


assigned = api.base.task(with_a_hook)


def test_a_task_under_another_name_runs_with_its_commit_hooks(quorate_tasks) -> None:
    assigned.enqueue()
    quorate_tasks.run()
    assert ran == ["hook"]


def test_the_result_of_a_task_that_the_code_has_lost_does_not_exist(
    quorate_tasks, monkeypatch
) -> None:
    result = plain.enqueue(1)
    quorate_tasks.run()
    monkeypatch.delitem(globals(), "plain")
    with pytest.raises(api.exceptions.TaskResultDoesNotExist):
        result.refresh()


@pytest.mark.parametrize("name", ["", "all"])
def test_a_row_that_outlasts_its_task_is_not_shown_as_ready(name, tmp_path, monkeypatch) -> None:
    class Own:
        name, dialect, raw = "shop", "sqlite", connection.connection

        async def run(self, *statements: str):
            return table.execute(self.raw, statements[-1])

    async def move(task_id: str) -> None:
        async with AsyncClient(client.url) as other:
            await Relay(TaskQueue(other.store, "default"), Own()).move_one(task_id.split("-")[1])

    with Client(f"file:{tmp_path}/store") as client:
        monkeypatch.setattr(Backend, "client_in_test", client)
        named = plain.using(unique=name) if name else plain
        result = named.enqueue(1)
        assert plain.get_result(result.id).status == "READY"
        asyncio.run(move(result.id))
        assert client.tasks.cancel(result.id)
        client.tasks.delete(result.id)
        with pytest.raises(api.exceptions.TaskResultDoesNotExist):
            result.refresh()
        assert plain.get_result(named.enqueue(2).id).status == "READY"


def test_under_the_test_runner_of_django_no_call_reaches_the_real_store() -> None:
    setup_test_environment()
    try:
        result = plain.enqueue(1)
        result.refresh()
        assert (result.status, plain.get_backend().client.url) == ("READY", "memory:")
    finally:
        teardown_test_environment()


def test_the_check_reports_invalid_limits() -> None:
    backend = Backend(
        "other",
        {"OPTIONS": {**settings.TASKS["default"]["OPTIONS"], "LIMITS": {"a": {"rate": "9/m"}}}},
    )
    assert "rate must be a number" in backend.check()[0].msg


def test_a_schedule_ticks_while_time_is_skipped(quorate_tasks) -> None:
    quorate_tasks.start_schedules()
    quorate_tasks.advance(timedelta(days=1))
    assert ran == ["hourly"] * 24


def test_what_no_worker_could_run_is_refused() -> None:
    with pytest.raises(TypeError):
        plain.enqueue(object())
    with pytest.raises(api.InvalidTask):
        plain.using(queue_name="unknown")
    with pytest.raises(api.InvalidTask, match="cron"):
        task(cron="often")(hourly.func)
