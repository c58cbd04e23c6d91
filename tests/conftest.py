"""What all tests share: servers of each kind, default signals, the seed, the rules for root."""

from __future__ import annotations

import gc
import itertools
import logging
import os
import re
import shlex
import signal
import sys
import tempfile
from collections.abc import Generator, Iterator
from functools import partial
from pathlib import Path
from typing import TextIO

import pytest
from hypothesis import settings
from tests.deadlines import recording_timers
from tests.examples import load_short_profile
from tests.seeds import SEED
from tests.shared_servers import SharedServers, end_all, shared_by
from tests.system import ordinary_user

from quorate.cli import local_cluster
from quorate.runtime import watchdog

load_short_profile()

# Nothing that the collection of thousands of tests makes is garbage.
gc.disable()

# Else each process that imports NumPy starts a thread for each core, which spins for a while.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# Under `nohup`, or in the background of a script, the programs that tests start would ignore these.
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(
            number, signal.default_int_handler if number is signal.SIGINT else signal.SIG_DFL
        )


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if SEED and config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = str(SEED)
    if worker := getattr(config, "workerinput", None):
        # A port is free for a while before its server has it, so no other worker may draw it.
        count, own = worker["workercount"], int(worker["workerid"].removeprefix("gw"))
        ports = (port for port in local_cluster._candidates() if port % count == own % count)
        local_cluster._candidates = partial(iter, itertools.cycle(itertools.islice(ports, 2_000)))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the command that repeats each failure of a run with a seed."""
    reports = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
    if not SEED or not reports:
        return
    terminalreporter.section("to repeat")
    variables = f"QUORATE_TEST_SEED={SEED} PYTHONHASHSEED={SEED}"
    program = os.path.relpath(Path(sys.executable).with_name("pytest"))
    profile = f"--hypothesis-profile={settings.get_current_profile_name()}"
    for test in dict.fromkeys(report.nodeid for report in reports):
        terminalreporter.line(f"{variables} {shlex.join([program, profile, '-m', '', test])}")


def pytest_collection_finish() -> None:
    if SEED:
        # Each node gets its own order of sets, as in production: replicas must agree all the same.
        os.environ.pop("PYTHONHASHSEED", None)
    gc.freeze()
    gc.set_threshold(20_000)  # few objects of tests are in cycles
    gc.enable()


@pytest.fixture(scope="session")
def shared_servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> SharedServers:
    return shared_by(request.config, tmp_path_factory.getbasetemp())


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """That of pytest, but for root's tests one that their nodes can enter."""
    if request.node.get_closest_marker("root") is None:
        yield tmp_path
    else:
        with ordinary_user.directory() as path:
            yield path


@pytest.fixture
def deadlines() -> Iterator[None]:
    """Let the test decide when its timeouts expire: see `tests/deadlines.py`."""
    with recording_timers():
        yield


@pytest.fixture(scope="session", autouse=True)
def stalls() -> Iterator[TextIO]:
    """The file in which all nodes that this process starts note their stalls."""
    with tempfile.TemporaryDirectory() as place, Path(place, "stalls").open("w+") as file:
        # The nodes of root's tests are another user's.
        Path(place).chmod(0o711)
        Path(file.name).chmod(0o622)
        os.environ[watchdog.FILE_VARIABLE] = file.name
        yield file


@pytest.fixture(autouse=True)
def _no_stalls(stalls: TextIO) -> Iterator[None]:
    """Fail a test during which a node answered nobody for long, by its CPU time."""
    yield
    if noted := stalls.read():
        pytest.fail(noted, pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a test that is skipped for want of root and lacks the mark: CI would never run it."""
    report = yield
    reason = report.longrepr[2] if report.skipped and isinstance(report.longrepr, tuple) else ""
    if re.search(r"\broot\b", reason) and item.get_closest_marker("root") is None:
        report.outcome = "failed"
        report.longrepr = f"{reason}: mark this test with pytest.mark.root"
    return report


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("root") is not None and os.geteuid() != 0:
        pytest.skip("this needs root: sudo make test-root")
    # `quorate simulate` and Celery's worker silence the log of their process, which tests share.
    logging.disable(logging.NOTSET)
    logging.getLogger().setLevel(logging.WARNING)


def pytest_sessionstart(session: pytest.Session) -> None:
    if session.config.pluginmanager.has_plugin("dsession"):
        # This process only directs the others. It ends the shared servers, also after `kill`.
        signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if not hasattr(session.config, "workerinput"):
        end_all(session.config._tmp_path_factory.getbasetemp())  # type: ignore[attr-defined]  # pytest has no public name for it
