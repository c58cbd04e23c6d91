"""What the store keeps about background tasks.

All keys of a queue begin with `quorate.tasks/QUEUE/`, so an ordinary permission covers them. A task
has two: its call, which never changes, and its progress, whose key says which state it is in. Each
change of state is one commit that moves the progress, and that demands its old revision.

A delay, a backoff and `RetryLater` all move the progress to `delayed/`.
"""

from __future__ import annotations

import enum
import re
from hashlib import blake2b
from typing import Final

import msgspec

from quorate.errors import InvalidRequest
from quorate.ledger.records import PlannedCall

ROOT: Final = b"quorate.tasks/"
PRIORITIES: Final = range(-100, 101)
QUEUE_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,35}")
"""A task's id begins with it, and Django wants ids of under 64 characters."""
_TASK_ID: Final = re.compile(rf"({QUEUE_NAME.pattern})-([0-9a-f]{{26}}|n[0-9a-f]{{25}})")
BY_NAME: Final = "n"
"""Begins the number that stands for a name, and so for the last task with that name."""
SCHEDULED: Final = "@"
"""Precedes the name of a schedule in the key of its timer."""
TASKS_MAX: Final = 1_000_000


class TaskState(enum.StrEnum):
    """The state of a task."""

    DELAYED = "delayed"
    """It waits for its time, or for its next try."""
    READY = "ready"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def is_finished(self) -> bool:
        """Whether it will not run again, unless somebody retries it."""
        return self in {TaskState.SUCCEEDED, TaskState.FAILED, TaskState.CANCELLED}


class StoredCall(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What to call, and how."""

    function: str
    arguments: bytes
    """The positional and the keyword arguments, as a pair that `values` has encoded."""
    parameters: tuple[str, ...]
    """The parameters that took the positional arguments."""
    policy: PlannedCall
    """Its timeout and its retries."""
    priority: int
    keep_ms: int
    """How long it is remembered after a success."""
    name: str = ""
    adapter: str = ""
    """A function that makes a plain function of what `function` names, such as Django's tasks."""
    is_async: bool = False
    """So that a worker need not import the function to know whether it can be cancelled."""

    @property
    def name_number(self) -> str:
        """The number that stands for its name, if it has one. Each function has its own names."""
        named = f"{self.function}\0{self.name}".encode(errors="surrogatepass")
        return self.name and BY_NAME + blake2b(named).hexdigest()[:25]


class Progress(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """How far a task has come. Times are Unix milliseconds by the store's clock."""

    state: TaskState
    priority: int
    call_bytes: int
    name_number: str
    created_ms: int
    due_ms: int
    """When it became ready, or will."""
    tries: int = 0
    """How often it was started."""
    failures: int = 0
    """The tries that count against its retry policy."""
    crashes: int = 0
    """The tries whose process has died."""
    rejections: int = 0
    """How often a worker's code did not fit it."""
    worker: str = ""
    """Who runs it, or ran it last, as the end of its key below `workers`."""
    host: str = ""
    started_ms: int = 0
    ended_ms: int = 0
    """When the last try ended, or when it was cancelled."""
    expires_ms: int = 0
    is_cancelling: bool = False
    result: bytes = b""
    error: str = ""
    error_class: str = ""
    traceback: str = ""
    earlier_errors: tuple[tuple[str, str], ...] = ()
    """The class and the text of the last few errors before that one."""
    first_started_ms: int = 0
    run_after_ms: int = 0
    """The time that the program has asked for, if any."""


class Rules(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The limits of a queue. They hold for all workers together."""

    concurrency: int = 0
    rate: float = 0.0
    """Starts per second."""
    max_tasks: int = TASKS_MAX
    is_paused: bool = False
    resumed_in: str = ""
    """The id of the copy of a store in which somebody has let the original's tasks run."""

    @property
    def restricts_starts(self) -> bool:
        """Whether a worker has to ask before each start."""
        return bool(self.concurrency or self.rate or self.is_paused)


class StoredSchedule(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A call that is started again and again."""

    call: StoredCall
    cron: str
    zone: str
    every_ms: int
    overlaps: bool
    is_declared: bool
    """Whether it comes from the code of workers, and not from a call of `schedule`."""
    next_ms: int = 0
    last_task: str = ""
    orphaned_ms: int = 0
    """Since when no running worker declares it. Then it has no timer."""


class QueueKeys:
    """The keys of one queue. Raises InvalidRequest for an invalid name."""

    def __init__(self, queue: str) -> None:
        if not isinstance(queue, str) or not QUEUE_NAME.fullmatch(queue):  # type: ignore[redundant-expr]  # users pass it
            raise InvalidRequest(
                f"invalid queue name {queue!r}: use up to 36 letters, digits, _, . and -"
            )
        self.queue = queue
        prefix = ROOT + queue.encode() + b"/"
        self.prefix: bytes = prefix
        self.calls: bytes = prefix + b"calls/"
        self.delayed: bytes = prefix + b"delayed/"
        # These three are neighbours, so that one watch covers the rules and either of the others.
        self.ready: bytes = prefix + b"work/queued/"
        self.rules: bytes = prefix + b"work/rules"
        self.running: bytes = prefix + b"work/running/"
        self.finished: bytes = prefix + b"finished/"
        self.failed: bytes = prefix + b"failed/"
        """An index of those among the finished that have failed."""
        self.timers: bytes = prefix + b"timers/"
        """An index of delayed tasks and of schedules, by time."""
        self.expiry: bytes = prefix + b"expiry/"
        """An index of finished tasks, by the time of their deletion."""
        self.names: bytes = prefix + b"names/"
        self.schedules: bytes = prefix + b"schedules/"
        self.workers: bytes = prefix + b"workers/"
        """Each worker has a key with a lease here. The first one looks after timers."""
        self.idle: bytes = prefix + b"idle/"
        self.cancelled: bytes = prefix + b"cancel"
        """Written to tell the workers that a running task was cancelled."""
        self.full: bytes = prefix + b"full"
        """Exists while the queue has `max_tasks` tasks."""
        self.admission: bytes = prefix + b"admission"
        """Each start in a queue with limits writes here when the rate allows the next one."""
        self.turn: bytes = prefix + b"turn"
        """Written with a lease, so that a start waits after a failover as a lock does."""
        self.outbox: bytes = prefix + b"outbox/"

    def call(self, number: str) -> bytes:
        """Return the key of a task's call."""
        return self.calls + number.encode()

    def progress(self, number: str, state: TaskState, priority: int) -> bytes:
        """Return the key of a task's progress in a state. Ready tasks are in the order to run."""
        if state is TaskState.READY:
            return b"%s%02x/%s" % (self.ready, PRIORITIES[-1] - priority, number.encode())
        return self.prefix_of(state) + number.encode()

    def prefix_of(self, state: TaskState) -> bytes:
        """Return how the keys of the tasks in a state begin. All finished ones share that."""
        if state.is_finished:
            return self.finished
        if state is TaskState.DELAYED:
            return self.delayed
        return self.ready if state is TaskState.READY else self.running

    def arrival(self, number: str) -> bytes:
        """Return a key that is written when a task with this number, or this name, is started."""
        return (self.names if number.startswith(BY_NAME) else self.calls) + number.encode()

    def task_id(self, number: str) -> str:
        """Return the id by which programs know a task."""
        return f"{self.queue}-{number}"


def timed_key(prefix: bytes, at_ms: int, what: str = "") -> bytes:
    """Return a key of an index that is sorted by time."""
    return b"%s%012x-%s" % (prefix, max(at_ms, 0), what.encode())


def read_timed_key(prefix: bytes, key: bytes) -> tuple[int, str]:
    """Return the time and the rest of such a key."""
    at, _, what = key.removeprefix(prefix).partition(b"-")
    return int(at, 16), what.decode()


def number_in(key: bytes) -> str:
    """Return the number of the task whose call or progress has this key."""
    return key.rpartition(b"/")[2].decode()


def split_id(task_id: str) -> tuple[str, str] | None:
    """Return the queue and the number in a task's id, or None if it is no id."""
    found = _TASK_ID.fullmatch(task_id)
    return None if found is None else (found[1], found[2])


encode: Final = msgspec.msgpack.Encoder().encode
decode_call: Final = msgspec.msgpack.Decoder(StoredCall).decode
decode_progress: Final = msgspec.msgpack.Decoder(Progress).decode
decode_rules: Final = msgspec.msgpack.Decoder(Rules).decode
decode_schedule: Final = msgspec.msgpack.Decoder(StoredSchedule).decode
