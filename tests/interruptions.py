"""Raises an exception at each point of a call where CPython can run a signal handler.

Those are the entry of a function, the return from C code, a constructor or a call with `*`, the
jump back in a loop, and a wait. Only points in Quorate count, and in what it calls of the standard
library.
"""

from __future__ import annotations

import dis
import gc
import sys
import sysconfig
import threading
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any, Final

import pytest

import quorate
from quorate.client import portal

PACKAGE: Final = str(Path(quorate.__file__).parent)
LIBRARY: Final = (sysconfig.get_path("stdlib"), "<frozen")
RESUME: Final = dis.opmap["RESUME"]
HEAD_START_SECONDS: Final = 0.0002
"""Lets the loop begin a call before its wait is interrupted. No verdict depends on it."""


class TimeLimit(Exception):  # noqa: N818  as Celery's
    """What the handler of a program's alarm raises."""


class Interruption:
    """Runs a function, and interrupts it at the point with this number."""

    def __init__(self, number: int, kind: type[BaseException]) -> None:
        self.place = ""
        """Where it has happened. Empty if the function has fewer points."""
        self.error: BaseException | None = None
        """Kept with its traceback, as a notebook or an error tracker does."""
        self._left = number
        self._kind = kind
        self._thread = threading.get_ident()
        self._is_swallowed = False

    def __call__(self, work: Callable[[], object], *, may_hide: bool = False) -> bool:
        """Return whether `work` was interrupted. Fail if it hides the exception."""
        before = sys.gettrace(), sys.getprofile()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(portal, "acquire", self._wait, raising=False)  # older releases lack it
            patch.setattr(sys, "unraisablehook", self._swallow)
            gc.disable()
            try:
                sys.settrace(self._trace)
                sys.setprofile(self._profile)
                work()
            except BaseException as error:
                # SQLAlchemy wraps some.
                if not any(isinstance(each, self._kind) for each in (error, error.__cause__)):
                    raise
                self.error = error
            finally:
                sys.setprofile(before[1])
                sys.settrace(before[0])
                gc.enable()
        is_told = self.error is not None or self._is_swallowed or may_hide
        assert is_told or not self.place, "the exception was lost"
        return self.error is not None

    def _swallow(self, unraisable: Any) -> None:
        """Python drops what a finalizer raises."""
        self._is_swallowed |= unraisable.exc_type is self._kind

    def _point(self, frame: FrameType, what: str) -> None:
        if self.place or not _is_ours(frame):
            return
        self._left -= 1
        if self._left < 0:
            code = frame.f_code
            self.place = (
                f"{what} {code.co_qualname}, {Path(code.co_filename).name}:{frame.f_lineno}"
            )
            raise self._kind

    def _profile(self, frame: FrameType, event: str, _: object) -> None:
        code = frame.f_code
        if event == "call" and code.co_code[frame.f_lasti] == RESUME:
            # A generator that only passes an item on looks for no signal.
            if code.co_code[frame.f_lasti + 1] & 3 < 2:
                self._point(frame, "at the entry of")
        elif event == "c_return":
            self._point(frame, "after C code in")
        elif event == "return" and code.co_name == "__init__" and _makes_another(frame):
            assert frame.f_back is not None
            self._point(frame.f_back, "after a constructor in")

    def _trace(self, frame: FrameType, *_: object) -> Any:
        last = frame.f_lasti

        def look_for_jumps(frame: FrameType, event: str, _: object) -> Any:
            nonlocal last
            if event == "line" and frame.f_lasti < last:
                self._point(frame, "in a loop of")
            last = frame.f_lasti if event == "line" else -1
            return look_for_jumps

        return look_for_jumps if frame.f_code.co_filename.startswith(PACKAGE) else None

    def _wait(self, lock: threading.Lock) -> None:
        if threading.get_ident() != self._thread:
            lock.acquire()
            return
        has_ended = self._left == 0 and lock.acquire(timeout=HEAD_START_SECONDS)
        self._point(sys._getframe(1), "in the wait of")
        if not has_ended:
            lock.acquire()
        self._point(sys._getframe(1), "after the wait of")


def _makes_another(frame: FrameType) -> bool:
    """Return False for the constructor of a base class, which is a plain call."""
    caller = frame.f_back
    if caller is None or caller.f_code.co_name != "__init__":
        return caller is not None
    return frame.f_locals.get("self") is not caller.f_locals.get("self")


def _is_ours(frame: FrameType | None) -> bool:
    while frame is not None:
        name = frame.f_code.co_filename
        if name.startswith(PACKAGE):
            return True
        if "site-packages" in name or not name.startswith(LIBRARY):
            return False
        frame = frame.f_back
    return False


def at_each_point(scenario: Callable[[Interruption], object], kind: type[BaseException]) -> None:
    """Run a scenario once for each point of the function that it gives to its argument."""
    scenario(Interruption(sys.maxsize, kind))  # imports what it needs
    for number in count():
        interruption = Interruption(number, kind)
        try:
            scenario(interruption)
        except BaseException as error:
            error.add_note(f"interrupted {interruption.place} (point {number})")
            raise
        if not interruption.place:
            assert number, "it has no points"
            gc.collect()  # the finalizers of half-made objects must not fail either
            return
