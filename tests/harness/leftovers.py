"""A test fails if it leaves a process, a simulated cluster or much memory behind.

Its garbage is collected at its end, so a warning about an unclosed socket has its name, too.
"""

from __future__ import annotations

import ctypes
import gc
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psutil
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.harness.fixtures import lasting_fixtures

from quorate.simulation.scheduler import Scheduler

MEMORY_MAX: Final = 100 << 20
"""Bytes. Importing a large library takes less."""
BLOCK_BYTES: Final = 64
"""About the average size of Python's small objects."""
EXIT_SECONDS: Final = float(os.environ.get("QUORATE_TEST_EXIT_SECONDS", "30"))
"""How long a process that was told to end may take for it."""
EXEC_SECONDS: Final = 2.0
STARTER: Final = "QUORATE_TEST_PROCESS"
"""The environment variable by which a process without its parent is still known as ours."""
HELPERS_OF_PYTHON: Final = ("multiprocessing.resource_tracker", "multiprocessing.forkserver")


class Started(NamedTuple):
    """A process that outlived its test, and the fixtures that may still own it."""

    process: psutil.Process
    test: str
    owners: list[pytest.FixtureDef]


class _MallocInfo(ctypes.Structure):
    _fields_ = (("counts", ctypes.c_size_t * 10),)


_known: set[int] = set()
_started: list[Started] = []
_simulations: weakref.WeakSet[Scheduler] = weakref.WeakSet()
_libc = ctypes.CDLL(None)
_malloc_info = getattr(_libc, "mallinfo2", None)
_MEMORY = pytest.StashKey[int]()
"""In the stash of the run: what was in use after the last test."""
_HAS_FAILED = pytest.StashKey[bool]()


def keep(processes: Iterable[int]) -> None:
    """Let processes outlive the running test, because something else ends them."""
    _known.update(processes)


def memory_in_use() -> int:
    """Return the bytes of live objects. The resident size also has what the allocators keep."""
    size = sys.getallocatedblocks() * BLOCK_BYTES
    if _malloc_info is not None:
        _malloc_info.restype = _MallocInfo
        counts = _malloc_info().counts
        size += counts[4] + counts[7]  # glibc's hblkhd and uordblks
    return size


def pytest_configure(config: pytest.Config) -> None:
    os.environ[STARTER] = str(os.getpid())
    create = Scheduler.__init__

    def noted(scheduler: Scheduler, seed: int) -> None:
        create(scheduler, seed)
        _simulations.add(scheduler)

    patch = pytest.MonkeyPatch()
    patch.setattr(Scheduler, "__init__", noted)
    config.add_cleanup(patch.undo)


@pytest.hookimpl(tryfirst=True)
def pytest_collection() -> None:
    # At its first test, Hypothesis warns if it finds no referrer of its generator of random
    # numbers. It can't find one that is frozen.
    settings(database=None)(given(st.none())(lambda _: None))()
    gc.disable()  # nothing that the collection of thousands of tests makes is garbage


def pytest_collection_finish(session: pytest.Session) -> None:
    session.stash[_MEMORY] = memory_in_use()
    _known.update(psutil.pids())
    _simulations.clear()
    gc.freeze()
    gc.set_threshold(20_000)  # few objects of tests are in cycles
    gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        item.stash[_HAS_FAILED] = True
    return report


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef) -> Generator[None, Any, Any]:
    """Refuse a thread that would go on during other files: it calls what their tests patch."""
    before = set(threading.enumerate())
    value = yield
    if fixturedef.scope in ("package", "session"):
        for thread in set(threading.enumerate()) - before:
            thread.join(EXIT_SECONDS)
            if thread.is_alive():
                text = f"{fixturedef.argname} runs the thread {thread.name}: scope it to a module"
                pytest.fail(text, pytrace=False)
    return value


# The outermost, so that pytest has let go of the captured log records, which refer to nodes.
@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    owners = lasting_fixtures(item)
    try:
        yield
    finally:
        _started.extend(Started(each, item.nodeid, owners) for each in _new_processes())
        found = [*_end_processes_without_owner(), *_objects_left_by(item)]
    if nextitem is not None and nextitem.path != item.path and hasattr(_libc, "malloc_trim"):
        _libc.malloc_trim(0)  # else each process keeps what its largest test has needed
    if found:
        pytest.fail("\n".join(found), pytrace=False)


def _new_processes() -> list[psutil.Process]:
    """Return the processes that this one has started since the last call, also through others."""
    now = set(psutil.pids())
    new = sorted(now - _known)
    _known.clear()
    _known.update(now)
    found = []
    for pid in new:
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            if _is_ours(process) and not _helps_python(process):
                found.append(process)
    return found


def _after_exec(process: psutil.Process, read: Callable[[], Any]) -> Any:
    """Return the arguments or the environment of a process. During `exec` it has neither."""
    deadline = time.monotonic() + EXEC_SECONDS
    while not (found := read()) and _runs(process) and time.monotonic() < deadline:
        time.sleep(0.001)
    return found


def _is_ours(process: psutil.Process) -> bool:
    """Whether it is a child or an orphan. The children of a running server are its business."""
    if process.ppid() == os.getpid():
        return True
    is_orphan = process.ppid() == 1 or process.parent() in psutil.Process().parents()
    return is_orphan and _after_exec(process, process.environ).get(STARTER) == str(os.getpid())


def _helps_python(process: psutil.Process) -> bool:
    words = _after_exec(process, process.cmdline)
    return any(name in word for word in words for name in HELPERS_OF_PYTHON)


def _end_processes_without_owner() -> list[str]:
    found = []
    deadline = time.monotonic() + EXIT_SECONDS
    for each in list(_started):
        if any(owner.cached_result is not None for owner in each.owners):
            continue
        _started.remove(each)
        with suppress(psutil.NoSuchProcess):
            while _runs(each.process) and time.monotonic() < deadline:
                time.sleep(0.02)
            if _runs(each.process):
                command = " ".join(_after_exec(each.process, each.process.cmdline))
                found.append(f"{each.test} left a process behind: {command:.200}")
                for process in (*each.process.children(recursive=True), each.process):
                    process.kill()
    return found


def _runs(process: psutil.Process) -> bool:
    return process.is_running() and process.status() != psutil.STATUS_ZOMBIE


def _collect_garbage() -> list[str]:
    """Free the garbage, and return what its finalizers have complained about."""
    complaints = []
    with pytest.MonkeyPatch.context() as patch:
        # The hook of pytest would report them with the next test.
        patch.setattr(sys, "unraisablehook", lambda each: complaints.append(repr(each.exc_value)))
        # Closing the coroutines of a simulation makes more garbage.
        while gc.collect() and _simulations:
            pass
    gc.freeze()  # so that the next collection looks only at what the next test makes
    return complaints


def _objects_left_by(item: pytest.Item) -> list[str]:
    item.funcargs.clear()  # pytest lets go of them only later
    found = [f"{item.nodeid} left garbage that raised {each}" for each in _collect_garbage()]
    clusters = len(_simulations)
    _simulations.clear()
    before, item.session.stash[_MEMORY] = item.session.stash[_MEMORY], memory_in_use()
    if _HAS_FAILED in item.stash:  # its traceback holds all that it had
        return found
    if clusters:
        found.append(f"{item.nodeid} left {clusters} simulated clusters in memory")
    if (size := item.session.stash[_MEMORY] - before) > MEMORY_MAX:
        found.append(f"{item.nodeid} left {size >> 20} MiB in memory")
    return found
