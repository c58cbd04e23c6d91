"""Gives a function that outlives its request an application context of Flask of its own.

It has a copy of the request's context variables, so the request's context would seem alive. A
session that is made in it after its teardown is never removed, and keeps its connection.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import Any, Final

_app: Final[ContextVar[Any]] = ContextVar("quorate.transactions.flask", default=None)


def use_app(app: object) -> None:
    """Let the functions that this task calls from now on run in contexts of an application."""
    _app.set(app)


def outlive_request() -> None:
    """Do that for the application whose request has started this task, if there is one."""
    flask = sys.modules.get("flask")
    if flask is not None and flask.has_app_context():
        use_app(flask.current_app._get_current_object())  # noqa: SLF001  as its manual says


def app_context() -> AbstractContextManager[object]:
    """Return what a function runs in."""
    app = _app.get()
    return nullcontext() if app is None else app.app_context()
