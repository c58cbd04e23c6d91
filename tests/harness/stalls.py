"""A node must not hold its event loop for long. The blame goes to what started the node.

Each node notes its stalls in the file of its owner: a test, a fixture that several tests share, or
a shared server. A test fails for its own nodes and for those of its fixtures. Any other stall fails
the run, with the names of the tests that ran at that time.

The limit is an amount of work: a slower processor or Python gets more time for it.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
import time
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
from tests.harness.fixtures import lasting_fixtures

from quorate.runtime.monitoring import watchdog

STEPS_MAX: Final = 10_000_000
"""Steps of `seconds_for_steps`. They take about the watchdog's half second on a fast machine."""
_DIRECTORY: Final = "QUORATE_TEST_STALLS"


@contextmanager
def blamed_on(owner: str) -> Iterator[None]:
    """Let the nodes that are started meanwhile note their stalls under this name."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(watchdog.FILE_VARIABLE, str(_file_of(owner)))
        yield


def seconds_for_steps(count: int) -> float:
    """Return how much CPU time this Python needs here for so many steps of a plain loop."""
    sample, table = 200_000, {}
    began = time.thread_time()
    for step in range(sample):
        table[step % 100] = step
    return (time.thread_time() - began) * count / sample


def _file_of(owner: str) -> Path:
    name = re.sub(r"[^\w.\[\]:-]", "_", owner)[-180:]
    return Path(os.environ[_DIRECTORY], f"{name} {zlib.crc32(ascii(owner).encode()):x}")


def _take(file: Path) -> list[str]:
    """Return the stalls in a file that are over the limit, and forget all."""
    if not file.exists():
        return []
    noted = re.split(r"^(?=process \d+ held)", file.read_text(), flags=re.MULTILINE)[1:]
    file.unlink()
    limit = seconds_for_steps(STEPS_MAX)
    return [each for each in noted if float(re.findall(r"for ([\d.]+) s", each)[0]) >= limit]


def _name_of(fixture: pytest.FixtureDef) -> str:
    return f"fixture {fixture.func.__module__}.{fixture.argname} in {os.getpid()}"


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        directory = os.environ[_DIRECTORY] = tempfile.mkdtemp(prefix="quorate-stalls-")
        Path(directory).chmod(0o1733)  # the nodes of root's tests are another user's
        config.add_cleanup(lambda: shutil.rmtree(directory))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with blamed_on(item.nodeid):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef) -> Generator[None, object, object]:
    if fixturedef.scope == "function":
        return (yield)
    with blamed_on(_name_of(fixturedef)):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    owners = [item.nodeid, *map(_name_of, lasting_fixtures(item))]
    yield
    found = [f"a node of {owner}: {each}" for owner in owners for each in _take(_file_of(owner))]
    if found:
        pytest.fail("".join(found), pytrace=False)


def pytest_sessionfinish(session: pytest.Session) -> None:
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if hasattr(session.config, "workerinput") or reporter is None:
        return
    reports = [each for group in reporter.stats.values() for each in group if hasattr(each, "stop")]
    for file in sorted(Path(os.environ[_DIRECTORY]).iterdir()):
        when = file.stat().st_mtime
        if found := _take(file):
            running = {each.nodeid for each in reports if each.start - 1 <= when <= each.stop + 1}
            reporter.ensure_newline()
            reporter.section(f"stalls of {file.name.rpartition(' ')[0]}", red=True)
            reporter.line("".join(found) + "during " + ", ".join(sorted(running)))
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
