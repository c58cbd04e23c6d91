"""What all tests share: servers of each kind, default signals, few examples of Hypothesis."""

from __future__ import annotations

import gc
import logging
import os
import signal

import pytest
from tests.examples import load_short_profile
from tests.shared_servers import SharedServers, end_all, shared_by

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


def pytest_collection_finish() -> None:
    gc.freeze()
    gc.set_threshold(20_000)  # few objects of tests are in cycles
    gc.enable()


@pytest.fixture(scope="session")
def shared_servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> SharedServers:
    return shared_by(request.config, tmp_path_factory.getbasetemp())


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
