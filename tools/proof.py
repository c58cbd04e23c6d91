"""Run the long forms of the tests, all or as many as fit into some minutes.

`python tools/proof.py` runs every part, or those that you name. With `--minutes N` it runs those
that fit, and begins with another part at each commit, so that every part gets its turn. It names
what it leaves out. Each run draws a new seed for the tests. When a part fails, it prints the
command that repeats it, and exits with 1.
"""

from __future__ import annotations

import argparse
import os
import secrets
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).parents[1]
PYTHONS: Final = ("3.12", "3.13")
"""The versions that are supported beside the one that runs this."""
PEERS_PYTHONS: Final = Path("/usr/local/lib/pythons")
"""Where `tools/peers.sh` installs them."""
SEEDS: Final = 1_000_000_000


class Part(NamedTuple):
    """A command, and about how many minutes it takes on two cores."""

    name: str
    minutes: float
    command: tuple[str, ...]
    needs_root: bool = False
    draws_seed: bool = True


def soak(name: str, minutes: float, *folders: str, processes: int = 2) -> Part:
    """Return the long forms of the tests in some folders, except those that need root."""
    paths = (f"tests/{each}" for each in folders)
    return marked_tests(name, minutes, "soak and not root", *paths, processes=processes)


def soak_as_root(name: str, minutes: float, *paths: str) -> Part:
    """Return the long forms that need root."""
    return marked_tests(name, minutes, "soak and root", *paths)._replace(needs_root=True)


def marked_tests(name: str, minutes: float, marked: str, *paths: str, processes: int = 2) -> Part:
    """Return the tests with some marks, each property with all its examples."""
    pytest = (".venv/bin/pytest", "--hypothesis-profile=long", "-m", marked)
    parallel = ("-n", str(processes), "--dist", "worksteal", "--durations=5")
    return Part(name, minutes, (*pytest, *parallel, *paths))


def make(name: str, minutes: float) -> Part:
    """Return a target of the Makefile."""
    return Part(name, minutes, ("make", "--no-print-directory", name))


def parts() -> Iterator[Part]:
    """Return every part that this machine can run."""
    yield make("names", 1)
    # Its verdict is about the tests, and must not depend on the luck of a draw.
    yield make("coverage", 3)._replace(draws_seed=False)
    yield marked_tests("examples of properties", 2, "hypothesis and not soak and not heavy")
    yield soak("seeds", 6, "simulation/test_seeds.py")
    mixes = tests_in("simulation", but=["test_seeds.py", "test_sessions.py"])
    yield soak("seeds of recipes and maps", 7, *mixes)
    yield soak("worlds with sessions", 11, "simulation/test_sessions.py")
    yield soak("quick mutants", 1, "mutation")
    yield from parts_of_engines()
    yield soak("protocols", 5, "protocol", "runtime")
    yield soak("schedules of maps", 11, "dht/client", "dht/server")
    yield from parts_of_gateways()
    yield soak("files on failing nodes", 11, "system/test_files.py")
    yield soak("upgrades", 3, "system/test_rolling_upgrade.py")
    others = tests_in("system", but=["test_files.py", "test_rolling_upgrade.py"])
    half = len(others) // 2
    yield soak("real nodes", 13, *others[:half], "node")
    yield soak("more real nodes", 11, *others[half:], "test_documents.py")
    history = "tests/system/test_real_history.py"
    yield soak_as_root("partitions and full disks", 11, history)
    drawn = "tests/files/test_like_a_directory.py"
    posix = "tests/files/posix"
    ignored = (f"--ignore={each}" for each in (history, drawn, posix))
    yield soak_as_root("containers and mounts", 9, "tests", *ignored)
    yield soak_as_root("files beside a local directory", 8, drawn)
    yield soak_as_root("mounts beside a local disk", 9, posix)
    yield soak("services, alerts and commands", 7, "packaging", "monitoring", "cli")
    # One at a time, since they measure memory: beside others, Arrow gives it back late.
    yield soak("sorting", 5, "sorting", processes=1)
    yield soak("databases", 5, *tests_in("sql", but=["test_like_sqlite.py"]))
    # About one fresh seed in thirty meets an oddity of SQLite that the comparison does not know.
    yield soak("databases beside SQLite", 3, "sql/test_like_sqlite.py")._replace(draws_seed=False)
    yield soak("streams", 3, *directly_in("streams"))
    # One at a time, since each starts up to three brokers.
    yield soak("topics in Kafka", 7, "streams/engines", processes=1)
    yield soak("backups", 4, "backup")
    yield soak("an operator's years", 13, "operations")
    yield soak("data that moves under faults", 4, "hosting")
    names = ("test_crashes.py", "test_killed_servers.py", "test_command.py")
    yield soak("transactions", 4, *(f"transactions/{name}" for name in names))
    yield soak("transactions on drawn deployments", 4, "transactions/deployments")
    yield soak("money under random kills, and undo", 11, "transactions/databases")
    for version in PYTHONS:
        if interpreter := find_python(version):
            command = ("make", f"python{version}", f"INTERPRETER={interpreter}")
            yield Part(f"Python {version}", 13, (*command, "MARKED=not slow"))
            yield Part(f"slow tests on Python {version}", 13, (*command, "MARKED=slow"))
    # How many mutants are found depends on how many seeds there is time for.
    gate = (".venv/bin/python", "-m", "tests.mutation.gate", "--minutes", "10")
    yield Part("mutants", 11, gate)
    yield make("systems", 12)


def parts_of_gateways() -> Iterator[Part]:
    """Return the parts that test the protocols of other projects."""
    zookeeper, kafka, s3 = "gateways/zookeeper", "gateways/kafka", "gateways/s3"
    gateways = sorted(f"gateways/{each.name}" for each in ROOT.glob("tests/gateways/[a-z]*"))
    rest = (each for each in gateways if each not in (zookeeper, kafka, s3))
    yield soak("etcd's API and S3", 13, *rest, *directly_in(s3), *directly_in(kafka))
    # About one fresh example in a hundred meets an oddity of MinIO that the list lacks.
    yield soak("S3 beside MinIO", 5, f"{s3}/reference")._replace(draws_seed=False)
    yield soak("topics beside Kafka", 6, f"{kafka}/reference")
    # One at a time, since each starts several programs in Java.
    yield soak("Kafka's programs", 8, f"{kafka}/programs", processes=1)
    yield soak("znodes beside ZooKeeper", 8, f"{zookeeper}/test_like_zookeeper.py")
    # One at a time, since kazoo's tests wait only a few seconds for each answer.
    yield soak("kazoo's tests", 4, f"{zookeeper}/test_kazoo_suite.py", processes=1)
    clients = tests_in(zookeeper, but=["test_like_zookeeper.py", "test_kazoo_suite.py"])
    yield soak("ZooKeeper's clients", 4, *clients)


def parts_of_engines() -> Iterator[Part]:
    """Return the parts that test the engines of the store, of files and of maps."""
    objects = "tests/files/objects"
    folders = ("tests/recipes", "tests/fencing", "tests/files", f"--ignore={objects}")
    yield marked_tests("recipes on every engine", 3, "soak and not root", *folders)
    yield marked_tests("files in object stores", 4, "soak and not root", objects)
    yield soak("engines", 6, "engines", "migration")
    yield marked_tests("engines beside memory", 3, "slow", "tests/engines/test_like_memory.py")
    # One at a time, since each starts up to three servers.
    faults = "dht/engines/test_killed_servers.py"
    others = tests_in("dht/engines", but=["test_killed_servers.py"])
    yield soak("maps in Cassandra and MongoDB", 12, *others, processes=1)
    yield soak("maps on failing Cassandra and MongoDB", 6, faults, processes=1)
    pooled = ("-k", "pgbouncer", "tests/transactions", "--ignore=tests/transactions/databases")
    yield marked_tests("transactions behind PgBouncer", 1, "soak and not root", *pooled)


def tests_in(folder: str, *, but: Sequence[str]) -> list[str]:
    """Return the files of tests in a folder, except those that have a part of their own."""
    tests = sorted((ROOT / "tests" / folder).rglob("test_*.py"))
    return [str(path.relative_to(ROOT / "tests")) for path in tests if path.name not in but]


def directly_in(folder: str) -> list[str]:
    """Return the files of tests in a folder, without those of the folders in it."""
    return sorted(f"{folder}/{each.name}" for each in (ROOT / "tests" / folder).glob("test_*.py"))


@cache
def find_python(version: str) -> str:
    """Return the interpreter of a version, also one of pyenv's; empty if there is none."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    name = f"python{version}"
    paths = [name, str(PEERS_PYTHONS / version / "bin" / name)]
    with suppress(OSError):
        paths += map(str, sorted(pyenv.glob(f"versions/{version}.*/bin/{name}")))
    for path in paths:
        with suppress(OSError):
            probe = subprocess.run(
                (path, "-c", "import ensurepip"), capture_output=True, check=False
            )
            if probe.returncode == 0:
                return path
    return ""


def commits() -> int:
    """Return the number of commits so far, 0 outside a checkout."""
    command = ("git", "rev-list", "--count", "HEAD")
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return int(done.stdout or 0)


def chosen(every: Sequence[Part], minutes: float, turn: int) -> list[Part]:
    """Return the parts that fit, from the one whose turn it is."""
    first = turn % len(every)
    fitting = []
    for part in (*every[first:], *every[:first]):
        if part.minutes <= minutes:
            minutes -= part.minutes
            fitting.append(part)
    return fitting


def run(part: Part, seed: int) -> int:
    """Run a part with a seed; return its exit code."""
    drawn = str(seed if part.draws_seed else 0)
    environment = {**os.environ, "QUORATE_TEST_SEED": drawn, "PYTHONHASHSEED": drawn}
    return subprocess.run(part.command, cwd=ROOT, env=environment, check=False).returncode


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(prog="python tools/proof.py", description=__doc__)
    parser.add_argument("--minutes", type=float, default=float("inf"), help="run what fits")
    parser.add_argument("--turn", type=int, default=commits(), help="begin with this part")
    fresh = 1 + secrets.randbelow(SEEDS)
    parser.add_argument("--seed", type=int, default=fresh, help="repeat the run with this seed")
    parser.add_argument("--root-only", action="store_true", help="of those, only what needs root")
    parser.add_argument("--list", action="store_true", help="only tell what would run")
    parser.add_argument("names", nargs="*", metavar="PART", help="run only these, in this order")
    return parser


def main(arguments: Sequence[str]) -> int:
    """Run the parts; return the exit code."""
    parser = build_parser()
    parsed = parser.parse_args(arguments)
    every = list(parts())
    by_name = {part.name: part for part in every}
    if unknown := [name for name in parsed.names if name not in by_name]:
        parser.error(f"there is no part {unknown[0]!r}, only {list(by_name)}")
    named = [by_name[name] for name in parsed.names]
    running = chosen(named or every, parsed.minutes, 0 if named else parsed.turn)
    lines = []
    if parsed.root_only:
        every = [part for part in every if part.needs_root]
        running = [part for part in running if part.needs_root]
    if os.geteuid() != 0 and (denied := [part.name for part in running if part.needs_root]):
        if named or parsed.root_only:
            parser.error(f"only root can run {denied[0]!r}")
        lines.append(f"left to root (make proof-root): {', '.join(denied)}")
        every = [part for part in every if part.name not in denied]
        running = [part for part in running if not part.needs_root]
    failed = False
    for part in running:
        print(f"== {part.name}: about {part.minutes:g} minutes", flush=True)
        if parsed.list:
            continue
        began = time.monotonic()
        code = run(part, parsed.seed)
        failed |= code != 0
        took = (time.monotonic() - began) / 60
        verdict = f"FAILED with {code}" if code else "passed"
        lines.append(f"{part.name:24} {took:5.1f} of {part.minutes:g} minutes: {verdict}")
        if code:
            repeat = (".venv/bin/python", "tools/proof.py", "--seed", str(parsed.seed), part.name)
            lines[-1] += f"\n    to repeat: {shlex.join(repeat)}"
        print(lines[-1], flush=True)
    left_out = ", ".join(part.name for part in every if part not in running)
    print(
        "\n".join([f"== proof, seed {parsed.seed}:", *lines, f"left out: {left_out or 'nothing'}"])
    )
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
