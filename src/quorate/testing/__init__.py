"""Tests your own code against a simulated cluster with randomized fault injection.

A service is an `async def` that takes an `AsyncClient`. It runs in its own simulated process, next
to a cluster that runs the real code. Time is virtual, so waiting costs nothing. The seed determines
all faults, so the same seed reproduces a failure.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from random import Random
from typing import Final, TypeAlias

from quorate.client.async_client import AsyncClient
from quorate.simulation.history import Violation
from quorate.simulation.plan import FaultKind, draw_plan
from quorate.simulation.workloads import Mix, Workload, WorkloadContext
from quorate.simulation.world import Result, World

__all__ = ["ALL", "FaultKind", "Result", "Service", "SimulationFailed", "Violation", "simulate"]

Service: TypeAlias = Callable[[AsyncClient], Awaitable[None]]
ALL: Final = tuple(FaultKind)


class SimulationFailed(AssertionError):  # noqa: N818  a test's failure, as pytest names it
    """A service raised an error, or a guarantee was violated. The message includes the seed."""


def simulate(
    *services: Service,
    seeds: Iterable[int] = range(10),
    nodes: int = 3,
    seconds: float = 30.0,
    faults: tuple[FaultKind, ...] = ALL,
) -> list[Result]:
    """Run services against a simulated cluster, once per seed, and return the results.

    Each service gets its own client. A service that still runs at the end is cancelled; one that a
    fault has killed (`FaultKind.CLIENT_KILL`) is restarted. Raises SimulationFailed if a service
    raises an error, or the cluster violates a guarantee. The message includes the seed, which
    reproduces the run.
    """
    results = []
    for seed in seeds:
        plan = draw_plan(seed, nodes=nodes, seconds=seconds, kinds=faults)
        result = World(plan, Mix([_workload(service) for service in services])).run()
        if result.violations:
            first = result.violations[0]
            raise SimulationFailed(
                f"seed {seed}, after {first.at / 1e9:.3f} simulated seconds: "
                f"{first.checker}: {first.text}"
            )
        results.append(result)
    return results


def _workload(service: Service) -> Workload:
    async def live(
        _context: WorkloadContext, client: AsyncClient, _name: str, _chance: Random
    ) -> None:
        await service(client)

    return live
