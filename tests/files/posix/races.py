"""Lets processes race for names. Each outcome must be one that a local directory can give."""

from __future__ import annotations

import multiprocessing
import os
import posixpath
import shutil
import stat
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import combinations
from multiprocessing.pool import Pool
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from typing import Any

from tests.files.posix.calls import OK, ROOT, Call, Process
from tests.files.posix.differences import is_late, is_offered
from tests.files.posix.grammar import Grammar, Node
from tests.files.posix.looking import content_of, walk

PATHS = {"a": Node(stat.S_IFREG), "b": Node(stat.S_IFDIR), "b/a": Node(stat.S_IFREG)}
"""Few, so that the processes meet."""
NAME_CHANGES = ("unlink", "unlink", "rename", "rename", "mkdir", "rmdir")
PROCESSES = 3
ORDERS = 300
"""How many orders of a crowd's calls are tried locally, at most."""

Program = list[Call]
Errors = list[list[str]]
"""For each program, how each of its calls has ended."""
_shared: dict[str, Any] = {}


@contextmanager
def racers() -> Iterator[Pool]:
    context = multiprocessing.get_context("spawn")
    starts = {count: context.Barrier(count) for count in (2, PROCESSES)}
    with context.Pool(PROCESSES, _keep, (starts,)) as pool:
        yield pool


def _keep(starts: object) -> None:
    _shared["starts"] = starts


def _race(root: Path, program: Program, racing: int, mounts: int) -> list[str]:
    process = Process(root)
    _shared["starts"][racing].wait(60)
    errors = [(call, process.run(call).error) for call in program]
    return [OK if is_late(call, error, mounts) else error for call, error in errors]


def _tree(root: Path) -> list[object]:
    return [
        (path, stat.filemode(each.st_mode & ~stat.S_ISGID), content_of(root / path, each.st_mode))
        for path, each in walk(root)
    ]


class Races:
    """`mounted` is one directory, on one mount or on two."""

    def __init__(self, pool: Pool, local: Path, mounted: Sequence[Path], seed: int) -> None:
        self._pool, self._local, self._mounted = pool, local, mounted
        self._chance = Random(seed)

    def duel(self) -> None:
        """Two processes do one thing each. Some order of their calls gives the same locally."""
        setup, programs = self._draw(2, 1)
        errors, root = self._on_mounts(setup, programs)
        length = sum(map(len, programs))
        possible = [
            self._locally(setup, programs, [int(turn not in first) for turn in range(length)])
            for first in combinations(range(length), len(programs[0]))
        ]
        found = (errors, _tree(root))
        assert found in possible, _story(f"no order gives {found!r:.600}", setup, programs)

    def crowd(self, repeats: int) -> None:
        """Processes repeat what they do. A call only ends in ways in which it can end locally."""
        setup, programs = self._draw(PROCESSES, 2)
        repeated = [each * repeats for each in programs]
        found = _endings(programs, self._on_mounts(setup, repeated)[0])
        short = [each * 6 for each in programs]
        for _ in range(ORDERS):
            if not found:
                return
            found -= _endings(programs, self._locally(setup, short, self._order(short))[0])
        # The kernel's own steps within a call can race as well.
        root = self._prepared(self._local, setup)
        work = [(root, each * 3_000, PROCESSES, 1) for each in programs]
        found -= _endings(programs, self._pool.starmap(_race, work, 1))
        wrong = sorted(f"{call} gave {error}" for call, error in found)
        assert not wrong, _story(f"never locally: {wrong}", setup, programs)

    def _order(self, programs: list[Program]) -> list[int]:
        """Return whose turn it is, call by call. Some processes are much faster than others."""
        speeds = [self._chance.choice((1, 1, 10)) for _ in programs]
        turns = [number for number, each in enumerate(programs) for _ in each]
        return sorted(turns, key=lambda number: self._chance.random() / speeds[number])

    def _draw(self, count: int, most: int) -> tuple[Program, list[Program]]:
        """Return calls that prepare a directory, and programs that do up to `most` things."""
        chance, grammar = self._chance, Grammar(self._chance, PATHS, 0)
        setup = [Call("mkdir", ("b", 0o777))]
        setup += [call for _ in range(chance.randrange(3)) for call in self._action(grammar)]
        return setup, [
            [call for _ in range(chance.randint(1, most)) for call in self._action(grammar)]
            for _ in range(count)
        ]

    def _action(self, grammar: Grammar) -> Program:
        """Return one call by a path, or the calls from an `open` to its `close`."""
        while True:
            if (kind := self._chance.random()) < 0.4:
                used = [grammar.by_slot(0) for _ in range(self._chance.randrange(2))]
                calls = [grammar.call("open", 0), *used, grammar.call("close", 0)]
            else:
                name = self._chance.choice(NAME_CHANGES)
                calls = [grammar.call(name) if kind < 0.8 else grammar.by_path()]
            if all(map(is_offered, calls)):
                return [_without_detours(call)._replace(user=ROOT) for call in calls]

    def _prepared(self, above: Path, setup: Program) -> Path:
        process = Process(Path(mkdtemp(dir=above)))
        for call in setup:
            process.run(call)
        return process.root

    def _on_mounts(self, setup: Program, programs: list[Program]) -> tuple[Errors, Path]:
        root, mounts = self._prepared(self._mounted[0], setup), len(self._mounted)
        work = [
            (self._mounted[number % mounts] / root.name, program, len(programs), mounts)
            for number, program in enumerate(programs)
        ]
        return self._pool.starmap(_race, work, 1), root

    def _locally(
        self, setup: Program, programs: list[Program], order: list[int]
    ) -> tuple[Errors, list[object]]:
        root = self._prepared(self._local, setup)
        processes = [Process(root) for _ in programs]
        errors: Errors = [[] for _ in programs]
        for number in order:
            errors[number].append(
                processes[number].run(programs[number][len(errors[number])]).error
            )
        tree = _tree(root)
        shutil.rmtree(root)
        return errors, tree


def _without_detours(call: Call) -> Call:
    """The kernel looks `a/../a` up in steps. Locally, nobody is fast enough to get between them."""
    direct = (
        posixpath.normpath(each) if isinstance(each, str) and "/.." in each else each
        for each in call.arguments
    )
    return call._replace(arguments=tuple(direct))


def _endings(programs: list[Program], errors: Errors) -> set[tuple[str, str]]:
    """Return how the calls of programs that were repeated have ended."""
    return {
        (str(program[turn % len(program)]), error)
        for program, ended in zip(programs, errors, strict=True)
        for turn, error in enumerate(ended)
    }


def _story(verdict: str, setup: Program, programs: list[Program]) -> str:
    parts = {"first": setup} | {f"process {n}": each for n, each in enumerate(programs)}
    lines = [f"{who}: {'; '.join(map(str, calls))}" for who, calls in parts.items()]
    return "\n".join([verdict, *lines])


def follow_a_log(writers: Sequence[Path], reader: Path, lines: int) -> set[str]:
    """Append to a log from several places while others read it. Return what these saw wrong."""

    def append(directory: Path) -> None:
        for number in range(lines):
            with (directory / "log").open("ab") as log:
                log.write(b"%d %s\n" % (number, b"x" * (number * 37 % 900)))

    def follow() -> bytes:
        seen = bytearray()
        with (reader / "log").open("rb", 0) as log:
            while not all(each.done() for each in appending):
                os.fstat(log.fileno())
                seen += log.read(1 << 16)
        return bytes(seen)

    def read_again() -> bytes:
        seen = b""
        while b"\0" not in seen and not all(each.done() for each in appending):
            seen = (reader / "log").read_bytes()
        return seen

    (writers[0] / "log").touch()
    with ThreadPoolExecutor(len(writers) + 4) as pool:
        appending = [pool.submit(append, each) for each in writers]
        reading = [pool.submit(each) for each in (follow, follow, follow, read_again)]
    for each in appending:
        each.result()
    whole = (reader / "log").read_bytes()
    assert whole.count(b"\n") == lines * len(writers)
    wrong = [each.result() for each in reading if not whole.startswith(each.result())]
    return {"zeros" if b"\0" in each else "other bytes" for each in wrong}
