"""`quorate worker` keeps its lease whatever a function does, and can end any of them."""

from __future__ import annotations

import signal
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.tasks import jobs
from tests.tasks.workers import Workers
from tests.waiting import has_ended, until

from quorate import Client, TaskCancelled, TaskFailed, TransactionUndone
from quorate.platforms import janitor
from quorate.recipes import leases
from quorate.tasks import create_outbox
from quorate.tasks.worker import membership
from quorate.transactions import Plan, Retry

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    with Client(f"file:{tmp_path}/store") as opened:
        opened.kv.get("so that this process has the store, and the workers connect to it")
        yield opened


@pytest.fixture
def workers(tmp_path: Path, client: Client) -> Iterator[Workers]:
    with Workers(tmp_path, client.url) as started:
        yield started


def assert_all_end(workers: Workers) -> None:
    processes = [int(each) for line in workers.lines() for each in line.split()]
    assert processes
    until(lambda: all(map(has_ended, processes)))


@pytest.mark.parametrize("task", [jobs.hangs, jobs.hangs_its_loop, jobs.hangs_in_a_thread])
def test_a_timeout_ends_the_task_and_its_subprocess_but_not_its_neighbour(
    client, workers, task
) -> None:
    workers.start("--concurrency", "2")
    neighbour = client.tasks.start(jobs.waits_for, " ")
    with pytest.raises(TaskFailed, match="took more than 1 seconds"):
        client.tasks.start(task.using(timeout=1)).result(60)
    assert_all_end(workers)
    (workers.directory / " ").touch()
    assert neighbour.result(60) == 1


def test_cancelling_kills_a_blocking_task_and_lets_an_async_one_clean_up(client, workers) -> None:
    workers.start("--concurrency", "1")
    handle = client.tasks.start(jobs.hangs)
    until(workers.lines)
    assert handle.cancel()
    with pytest.raises(TaskCancelled):
        handle.result(60)
    assert_all_end(workers)
    with pytest.raises(TaskFailed):
        client.tasks.start(jobs.cleans_up.using(timeout=0.5)).result(60)
    assert workers.lines()[-1] == "cleaned up"


def test_a_task_that_holds_the_gil_beyond_the_lease_runs_once(client, workers) -> None:
    for _ in range(2):
        workers.start("--concurrency", "1", short_leases=True)
    assert client.tasks.start(jobs.holds_the_gil, 6).result(60) == 1


def test_a_crash_names_its_task_and_the_worker_goes_on(client, workers) -> None:
    worker = workers.start("--concurrency", "1", "--tasks-per-process", "2", JOBS_HAVE_A_CLIENT="1")
    with pytest.raises(TaskFailed, match=r"5 of its tries were lost.*killed by SIGKILL"):
        client.tasks.start(jobs.crashes).result(60)
    first, second, third = (client.tasks.start(jobs.process_id).result(60) for _ in range(3))
    assert worker.pid != first == second != third
    assert client.tasks.result(client.tasks.start(jobs.starts_another).result(60), 60)


def test_tasks_that_share_a_process_with_a_crashing_one_do_not_fail(client, workers) -> None:
    neighbour, crashing = client.tasks.start(jobs.waits_for, "a"), client.tasks.start(jobs.crashes)
    workers.start("--concurrency", "2", "--processes", "1")
    with pytest.raises(TaskFailed):
        crashing.result(60)
    (workers.directory / "a").touch()
    assert neighbour.result(60) <= 3


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_lets_tasks_finish_and_a_second_hands_them_back(client, workers, number) -> None:
    worker = workers.start("--concurrency", "2", "--grace", "600")
    short, long, later = (client.tasks.start(jobs.waits_for, each) for each in "abc")
    until(lambda: len(workers.lines()) == 2)
    worker.send_signal(number)
    until(lambda: "2 running tasks" in "".join(workers.lines("worker.log")))
    (workers.directory / "a").touch()
    assert short.result(60) == 1
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(60) == 0
    assert [(x.state, x.tries) for x in (long.info(), later.info())] == [("ready", 1), ("ready", 0)]
    assert client.tasks.queues()[0].workers == 0


@pytest.mark.parametrize("name", ["SIGKILL", "SIGSTOP"])
def test_the_tasks_of_a_dead_or_frozen_worker_end_with_subprocesses(client, workers, name) -> None:
    worker = workers.start("--concurrency", "4", "--processes", "1")
    client.tasks.start(jobs.hangs)
    until(workers.lines)
    worker.send_signal(signal.Signals[name])
    assert_all_end(workers)


def test_a_blocking_task_can_handle_signals(client, workers) -> None:
    workers.start()
    assert client.tasks.start(jobs.has_a_soft_limit).result(60) == "in time"


def test_a_task_can_terminate_the_processes_that_it_forks(client, workers) -> None:
    workers.start()
    assert client.tasks.start(jobs.terminates_its_forks).result(60) == [-signal.SIGTERM] * 20


def test_the_steps_of_plans_run_in_children_too(client, workers) -> None:
    def start(step, **options) -> str:
        plan = Plan()
        plan.step(step, **options)
        return client.transactions.start(plan, here=False)

    worker = workers.start()
    with pytest.raises(TransactionUndone, match="hangs took more than"):
        client.transactions.result(start(jobs.hangs, timeout=1, retry=Retry(tries=2)), timeout=60)
    assert_all_end(workers)
    crashing, healthy = start(jobs.crashes), start(jobs.process_id)
    assert worker.pid not in client.transactions.result(healthy, timeout=60).values()
    until(lambda: "jobs:crashes ends its process" in client.transactions.info(crashing).parked)
    assert (workers.lines().count("crash"), worker.poll()) == (4, None)


def test_a_step_that_times_out_ends_with_the_thread_that_it_has_started(client, workers) -> None:
    workers.start()
    plan = Plan()
    plan.step(jobs.step_in_a_thread, timeout=1, retry=Retry())
    with pytest.raises(TransactionUndone):
        client.transactions.result(client.transactions.start(plan, here=False), timeout=60)
    assert_all_end(workers)


def test_the_outbox_of_an_engine_in_an_imported_module_is_found(client, workers) -> None:
    url = f"sqlite:///{workers.directory}/shop"
    (workers.directory / "db.py").write_text(
        f"import sqlalchemy\nengine = sqlalchemy.create_engine('{url}')"
    )
    (workers.directory / "app.py").write_text("import db")
    with closing(sqlite3.connect(workers.directory / "shop", isolation_level=None)) as connection:
        create_outbox(connection)
        started = jobs.process_id.start_in(connection)
    workers.start("app")
    until(lambda: [each.id for each in client.tasks.find(state="succeeded")] == [started])


def test_a_worker_whose_children_cannot_start_runs_steps_itself_but_no_task(
    client, workers
) -> None:
    (workers.directory / "once.py").write_text("open('imported', 'x').close()")
    worker, plan = workers.start("once"), Plan()
    step = plan.step(jobs.process_id)
    started = client.transactions.start(plan, here=False)
    assert client.transactions.result(started, timeout=60)[step] == worker.pid
    handle = client.tasks.start(jobs.process_id)
    assert worker.wait(60) == 2
    assert handle.info().state == "ready"
    assert "--processes 0" in workers.lines("worker.log")[-1]


def test_the_tasks_of_a_frozen_worker_are_killed_before_its_lease_can_end() -> None:
    left_at_a_renewal = membership.TTL_SECONDS * (1 - 1 / leases.RENEWALS_PER_TTL)
    assert left_at_a_renewal > janitor.MISSED_HEARTBEATS_MAX * janitor.HEARTBEAT_SECONDS
