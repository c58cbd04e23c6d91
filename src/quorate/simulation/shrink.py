"""Makes a failing plan smaller: removes the faults and operations that the failure does not need.

Invariant: the smaller plan fails by the same checker as the original. The method is delta
debugging, which removes chunks of halving size (Zeller and Hildebrandt 2002, "Simplifying and
Isolating Failure-Inducing Input").
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from quorate.simulation.plan import Fault, Plan
from quorate.simulation.workloads import STORE, Mix
from quorate.simulation.world import Result, World

Progress = Callable[[int, int], None]


def shrink(
    plan: Plan, checker: str, progress: Progress, tries_max: int = 400, mix: Mix = STORE
) -> Plan:
    """Return a smaller plan that still fails by `checker`.

    Calls `progress` with the number of runs so far, and of the faults that are left.
    """
    tries = 0

    def fails(candidate: Plan) -> bool:
        nonlocal tries
        tries += 1
        progress(tries, len(candidate.faults))
        return _fails(World(candidate, mix).run(), checker)

    size = max(1, len(plan.faults) // 2)
    while tries < tries_max:
        plan, removed = _without_chunks(plan, size, fails)
        if size == 1 and not removed:
            break
        size = max(1, size // 2)
    operations = World(plan, mix).run().operations
    while operations > 1 and tries < tries_max:
        smaller = msgspec.structs.replace(plan, operations_max=operations // 2)
        if not fails(smaller):
            break
        plan, operations = smaller, operations // 2
    return plan


def _without_chunks(plan: Plan, size: int, fails: Callable[[Plan], bool]) -> tuple[Plan, bool]:
    """Remove each chunk of `size` faults that the failure does not need."""
    removed = False
    start = 0
    while start < len(plan.faults):
        kept: tuple[Fault, ...] = plan.faults[:start] + plan.faults[start + size :]
        candidate = msgspec.structs.replace(plan, faults=kept)
        if fails(candidate):
            plan, removed = candidate, True
        else:
            start += size
    return plan, removed


def _fails(result: Result, checker: str) -> bool:
    return any(violation.checker == checker for violation in result.violations)
