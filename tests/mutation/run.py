"""Runs seeds on the product with or without one mutant; the mutation gate starts this process."""

from __future__ import annotations

import gc
import json
import logging
import sys
import time
from importlib import import_module
from typing import Any

from tests.mutation import hook
from tests.mutation.mutants import CRDT, DHT, LEADERLESS, MUTANTS, PAXOS, Mutant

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
    "runtime/storage.py",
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
    "maps": (DHT, LEADERLESS, "runtime/storage.py", "protocol/placement/"),
}
"""The workloads that use some files. The first that fits is taken."""


def first_violation(mutant: Mutant, seed: int) -> str:
    """Run one seed of the test that suits the mutant; return the checker that found it, or ""."""
    for room, schedules in SCHEDULES.items():
        if mutant.file.startswith(room):
            return run_schedule(schedules, seed)
    if mutant.file.startswith(OWNERS) and seed % WORLDS:
        return run_schedule("tests.dht.server.schedules", seed)
    violations = run_world(seed, mutant.faults, mix_for(mutant)).violations
    return violations[0].checker if violations else ""


def mix_for(mutant: Mutant) -> Any:
    """Return the workloads that use the mutant's code: maps, databases, or the store."""
    for name, files in MIXES.items():
        if mutant.file.startswith(files):
            return import_module("tests.simulation.workloads.mixes").MIXES[name]
    return import_module("quorate.simulation.workloads").STORE


def run_schedule(schedules: str, seed: int) -> str:
    """Run one random schedule of a protocol."""
    try:
        import_module(schedules).Schedule(seed).run()
    except AssertionError as broken:
        return str(broken).partition(":")[0] or "an assertion of the product"
    return ""


def run_world(seed: int, faults: str, mix: Any) -> Any:
    """Run one seed with all faults, or with the kinds that suit the mutant, sometimes many."""
    plan_module = import_module("quorate.simulation.plan")
    world_module = import_module("quorate.simulation.world")
    kinds = tuple(plan_module.FaultKind)
    if faults and seed % 3:
        kinds = tuple(kind for kind in kinds if kind.value in faults.split(","))
        kinds *= DENSITY if seed % 5 == 4 else 1
    plan = plan_module.draw_plan(seed, kinds=kinds)
    return world_module.World(plan, mix).run()


def main(arguments: list[str]) -> int:
    """Run seeds until one finds the mutant, or run one seed on the unchanged product."""
    mode, index, number, *rest = arguments
    mutant = MUTANTS[int(index)]
    if mode == "--mutant":
        hook.install(mutant)
    import_module("tests.simulation.workloads.mixes")
    logging.disable(logging.CRITICAL)
    gc.collect()
    gc.freeze()
    if mode == "--clean":
        return int(bool(first_violation(mutant, int(number))))
    deadline = time.monotonic() + float(number)
    seed = int(rest[0]) if rest else 0
    found = {"seed": -1, "seeds": seed, "checker": "none"}
    while time.monotonic() < deadline:
        checker = first_violation(mutant, seed)
        found["seeds"] = seed + 1
        if checker:
            found.update(seed=seed, checker=checker)
            break
        seed += 1
    print(json.dumps(found))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
