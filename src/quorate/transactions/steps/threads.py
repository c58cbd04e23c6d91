"""Threads for blocking steps: each call gets one at once, so that none times out in a queue."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final, TypeAlias

from quorate.platforms.processes import after_fork

IDLE_SECONDS: Final = 30.0
"""How long a thread waits for another call. Programs keep connections for each thread."""

Job: TypeAlias = Callable[[], Callable[[], None]]
"""Does the work, and returns what reports its end."""

_idle: Final[dict[SimpleQueue[Job], bool]] = {}
"""The inboxes of idle threads. Taking one out, which is atomic, reserves its thread."""
after_fork(_idle.clear)
_main_inbox: Final[SimpleQueue[Job | None]] = SimpleQueue()
_main_is_idle: Final[list[bool]] = []
after_fork(_main_is_idle.clear)


def start(job: Job) -> None:
    """Run a job in an idle thread, or in a new one."""
    with suppress(IndexError):
        _main_is_idle.pop()
        _main_inbox.put(job)
        return
    try:
        inbox, _ = _idle.popitem()
    except KeyError:
        inbox = SimpleQueue()
        # A call that hangs must not keep the process from ending.
        threading.Thread(target=_serve, args=(inbox,), name="quorate-step", daemon=True).start()
    inbox.put(job)


def in_background[Result](function: Callable[[], Result]) -> Future[Result]:
    """Start a function in a thread at once: in a queue, it could wait for its own waiters."""
    future: Future[Result] = Future()
    future.set_running_or_notify_cancel()
    context = copy_context()

    def job() -> Callable[[], None]:
        try:
            return partial(future.set_result, context.run(function))
        except BaseException as error:  # noqa: BLE001  the caller raises it
            return partial(future.set_exception, error)

    start(job)
    return future


def lend_main_thread(work: Callable[[], object]) -> None:
    """Do some work in another thread. Meanwhile jobs prefer this one, which can handle signals."""
    _main_is_idle.append(True)
    done: Future[object] = Future()

    def run() -> None:
        try:
            done.set_result(work())
        except BaseException as error:  # noqa: BLE001  the caller raises it
            done.set_exception(error)
        _main_inbox.put(None)

    threading.Thread(
        target=copy_context().run, args=(run,), name="quorate-loop", daemon=True
    ).start()
    while (job := _main_inbox.get()) is not None:
        report = job()
        _main_is_idle.append(True)
        report()
        del job, report
    done.result()


def _serve(inbox: SimpleQueue[Job]) -> None:
    while True:
        try:
            report = inbox.get(timeout=IDLE_SECONDS)()
        except Empty:
            if _idle.pop(inbox, False):
                return
        else:
            _idle[inbox] = True
            report()
            del report
