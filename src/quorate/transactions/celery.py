"""Propagates the current transaction call to Celery tasks.

Call `follow()` once in the process that sends tasks, and once in the one that runs them. Inside a
task, `current_call()` then returns the call, even if the task is retried.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any, Final

from celery.signals import after_task_publish, before_task_publish, task_postrun, task_prerun

from quorate.transactions.call import REPEATED, REQUEST
from quorate.transactions.headers import serving, transaction_headers
from quorate.transactions.steps.attempt import find_attempt

NAME: Final = "quorate_transaction"
"""The header of a message that has the HTTP headers of its call."""
_running: Final[dict[str, ExitStack]] = {}


def follow() -> None:
    """Connect to Celery's signals. It is safe to call this more than once."""
    before_task_publish.connect(_sent, dispatch_uid=NAME)
    after_task_publish.connect(_published, dispatch_uid=NAME)
    task_prerun.connect(_begins, dispatch_uid=NAME)
    task_postrun.connect(_ends, dispatch_uid=NAME)


def _sent(
    sender: str = "", body: Any = (), headers: dict[str, Any] | None = None, **_: object
) -> None:
    attempt = find_attempt()
    if headers is None or attempt is None:
        return
    if headers.get("id") in _running:  # the task's own retry
        found = {**attempt.call.headers, REQUEST: attempt.request}
        is_repeated = attempt.is_repeated
    else:
        found = transaction_headers(
            sender, repr(body[:2] if isinstance(body, tuple) else None).encode()
        )
        is_repeated = attempt.repeats(found.get(REQUEST))
    if is_repeated:  # Celery only logs what a signal's receiver raises, so a participant refuses
        found[REPEATED] = "1"
    headers[NAME] = {name.lower(): value for name, value in found.items()}


def _published(headers: dict[str, Any] | None = None, **_: object) -> None:
    attempt, own = find_attempt(), (headers or {}).get(NAME, {})
    if attempt is not None and (request := own.get(REQUEST.lower())):
        attempt.succeeded.add(request)


def _begins(task_id: str, task: Any, **_: object) -> None:
    if found := task.request.get(NAME):
        stack = _running[task_id] = ExitStack()
        stack.enter_context(serving(found))


def _ends(task_id: str, **_: object) -> None:
    if (stack := _running.pop(task_id, None)) is not None:
        stack.close()
