"""What all tests share: servers of each kind, default signals, and the seed."""

from __future__ import annotations

import logging
import os
import shlex
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings
from tests.deadlines import recording_timers
from tests.examples import load_short_profile
from tests.seeds import SEED
from tests.shared_servers import SharedServers, end_all, shared_by
from tests.system import ordinary_user

load_short_profile()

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


def pytest_runtest_setup() -> None:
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
