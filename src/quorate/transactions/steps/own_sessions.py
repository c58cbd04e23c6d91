"""Gives each call sessions of SQLAlchemy of its own, and removes them afterwards.

A call has a copy of its caller's context variables, and a thread that other calls have used. In a
shared session, its commit would also commit what a failed body or an earlier try has left there.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from types import ModuleType
from typing import Any, Final

from quorate.errors import InvalidRequest

_app: Final[ContextVar[Any]] = ContextVar("quorate.transactions.flask", default=None)


def use_app(app: object) -> None:
    """Let calls outside of requests run in contexts of an application of Flask."""
    _app.set(app)


@contextmanager
def own_app_context() -> Iterator[None]:
    """Run the body in a new context of Flask's application, whose sessions are scoped by that."""
    flask = sys.modules.get("flask")
    given: dict[str, Any] = {}
    if flask is not None and flask.has_app_context():
        app, given = flask.current_app, vars(flask.g._get_current_object())  # noqa: SLF001  as its manual says
    elif (app := _app.get()) is None:
        yield
        return
    context = app.app_context()
    # Without the connections, which the end of this context would close.
    vars(context.g).update(
        {key: each for key, each in [*given.items()] if not hasattr(each, "close")}
    )
    scoped = getattr(app.extensions.get("sqlalchemy"), "session", None)
    with context, _committing(lambda: [] if scoped is None else [scoped]):
        yield


@contextmanager
def own_thread_sessions(function: object) -> Iterator[None]:
    """Remove this thread's sessions from the `scoped_session`s that a function's module knows.

    That is done after the body. Raises InvalidRequest if it would drop what the body has changed.
    """

    def known() -> list[Any]:
        module = sys.modules.get(getattr(function, "__module__", ""))
        return _scoped_by_thread(module) if "sqlalchemy.orm" in sys.modules else []

    try:
        with _committing(known):
            yield
    finally:
        for scoped in known():
            with suppress(Exception):  # its connection is broken
                scoped.remove()


@contextmanager
def _committing(scoped_sessions: Callable[[], list[Any]]) -> Iterator[None]:
    """Raise InvalidRequest if the body ends with uncommitted changes in one of these."""
    if "sqlalchemy.orm" not in sys.modules:
        yield
        return
    from quorate.transactions.databases.unsaved import has_uncommitted

    yield
    if any(each.registry.has() and has_uncommitted(each()) for each in scoped_sessions()):
        raise InvalidRequest(
            "the function has returned with changes in its session, which would be lost: call "
            "commit() or rollback() in it"
        )


@lru_cache(maxsize=1024)
def _scoped_by_thread(module: ModuleType | None) -> list[Any]:
    """Return those among the variables of a module, and of the modules that it has imported."""
    own = [] if module is None else [*vars(module).values()]
    # By their types alone: a lazy object would be evaluated by `isinstance`.
    imported = [
        each for other in own if type(other) is ModuleType for each in [*vars(other).values()]
    ]
    kind = sys.modules["sqlalchemy.orm"].scoped_session
    found = (each for each in (*own, *imported) if issubclass(type(each), kind))
    return [each for each in found if type(each.registry).__name__ == "ThreadLocalRegistry"]
