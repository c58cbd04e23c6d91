"""Background tasks: stored calls that workers run, with retries, delays, limits and schedules.

Decorate a function with `task`, start it with `client.tasks.start` or inside a transaction, and run
`quorate worker`. The backend for Django's tasks is `quorate.tasks.django`.
"""

from quorate.aliases import install_aliases
from quorate.ledger.task_records import TaskState
from quorate.tasks.calling import RunningTask, current_task
from quorate.tasks.definition import Task, task
from quorate.tasks.info import QueueInfo, ScheduleInfo, TaskInfo
from quorate.tasks.outbox.table import create_outbox, create_outbox_async
from quorate.tasks.tasks import TaskHandle, Tasks
from quorate.transactions.steps.retries import Retry

__all__ = [
    "QueueInfo",
    "Retry",
    "RunningTask",
    "ScheduleInfo",
    "Task",
    "TaskHandle",
    "TaskInfo",
    "TaskState",
    "Tasks",
    "create_outbox",
    "create_outbox_async",
    "current_task",
    "task",
]

install_aliases()
