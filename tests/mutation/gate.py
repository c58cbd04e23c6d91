"""The mutation gate: each mutant's recorded seed or test must fail with it, and pass without it.

SURVIVED means that the seed or test passes with the mutant. CRASHED means that the process died,
the test did not run, or the mutant no longer fits the code: read the output below the verdict. For
DID NOT END, look for the loop.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import Enum
from pathlib import Path
from typing import NamedTuple, TypeAlias

from tests.mutation.mutants import MUTANTS, Mutant
from tests.mutation.run import scenario_of

Killer: TypeAlias = int | str
"""A seed of the simulator, or the id of a test."""

ROOT = Path(__file__).parents[2]
KILLERS = Path(__file__).with_name("killers.json")
CPU_SECONDS_MAX = 180
"""Ends a run that loops. The longest takes a tenth of it."""
BLOCKED_FACTOR = 10
"""A run that waits for ever uses no CPU. It is ended after so many times its limit, by the clock."""


class Outcome(Enum):
    KILLED = "killed"
    SURVIVED = "SURVIVED"
    NO_RECORD = "NO RECORD"
    BASELINE_FAILS = "FAILS WITHOUT THE MUTANT"
    CRASHED = "CRASHED"
    ENDLESS = "DID NOT END"


ADVICE = {
    Outcome.SURVIVED: "find another seed with --search, or write a test",
    Outcome.NO_RECORD: f"find a seed with --search, or name a test in {KILLERS.name}",
    Outcome.BASELINE_FAILS: "the product or the test has a bug",
    Outcome.CRASHED: "the run gave no result, which kills nothing",
    Outcome.ENDLESS: "the run gave no result, which kills nothing",
}


class Verdict(NamedTuple):
    mutant: Mutant
    outcome: Outcome
    killer: Killer | None = None
    detail: str = ""

    def __str__(self) -> str:
        killer = f"seed {self.killer}" if isinstance(self.killer, int) else self.killer
        about = ": ".join(filter(None, (killer, self.detail)))
        return f"{self.outcome.value}: {self.mutant.name}" + (f" ({about})" if about else "")


class NoResultError(Exception):
    def __init__(self, outcome: Outcome, detail: str) -> None:
        super().__init__(detail)
        self.outcome = outcome


def environment() -> dict[str, str]:
    """Return that of this process, without what would change a run."""
    dropped = ("PYTEST_", "QUORATE_", "PYTHONOPTIMIZE", "PYTHONDONTWRITEBYTECODE")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(dropped)}
    # Without bytecode, compiling the product takes longer than most runs.
    return {**kept, "PYTHONHASHSEED": "0", "PYTHONPYCACHEPREFIX": str(ROOT / "build/bytecode")}


def run(mutant: Mutant, *options: str, cpu_seconds: int = 0) -> dict:
    """Run `tests.mutation.run` in a new process, and return its result."""
    limit = cpu_seconds + CPU_SECONDS_MAX
    which = "with the mutant" if "--planted" in options else "without the mutant"
    command = [sys.executable, "-m", "tests.mutation.run", json.dumps(mutant), str(limit), *options]
    try:
        done = subprocess.run(
            command,
            cwd=ROOT,
            env=environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=BLOCKED_FACTOR * limit,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise NoResultError(Outcome.ENDLESS, f"{which}, it is blocked") from None
    if done.returncode == -signal.SIGXCPU:
        raise NoResultError(Outcome.ENDLESS, f"{which}, it used {limit} s of CPU time")
    if done.returncode or not done.stdout:
        last_words = "\n".join(done.stderr.splitlines()[-15:])
        raise NoResultError(
            Outcome.CRASHED, f"{which}, it exited with {done.returncode}\n{last_words}"
        )
    return json.loads(done.stdout)


class Gate:
    """Judges mutants. Those with the same killer share its run on the unchanged product."""

    def __init__(self, killers: Mapping[str, Killer], search_seconds: int = 0) -> None:
        self._killers = killers
        self._search_seconds = search_seconds
        self._baselines: dict[object, str] = {}

    def judge(self, mutant: Mutant) -> Verdict:
        killer = self._killers.get(mutant.name)
        verdict = Verdict(mutant, Outcome.NO_RECORD)
        if killer is not None:
            verdict = self._replay(mutant, killer)
        if self._search_seconds and verdict.outcome not in (Outcome.KILLED, Outcome.BASELINE_FAILS):
            return self._search(mutant)
        return verdict

    def _replay(self, mutant: Mutant, killer: Killer) -> Verdict:
        is_seed = isinstance(killer, int)
        option = f"--seed={killer}" if is_seed else f"--test={killer}"
        baseline = (scenario_of(mutant, killer), killer) if is_seed else killer
        try:
            if baseline not in self._baselines:
                self._baselines[baseline] = run(mutant, option)["finding"]
            if finding := self._baselines[baseline]:
                return Verdict(mutant, Outcome.BASELINE_FAILS, killer, finding)
            finding = run(mutant, option, "--planted")["finding"]
        except NoResultError as error:
            return Verdict(mutant, error.outcome, killer, str(error))
        return Verdict(mutant, Outcome.KILLED if finding else Outcome.SURVIVED, killer, finding)

    def _search(self, mutant: Mutant) -> Verdict:
        seconds = self._search_seconds
        try:
            found = run(mutant, f"--search={seconds}", "--planted", cpu_seconds=seconds)
        except NoResultError as error:
            return Verdict(mutant, error.outcome, detail=f"in the search {error}")
        if not found["finding"]:
            return Verdict(mutant, Outcome.SURVIVED, detail=f"seeds 0 to {found['seed']}")
        return self._replay(mutant, found["seed"])


def read_killers() -> dict[str, Killer]:
    return json.loads(KILLERS.read_text())


def record(mutant: Mutant, killer: Killer) -> None:
    killers = read_killers() | {mutant.name: killer}
    ordered = {each.name: killers[each.name] for each in MUTANTS if each.name in killers}
    KILLERS.write_text(json.dumps(ordered, indent=2) + "\n")


def part(text: str) -> slice:
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise ValueError(text)
    # In turns, since the costly mutants stand side by side.
    return slice(number - 1, None, count)


def main(arguments: Sequence[str]) -> int:
    """Run the gate. Return 0 if all chosen mutants were killed."""
    parser = argparse.ArgumentParser(prog="python -m tests.mutation.gate", description=__doc__)
    add = parser.add_argument
    add("--mutant", default="", metavar="WORDS", help="only those with these words in their name")
    add("--part", type=part, default="1/1", metavar="K/N", help="only the Kth of N parts")
    add("--processes", type=int, default=os.cpu_count(), metavar="N", help="default: all cores")
    add(
        "--search",
        type=int,
        nargs="?",
        const=120,
        default=0,
        metavar="SECONDS",
        help="find and record a seed for each mutant that is not killed (120 s of CPU time each)",
    )
    parsed = parser.parse_args(arguments)
    chosen = [mutant for mutant in MUTANTS[parsed.part] if parsed.mutant in mutant.name]
    if not chosen:
        parser.error("no mutant is chosen")
    killers = read_killers()
    outcomes: Counter[Outcome] = Counter()
    pool = ThreadPoolExecutor(parsed.processes)
    try:
        for verdict in pool.map(Gate(killers, parsed.search).judge, chosen):
            print(verdict, flush=True)
            outcomes[verdict.outcome] += 1
            is_new = verdict.killer != killers.get(verdict.mutant.name)
            if is_new and verdict.outcome is Outcome.KILLED:
                record(verdict.mutant, verdict.killer)
                print(f"  recorded in {KILLERS.name}")
    finally:
        pool.shutdown(cancel_futures=True)
    print(f"\n{outcomes.pop(Outcome.KILLED, 0)} of {len(chosen)} mutants killed")
    for outcome, count in outcomes.items():
        print(f"{count} {outcome.value}: {ADVICE[outcome]}")
    return int(bool(outcomes))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
