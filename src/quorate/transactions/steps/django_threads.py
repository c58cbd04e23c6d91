"""Gives steps and async bodies connections of Django of their own, and closes these afterwards.

Django has one connection for each thread, and its async ORM runs all queries in one shared thread.
There, a query that waits for a lock would stop all others, and nobody would close a broken one.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from quorate.ledger.action import Action


def close_connections() -> None:
    """Close this thread's connections. Hundreds of idle threads must not keep one each."""
    if "django.db" in sys.modules:
        with suppress(Exception):  # Django may not be set up
            sys.modules["django.db"].connections.close_all()


@contextmanager
def closing_connections() -> Iterator[None]:
    """Close this thread's connections after the body."""
    try:
        yield
    finally:
        close_connections()


@contextmanager
def reusing_connections() -> Iterator[None]:
    """Keep this thread's connections for `CONN_MAX_AGE`, but give the body none that is broken."""
    database = sys.modules.get("django.db")
    if database is None:
        yield
        return
    with suppress(Exception):  # Django may not be set up
        for each in database.connections.all(initialized_only=True):
            if each.connection is not None and not each.is_usable():
                each.close()
    try:
        yield
    finally:
        with suppress(Exception):
            database.reset_queries()
            database.close_old_connections()


@contextmanager
def own_thread(action: Action | None = None) -> Iterator[None]:
    """Let the async ORM run this task's queries in a thread that starts when it is needed.

    If the body fails, as by a cancellation, a query may go on. `action` runs until it has ended.
    """
    if "django.db" not in sys.modules:
        yield
        return
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext

    context = ThreadSensitiveContext()
    token = SyncToAsync.thread_sensitive_context.set(context)
    try:
        yield
        action = None
    finally:
        with suppress(ValueError):  # another task has begun it
            SyncToAsync.thread_sensitive_context.reset(token)
        if thread := SyncToAsync.context_to_thread_executor.pop(context, None):
            closing = thread.submit(close_connections)
            if action is not None:
                action.begin()
                asyncio.wrap_future(closing).add_done_callback(lambda _: action.end())
            thread.shutdown(wait=False)
