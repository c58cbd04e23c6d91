"""A node measures its queues from its own state, with a bounded number of series."""

from __future__ import annotations

from quorate.kv.history import History
from quorate.ledger.task_metrics import COUNTED_MAX, NAMED_MAX, QueueLoad, of_queues, queues_in
from quorate.ledger.task_records import ROOT, Progress, QueueKeys, TaskState
from quorate.runtime.monitoring.prometheus import samples_of
from quorate.tasks.starts import puts_of

NOW_MS = 100_000


def add(history: History, queue: str, state: str, *, due_ms: int = 0, priority: int = 0) -> None:
    revision = history.puts + 1
    progress = Progress(TaskState(state), priority, 0, "", 0, due_ms)
    for put in puts_of(QueueKeys(queue), f"{revision:026x}", progress):
        history.put(put.key, put.value, 0, history.puts + 1)


def test_tasks_are_counted_by_state_and_the_longest_wait_of_all_priorities_counts() -> None:
    history = History()
    add(history, "mail", "ready", due_ms=99_000, priority=5)
    add(history, "mail", "ready", due_ms=40_000, priority=-5)
    for state in ("delayed", "running", "failed", "succeeded"):
        add(history, "mail", state)
    history.put(QueueKeys("mail").workers + b"a", b"", 0, history.puts + 1)
    assert list(queues_in(history, NOW_MS)) == [QueueLoad("mail", 2, 1, 1, 1, 1, 60.0)]


def test_keys_that_are_no_tasks_hide_no_queue() -> None:
    history = History()
    for key in (ROOT + b"mail", ROOT + b"\xff/a", ROOT + b"/", QueueKeys("mail").ready + b"x"):
        history.put(key, b"nonsense", 0, history.puts + 1)
    add(history, "mail-2", "ready")
    assert {each.name for each in queues_in(history, NOW_MS)} == {"mail", "mail-2"}


def test_very_many_queues_share_a_label_and_without_names_all_do() -> None:
    history = History()
    for number in range(COUNTED_MAX + 1):
        add(history, f"q{number}", "ready")
    named = samples_of(of_queues(queues_in(history, NOW_MS), names=True))
    assert len(named) == 6 * (NAMED_MAX + 1)
    assert named['quorate_tasks{queue="",state="ready"}'] == COUNTED_MAX - NAMED_MAX
    unnamed = samples_of(of_queues(queues_in(history, NOW_MS), names=False))
    assert all('queue=""' in name for name in unnamed)
    assert unnamed['quorate_task_oldest_wait_seconds{queue=""}'] == 100
