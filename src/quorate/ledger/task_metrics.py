"""The metrics of task queues, which are the same on a node and in `quorate console`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from quorate.kv.history import History
from quorate.ledger.task_records import PRIORITIES, QUEUE_NAME, ROOT, QueueKeys, decode_progress
from quorate.runtime.monitoring.prometheus import Metric
from quorate.store.types import prefix_end

NAMED_MAX: Final = 100
"""So many queues have series of their own."""
COUNTED_MAX: Final = 1000
"""A node looks at no more queues, since its clients wait meanwhile."""
STATES: Final = ("ready", "delayed", "running", "failed")


class QueueLoad(msgspec.Struct, frozen=True):
    """The part of a `QueueInfo` that is measured."""

    name: str
    ready: int
    delayed: int
    running: int
    failed: int
    workers: int
    oldest_wait: float


def of_queues(queues: Iterable[QueueLoad], *, names: bool) -> Iterator[Metric]:
    """Measure queues. Those beyond the first, or all without `names`, share an empty label."""
    groups: defaultdict[str, list[QueueLoad]] = defaultdict(list)
    for place, queue in enumerate(queues):
        groups[queue.name if names and place < NAMED_MAX else ""].append(queue)
    counts = [
        ({"queue": name, "state": state}, sum(getattr(each, state) for each in group))
        for name, group in groups.items()
        for state in STATES
    ]
    yield Metric("quorate_tasks", "gauge", "Background tasks, by queue and state.", counts)
    labelled = [({"queue": name}, group) for name, group in groups.items()]
    yield Metric(
        "quorate_task_oldest_wait_seconds",
        "gauge",
        "How long the oldest ready task of the queue has waited for a worker.",
        [(labels, max(each.oldest_wait for each in group)) for labels, group in labelled],
    )
    yield Metric(
        "quorate_task_workers",
        "gauge",
        "Workers that serve the queue.",
        [(labels, sum(each.workers for each in group)) for labels, group in labelled],
    )


def queues_in(history: History, now_ms: int) -> Iterator[QueueLoad]:
    """Count the tasks in a node's own copy of the store. It reads one task of each priority."""
    start, end = ROOT, prefix_end(ROOT)
    for _ in range(COUNTED_MAX):
        if (key := next(history.live_keys(start, end), None)) is None:
            return
        name, slash, _ = key.removeprefix(ROOT).partition(b"/")
        start = prefix_end(ROOT + name + slash) if slash else key + b"\0"
        if slash and QUEUE_NAME.fullmatch(text := name.decode(errors="replace")):
            keys = QueueKeys(text)
            counts = {
                what: history.count(getattr(keys, what), prefix_end(getattr(keys, what)))
                for what in (*STATES, "workers")
            }
            yield QueueLoad(text, oldest_wait=_oldest_wait(history, keys, now_ms), **counts)


def _oldest_wait(history: History, keys: QueueKeys, now_ms: int) -> float:
    oldest, start, end = now_ms, keys.ready, prefix_end(keys.ready)
    for _ in PRIORITIES:
        if (first := next(history.live_ascending(start, end), None)) is None:
            break
        with suppress(msgspec.DecodeError, UnicodeDecodeError):  # users can write anything there
            oldest = min(oldest, decode_progress(first.value).due_ms)
        start = prefix_end(first.key.rpartition(b"/")[0] + b"/")  # the next priority
    return (now_ms - oldest) / 1000
