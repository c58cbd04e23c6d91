"""Tests your own code against a simulated cluster with randomized fault injection.

A service is an `async def` that takes an `AsyncClient`. It runs in its own simulated process, next
to a cluster that runs the real code. Time is virtual, so waiting costs nothing. The seed determines
all faults, so the same seed reproduces a failure.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeAlias

from quorate.client.async_client import AsyncClient
from quorate.simulation.history import Violation
from quorate.simulation.plan import FaultKind, draw_plan
from quorate.simulation.service_world import ServiceWorld
from quorate.simulation.world import Result

__all__ = ["ALL", "FaultKind", "Result", "Service", "SimulationFailed", "Violation", "simulate"]

Service: TypeAlias = Callable[[AsyncClient], Awaitable[None]]
ALL: Final = tuple(FaultKind)
OVERTIME_SECONDS: Final = 120.0


class SimulationFailed(AssertionError):  # noqa: N818  a test's failure, as pytest names it
    """A service failed or did not finish, or a guarantee was violated. It names the seed."""


def simulate(
    *services: Service,
    seeds: Iterable[int] = range(10),
    nodes: int = 3,
    seconds: float = 30.0,
    faults: tuple[FaultKind, ...] = ALL,
    background: Iterable[Service] = (),
    overtime: float = OVERTIME_SECONDS,
) -> list[Result]:
    """Run services against a simulated cluster, once per seed, and return the results.

    Each service gets its own client, and must return. A run lasts `seconds` of simulated time. If a
    service still runs then, the run goes on without faults for up to `overtime` seconds. Services
    in `background`, such as workers with an endless loop, need not return: they are stopped at the
    end. A service that a fault has killed (`FaultKind.CLIENT_KILL`) starts again.

    Raises SimulationFailed if a service does not finish or raises an error, if one of its tasks
    raises an error that nobody retrieves, or if the cluster violates a guarantee. The message
    includes the seed, which reproduces the run.
    """
    if not 0 <= overtime < math.inf:
        raise ValueError(f"overtime must be a finite number of seconds, 0 or more, not {overtime}")
    results, endless = [], tuple(background)
    for seed in seeds:
        plan = draw_plan(seed, nodes=nodes, seconds=seconds, kinds=faults)
        result = ServiceWorld(plan, services, endless, overtime).run()
        if result.violations:
            first = result.violations[0]
            raise SimulationFailed(
                f"seed {seed}, after {first.at / 1e9:.3f} simulated seconds: "
                f"{first.checker}: {first.text}"
            )
        results.append(result)
    return results
