"""Runs a seed or a test, with or without a mutant. The mutation gate starts this process.

It prints its result as JSON. Any other end is a crash, which kills no mutant.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import json
import logging
import os
import re
import resource
import sys
import time
import traceback
from importlib import import_module
from typing import Any, NamedTuple

from tests.mutation import hook
from tests.mutation.mutants import CRDT, DHT, LEADERLESS, PAXOS, Mutant

DENSITY = 3
"""How often every fifth run repeats each kind of fault that suits the mutant."""
SCHEDULES = {PAXOS: "tests.protocol.paxos.schedules", CRDT: "tests.protocol.crdt.schedules"}
"""Random schedules of single protocols, which find bugs faster than whole clusters."""
OWNERS = (
    *(
        DHT + name
        for name in (
            "server/anti_entropy",
            "server/conflicts",
            "server/hybrid_clock",
            "server/merging_coordinator",
            "server/partition_transfer",
            "server/replica",
            "server/serial_replica",
        )
    ),
    LEADERLESS,
    "runtime/disk/storage.py",
    "protocol/placement/",
)
"""The code that the owners of a key run among themselves. It has its own random schedules."""
WORLDS = 12
"""One in this number of runs for `OWNERS` uses a whole cluster with clients."""
MIXES = {
    "streams": ("streams/", "hosting/groups/batcher.py"),
    "databases": ("sql/", "hosting/"),
    "znodes": ("tree/",),
    "files": ("files/",),
    "transactions": ("transactions/", "ledger/", "protocol/commit/"),
    "maps": (DHT, LEADERLESS, "runtime/disk/storage.py", "protocol/placement/"),
}
"""The workloads that use some files. The first that fits is taken."""
STALE = re.compile(r"\b(NameError|UnboundLocalError|ImportError|ModuleNotFoundError)\b")
"""Errors of a mutant that no longer fits the code around it. Any run would find these."""
FINDING_CHARACTERS = 160


class Scenario(NamedTuple):
    """What a seed runs: the schedules of a protocol, or else a whole cluster."""

    schedules: str = ""
    mix: str = ""
    faults: str = ""


def scenario_of(mutant: Mutant, seed: int) -> Scenario:
    """Return the scenario that suits a mutant. Every third cluster gets all kinds of faults."""
    for folder, schedules in SCHEDULES.items():
        if mutant.file.startswith(folder):
            return Scenario(schedules)
    if mutant.file.startswith(OWNERS) and seed % WORLDS:
        return Scenario("tests.dht.server.schedules")
    mix = next((name for name, files in MIXES.items() if mutant.file.startswith(files)), "")
    return Scenario(mix=mix, faults=mutant.faults if seed % 3 else "")


def run_seed(mutant: Mutant, seed: int) -> str:
    """Return the first violation of a seed, or ""."""
    logging.disable(logging.CRITICAL)
    scenario = scenario_of(mutant, seed)
    if scenario.schedules:
        return run_schedule(scenario.schedules, seed)
    return run_world(scenario, seed)


def run_schedule(schedules: str, seed: int) -> str:
    schedule = import_module(schedules).Schedule
    try:
        schedule(seed).run()
    except AssertionError as broken:
        return str(broken).strip() or "an assertion of the product"
    return ""


def run_world(scenario: Scenario, seed: int) -> str:
    # The product is imported only now, after the mutant was planted.
    plans = import_module("quorate.simulation.plan")
    world = import_module("quorate.simulation.world").World
    mix = import_module("quorate.simulation.workloads").STORE
    if scenario.mix:
        mix = import_module("tests.simulation.workloads.mixes").MIXES[scenario.mix]
    kinds = tuple(plans.FaultKind)
    if scenario.faults:
        kinds = tuple(kind for kind in kinds if kind.value in scenario.faults.split(","))
        kinds *= DENSITY if seed % 5 == 4 else 1
    violations = world(plans.draw_plan(seed, kinds=kinds), mix).run().violations
    return f"{violations[0].checker}: {violations[0].text}" if violations else ""


def search(mutant: Mutant, cpu_seconds: float) -> tuple[int, str]:
    """Return the first seed with a violation and that violation, or the last seed and ""."""
    for seed in itertools.count():
        try:
            finding = run_seed(mutant, seed)
        except Exception:  # noqa: BLE001  a crash kills nothing, but a later seed may
            traceback.print_exc()
            finding = ""
        if finding or time.process_time() > cpu_seconds:
            break
    return seed, finding


class Reports(list[Any]):
    """A plugin of pytest that collects the reports of all phases."""

    __hash__ = object.__hash__

    def pytest_runtest_logreport(self, report: Any) -> None:
        self.append(report)


def run_test(test: str) -> str:
    """Return why a test fails, or "". It must be one test, which is set up and not skipped."""
    reports = Reports()
    options = ["-q", "-m", "", "--tb=short", "--timeout=0", "-p", "no:cacheprovider"]
    import_module("pytest").main([*options, test], plugins=[reports])
    calls = [each for each in reports if each.when == "call"]
    if len(calls) != 1 or calls[0].skipped:
        sys.exit(f"{test} is not one test that runs")
    if calls[0].failed:
        crash = getattr(calls[0].longrepr, "reprcrash", None)
        return crash.message if crash else str(calls[0].longrepr)
    if any(each.failed for each in reports):
        sys.exit(f"the teardown of {test} failed")
    return ""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mutant", type=lambda text: Mutant(*json.loads(text)))
    parser.add_argument("cpu_seconds", type=int)
    parser.add_argument("--planted", action="store_true")
    work = parser.add_mutually_exclusive_group(required=True)
    work.add_argument("--seed", type=int)
    work.add_argument("--test")
    work.add_argument("--search", type=float, metavar="CPU_SECONDS")
    parsed = parser.parse_args(arguments)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    _, hard = resource.getrlimit(resource.RLIMIT_CPU)
    resource.setrlimit(resource.RLIMIT_CPU, (parsed.cpu_seconds, hard))
    # Only the result goes to the standard output.
    result = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    gc.set_threshold(100_000)  # the imports make many objects, and no garbage
    if parsed.planted:
        hook.install(parsed.mutant)
    seed = parsed.seed
    if parsed.test:
        finding = run_test(parsed.test)
    elif parsed.search:
        seed, finding = search(parsed.mutant, parsed.search)
    else:
        finding = run_seed(parsed.mutant, seed)
    if parsed.planted and STALE.search(finding):
        sys.exit(f"the mutant does not fit the code: {finding}")
    with result:
        json.dump({"seed": seed, "finding": " ".join(finding.split())[:FINDING_CHARACTERS]}, result)
    gc.freeze()  # else the exit spends a tenth of a short run on collecting


if __name__ == "__main__":
    main(sys.argv[1:])
