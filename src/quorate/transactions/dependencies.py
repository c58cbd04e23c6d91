"""Refuses a transaction around the `yield` of a FastAPI dependency, where that would go wrong.

A blocking dependency runs in a copy of the request's context, so the endpoint's transactions would
not join it. An async one ends after the response, unless its scope is "function", so a commit that
fails would be answered with 200. FastAPI tells neither, so the callers' frames are read.
"""

from __future__ import annotations

import ast
import inspect
import linecache
import sys
from functools import lru_cache
from types import FrameType
from typing import Final

from quorate.errors import InvalidRequest

GENERATORS: Final = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
ENTERING: Final = frozenset({"__enter__", "__aenter__", "enter_async_context"})
ENDS_AFTER_RESPONSE_SINCE: Final = (0, 118)
REMEDY: Final = (
    'open it in the endpoint, or in an async dependency with Depends(..., scope="function")'
)


def check_not_in_dependency() -> None:
    """Raise InvalidRequest if the `with` that calls this spans the `yield` of such a dependency."""
    if "fastapi" not in sys.modules:
        return
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001  the only way to the callers
    is_held = False
    while frame is not None:
        code, module = frame.f_code, frame.f_globals.get("__name__", "")
        if is_held and module.startswith("anyio."):
            raise InvalidRequest(
                "a transaction can't stay open in a blocking dependency, since the endpoint runs "
                f"in another context, and its transactions would not join it: {REMEDY}"
            )
        if is_held and module == "fastapi.dependencies.utils" and "dependant" in frame.f_locals:
            _check_scope(frame.f_locals["dependant"])
            return
        if code.co_flags & GENERATORS and not module.startswith("fastapi."):
            if not _yields_inside_with(code.co_filename, frame.f_lineno):
                return
            is_held = True
        elif code.co_name not in ENTERING and not module.startswith(("fastapi.", "quorate.")):
            return
        frame = frame.f_back


def _check_scope(dependant: object) -> None:
    version = tuple(map(int, sys.modules["fastapi"].__version__.split(".")[:2]))
    if version >= ENDS_AFTER_RESPONSE_SINCE and getattr(dependant, "scope", None) != "function":
        raise InvalidRequest(
            "this dependency would commit after the response was sent, so the client would not "
            f"learn of a failure: {REMEDY}"
        )


@lru_cache(maxsize=256)
def _yields_inside_with(path: str, line: int) -> bool:
    """Return whether the `with` whose head has this line has a `yield`. False without a source."""
    try:
        tree = ast.parse("".join(linecache.getlines(path)))
    except SyntaxError:  # the file was changed after its import
        return False
    return any(
        isinstance(inner, ast.Yield)
        for node in ast.walk(tree)
        if isinstance(node, ast.With | ast.AsyncWith)
        and node.lineno <= line <= (node.items[-1].context_expr.end_lineno or line)
        for inner in ast.walk(node)
    )
