"""The messages between the machines of a sort, and the keys of a sort in the store.

Invariant: every key is attached to the lease of the sort, or to the lease of a node that works on
it. So nothing stays in the store after they end.
"""

from __future__ import annotations

import re
from typing import Annotated, Final, TypeAlias

import msgspec

from quorate.recipes.groups import members_prefix
from quorate.sorting.workers.tasks import Answer, SearchRun, SortBucket, SortRun

Positive: TypeAlias = Annotated[int, msgspec.Meta(gt=0)]
JOBS: Final = "quorate.sort/jobs"
"""The group of all sorts. Each is a member for as long as its lease exists."""
NAME: Final = re.compile(r"[0-9a-f]{16}")
"""The name of a sort in this group."""
TASK_TTL_SECONDS: Final = 5.0
"""After this time, another node gets the task of a dead one."""


class Job(msgspec.Struct, frozen=True):
    """A sort, as the nodes see it. `memory` is what each of its `workers` needs, in bytes."""

    lease: Positive
    secret: Annotated[bytes, msgspec.Meta(min_length=32)]
    workers: Positive
    budget: Positive = msgspec.field(name="room")  # its name for nodes of every release
    memory: Positive


class Ticket(msgspec.Struct, frozen=True, array_like=True):
    """An element of a sort's queue: the number of a task, and the machine to get it from."""

    address: str
    number: int


Served = SortRun | SearchRun | SortBucket
"""The tasks that a node accepts from other machines."""


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """The result of a task. If the task sorted a run, `source` is the address of the run."""

    number: int
    answer: Answer
    source: str
    node: str


def job_key(job: str) -> bytes:
    """Return the key that announces a sort."""
    return members_prefix(JOBS) + job.encode()


def nodes_prefix(job: str) -> str:
    """Return the prefix of the keys of all nodes that take part in a sort."""
    return f"quorate.sort/nodes/{job}/"


def queue_name(job: str) -> str:
    """Return the name of the queue with a sort's tasks."""
    return f"quorate.sort/tasks/{job}"


def runs_prefix(job: str) -> str:
    """Return the prefix of the keys that contain the address of each sorted run."""
    return f"quorate.sort/runs/{job}/"


def task_name(number: int) -> str:
    """Return the name with which a node reads a task."""
    return f"task-{number}"


def bucket_name(number: int) -> str:
    """Return the name with which a node writes the sorted rows of a task."""
    return f"bucket-{number}"


def input_name(number: int) -> str:
    """Return the name with which a node reads an input."""
    return f"input-{number}"
