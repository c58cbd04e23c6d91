"""The units of `make proof` and `make explore`: commands of a few minutes that run all tests."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).parents[1]
PYTHONS: Final = ("3.14", "3.15")
"""The versions that are supported, the oldest first."""
PEERS_PYTHONS: Final = Path("/usr/local/lib/pythons")
"""Where `tools/peers.sh` installs them."""
END_SECONDS: Final = 60
"""How long an interrupted unit may take to end its servers."""


class Unit(NamedTuple):
    """A command. If it is `seeded`, it tries other cases with another seed."""

    name: str
    command: tuple[str, ...]
    needs_root: bool = False
    seeded: bool = False


class Area(NamedTuple):
    """Files and folders of `tests`, and in how many units their tests run.

    A file belongs to the area that names it most exactly, so each file is in one area.
    """

    name: str
    paths: str
    units: int = 1
    processes: int = 2
    seeded: bool = False


AREAS: Final = (
    Area("seeds", "simulation/test_seeds.py", seeded=True),
    Area("sessions", "simulation/test_sessions.py", seeded=True),
    Area("simulation", "simulation", 2, seeded=True),
    Area("conformance", "conformance"),
    Area("protocols", "protocol runtime scenarios kv codecs", 2, seeded=True),
    Area("maps", "dht", 2, seeded=True),
    Area("moving-data", "hosting", seeded=True),
    Area("operations", "operations", 2, seeded=True),
    Area("engines", "engines migration", 3, seeded=True),
    Area("recipes", "recipes fencing"),
    Area("files", "files", seeded=True),
    Area("object-stores", "files/objects", seeded=True),
    Area("databases", "sql", 2, seeded=True),
    Area("like-sqlite", "sql/test_like_sqlite.py", seeded=True),
    Area("streams", "streams", seeded=True),
    Area("backups", "backup"),
    Area("transactions", "transactions", 2),
    Area("deployments", "transactions/deployments", seeded=True),
    Area("undo", "transactions/databases", 3, seeded=True),
    Area("gateways", "gateways", 4),
    Area("like-minio", "gateways/s3/reference", seeded=True),
    Area("like-kafka", "gateways/kafka/reference", 2, seeded=True),
    Area("like-zookeeper", "gateways/zookeeper/test_like_zookeeper.py", 2, seeded=True),
    Area("zookeeper-clients", "gateways/zookeeper"),
    Area("real-nodes", "system node", 6, seeded=True),
    Area("commands", "packaging monitoring cli", 2),
    Area("others", ".", 2),
    # One test at a time. Those of sorts measure memory, kazoo's wait only a few seconds for an
    # answer, and each of the others starts several servers in Java.
    Area("sorting", "sorting", 2, processes=1),
    Area("kazoo", "gateways/zookeeper/test_kazoo_suite.py", processes=1),
    Area("kafka-programs", "gateways/kafka/programs", 2, processes=1),
    Area("topics-in-kafka", "streams/engines", 2, processes=1),
    Area("map-engines", "dht/engines", 3, processes=1),
    Area("failing-map-engines", "dht/engines/test_killed_servers.py", 2, processes=1, seeded=True),
)
AREAS_OF_ROOT: Final = (
    Area("root-like-a-directory", "files/test_like_a_directory.py", 2, seeded=True),
    Area("root-like-a-disk", "files/posix", 2, seeded=True),
    Area("root-others", ".", 4),
)
MUTANT_UNITS: Final = 2
FUZZ_TARGETS: Final = sorted(each.stem for each in ROOT.glob("tests/fuzz/targets/*.py"))


def all_units() -> Iterator[Unit]:
    """Return every unit, those that fail soonest first."""
    for target in ("lint", "types-macos", "types-windows", "docs", "names", "coverage"):
        yield Unit(target, _make(target))
    for number in range(1, MUTANT_UNITS + 1):
        gate = (sys.executable, "-m", "tests.mutation.gate", "--part", f"{number}/{MUTANT_UNITS}")
        yield Unit(f"mutants-{number}", gate)
    yield from _units_of(AREAS, "not root and not heavy")
    for unit in _units_of(AREAS_OF_ROOT, "root and not heavy"):
        yield unit._replace(needs_root=True)
    for version in PYTHONS:
        name = f"python{version}"
        if version != sysconfig.get_python_version():  # the other units run on this one
            yield Unit(name, (*_make(name), f"INTERPRETER={_find_python(version)}"))
    yield Unit("like-macos", (*_make("like-macos"), f"INTERPRETER={_find_python(PYTHONS[-1])}"))
    yield Unit("lowest", (*_make("lowest"), f"INTERPRETER={_find_python(PYTHONS[0])}"))
    yield Unit("systems", _make("systems"))


def fuzz_units(seconds: int) -> Iterator[Unit]:
    """Return a unit for each fuzz target. No seed makes them repeatable, so no proof has them."""
    for name in FUZZ_TARGETS:
        command = (sys.executable, "-m", "tests.fuzz.run", name, "--seconds", str(seconds))
        yield Unit(f"fuzz-{name}", command, seeded=True)


def files_of(areas: Sequence[Area]) -> dict[Area, list[str]]:
    """Return the files of tests that belong to each area."""
    named = {ROOT / "tests" / path: area for area in areas for path in area.paths.split()}
    files: dict[Area, list[str]] = {area: [] for area in areas}
    for file in sorted(ROOT.glob("tests/**/test_*.py")):
        nearest = next(each for each in (file, *file.parents) if each in named)
        files[named[nearest]].append(str(file.relative_to(ROOT)))
    return files


def selected(units: Sequence[Unit], names: Sequence[str]) -> list[Unit]:
    """Return the units whose names begin with one of `names`; raises ValueError for a wrong one."""
    for name in names:
        if not any(unit.name.startswith(name) for unit in units):
            known = " ".join(unit.name for unit in units)
            raise ValueError(f"there is no unit {name!r}, only: {known}")
    return [unit for unit in units if not names or unit.name.startswith(tuple(names))]


def run(unit: Unit, log: Path, seed: int = 0, seconds: float = math.inf) -> bool:
    """Run a unit with its output in `log`, and return whether it passed.

    Raises KeyboardInterrupt, or TimeoutError after `seconds`, once its processes have ended.
    """
    environment = {
        **os.environ,
        "QUORATE_TEST_SEED": str(seed),
        "PYTHONHASHSEED": str(seed),
        **({} if seed else {"CI": "true"}),  # a skipped test proves nothing
    }
    log.parent.mkdir(parents=True, exist_ok=True)
    deadline = time.monotonic() + seconds
    with _noting_signals() as signals, log.open("wb") as output:
        process = subprocess.Popen(
            unit.command,
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            process_group=0,
        )
        while not signals and time.monotonic() < deadline:
            with suppress(subprocess.TimeoutExpired):
                return process.wait(0.1) == 0
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, signal.SIGINT)
            process.wait(END_SECONDS)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    raise KeyboardInterrupt if signals else TimeoutError


@contextmanager
def _noting_signals() -> Iterator[list[int]]:
    """Only note interruptions: an exception at any point could leave a unit running."""
    noted: list[int] = []
    before = {
        number: signal.signal(number, lambda number, _: noted.append(number))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    }
    try:
        yield noted
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _make(target: str) -> tuple[str, ...]:
    return ("make", "--no-print-directory", target)


def _units_of(areas: Sequence[Area], marked: str) -> Iterator[Unit]:
    pytest = (sys.executable, "-m", "pytest", "--quiet", "--hypothesis-profile=long", "-m", marked)
    for area, files in files_of(areas).items():
        parallel = ("--numprocesses", str(area.processes), "--dist", "worksteal")
        for number in range(1, area.units + 1):
            command = (*pytest, *parallel, "--durations=5", f"--part={number}/{area.units}", *files)
            name = f"{area.name}-{number}" if area.units > 1 else area.name
            yield Unit(name, command, seeded=area.seeded)


def _find_python(version: str) -> str:
    """Return the interpreter of `tools/peers.sh` or of pyenv, or else its name in the PATH."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    name = f"python{version}"
    paths = list(PEERS_PYTHONS.glob(f"{version}/bin/{name}"))
    with suppress(OSError):
        paths += sorted(pyenv.glob(f"versions/{version}.*/bin/{name}"))
    return str(paths[0]) if paths else name
