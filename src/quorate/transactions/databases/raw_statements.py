"""Shows a branch the statements that a program runs on the driver, below SQLAlchemy and Django.

The driver's objects get a subclass instead of a proxy, since drivers check the types of their own
connections. It stays when the connection goes back to its pool, and does nothing there.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any, Final

METHODS: Final = {
    "psycopg": ("_exec_command",),  # of `transaction()`, `commit()` and `rollback()`
    "psycopg_async": ("_exec_command",),
    "asyncpg": ("execute", "executemany", "prepare", "fetch", "fetchrow", "fetchval"),
    "pymysql": ("query",),
    "mysqldb": ("query",),
    "aiomysql": ("query",),
    "quorate": ("run_one", "run_many", "_announce"),
}
"""By driver, the methods of a connection that take a statement."""

_listeners: Final[weakref.WeakKeyDictionary[Any, weakref.WeakMethod[Callable[[str], None]]]] = (
    weakref.WeakKeyDictionary()
)


def watch(raw: Any, driver: str, listener: Callable[[str], None]) -> None:
    """Call a method before each statement of a driver's connection, for as long as it exists."""
    with suppress(TypeError):  # a compiled class, which has neither weak references nor subclasses
        _listeners[raw] = weakref.WeakMethod(listener)
        if driver.startswith("psycopg"):
            factory = raw.cursor_factory or sys.modules["psycopg2.extensions"].cursor
            raw.cursor_factory = _watching(factory, ("execute", "executemany"), is_cursor=True)
        if methods := METHODS.get("quorate" if driver.startswith("quorate") else driver):
            kind: Any = type(raw)
            raw.__class__ = _watching(kind, methods, is_cursor=False)


@cache
def _watching(kind: Any, methods: tuple[str, ...], *, is_cursor: bool) -> Any:
    def watched(name: str) -> Callable[..., Any]:
        def method(self: Any, *arguments: Any, **named: Any) -> Any:
            raw = self.connection if is_cursor else self
            reference = _listeners.get(raw)
            if reference is not None and (listener := reference()) is not None:
                listener(_text(arguments[0] if arguments else named.get("query", ""), raw))
            return getattr(kind, name)(self, *arguments, **named)

        return method

    if hasattr(kind, "quorate_is_watched"):
        return kind
    members = {name: watched(name) for name in methods if hasattr(kind, name)}
    return type(kind.__name__, (kind,), {**members, "__slots__": (), "quorate_is_watched": True})


def _text(statement: Any, raw: Any) -> str:
    if isinstance(statement, bytes | bytearray):
        return statement.decode(errors="replace")
    return str(statement.as_string(raw) if hasattr(statement, "as_string") else statement)
