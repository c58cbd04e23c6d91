"""Which command runs a test: its marks decide, and a test that lacks a needed mark fails.

A test without one of `LATER` is in `make test`, which needs nothing but Python, git and make.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Generator
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from quorate.platforms import procfs

LATER: Final = ("slow", "peer", "root", "soak", "heavy")
QUICK: Final = " and ".join(f"not {mark}" for mark in LATER)
"""What pytest selects without `-m`."""
EVERY_MACHINE_HAS: Final = re.compile(r"python[\d.]*|(ba)?sh|git|make|uname|sleep|cat|sort|true")
GET_PEERS: Final = re.compile(r"make (peers|suites)")
"""How a reason for a skip says that another project's program is missing."""
OTHER_ENGINES: Final = ("file", "etcd", "zookeeper", "postgresql", "cassandra", "mongodb")
"""Each engine passes a contract. So a test with the fixture `url` runs on these only in
`make proof`, unless it has the mark `every_engine`."""
SOAK_SECONDS: Final = 1800
"""When a long form counts as hung. Several need more than the usual limit on a slow machine."""
IS_LINUX: Final = procfs.exists()
"""False also in the imitation of macOS."""

_running: list[pytest.Item] = []


def is_quick(item: pytest.Item) -> bool:
    """Whether `make test` runs a test."""
    return not any(mark.name in LATER for mark in item.iter_markers())


def require_peer_mark(what: str) -> None:
    """Fail a test of `make test`, since it uses what a newcomer does not have."""
    if _running and is_quick(_running[-1]):
        pytest.fail(f"this test needs {what}: mark it with pytest.mark.peer")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", metavar="K/N", help="of every N selected tests, run the Kth")


def pytest_configure(config: pytest.Config) -> None:
    start = subprocess.Popen.__init__

    def checked_start(process, args, *more, **options):
        process._child_created = False  # its finalizer reads this
        first = args if isinstance(args, str | bytes | os.PathLike) else args[0]
        program = Path("sh" if options.get("shell") else os.fsdecode(first))
        is_ours = program.is_relative_to(sys.prefix) and "site-packages" not in program.parts
        if not is_ours and not EVERY_MACHINE_HAS.fullmatch(program.name):
            require_peer_mark(f"the program {program.name}")
        start(process, args, *more, **options)

    patch = pytest.MonkeyPatch()
    patch.setattr(subprocess.Popen, "__init__", checked_start)
    config.add_cleanup(patch.undo)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Don't import files without quick tests: that takes time, and packages of `make check`."""
    if not IS_LINUX and collection_path.match("test_*.py") and "linux" in _marks(collection_path):
        return True
    if config.option.markexpr != QUICK:
        return None
    if collection_path.is_dir():
        return all(map(_is_marked_for_later, collection_path.rglob("test_*.py"))) or None
    return (collection_path.match("test_*.py") and _is_marked_for_later(collection_path)) or None


def _is_marked_for_later(file: Path) -> bool:
    return not _marks(file).isdisjoint(LATER)


@cache
def _marks(file: Path) -> set[str]:
    """Return the marks of a whole file, without importing it."""
    marks = re.search(r"^pytestmark = (\[\n(?:    .*\n)+|.*)", file.read_text(), re.MULTILINE)
    return set(re.findall(r"\bmark\.(\w+)", marks[1])) if marks else set()


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None]:
    items[:] = [each for each in items if IS_LINUX or not each.get_closest_marker("linux")]
    for item in items:
        _add_implied_marks(item)
    yield  # pytest selects by the marks
    if part := config.getoption("part"):
        number, count = map(int, part.split("/"))
        items[:] = items[number - 1 :: count]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    is_quick_run = terminalreporter.config.option.markexpr == QUICK
    if is_quick_run and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.write_line('no quick test was selected: add -m "" to run slow ones too')


def _add_implied_marks(item: pytest.Item) -> None:
    called = getattr(item, "callspec", None)
    engine = called.params.get("url") if called else None
    if engine in OTHER_ENGINES and item.get_closest_marker("every_engine") is None:
        item.add_marker(pytest.mark.soak)
    elif item.get_closest_marker("soak") and not item.get_closest_marker("timeout"):
        item.add_marker(pytest.mark.timeout(SOAK_SECONDS))
    if any(GET_PEERS.search(each.kwargs.get("reason", "")) for each in item.iter_markers("skipif")):
        item.add_marker(pytest.mark.peer)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    _running.append(item)
    try:
        return (yield)
    finally:
        _running.pop()


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("root") is not None and os.geteuid() != 0:
        pytest.skip("this needs root: sudo make test-root")
