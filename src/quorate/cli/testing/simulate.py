"""Simulate whole clusters with randomized fault injection, and check the guarantees.

The seed determines the cluster, its clients and its faults, so the same seed on the same release
gives exactly the same run. If a guarantee is violated, the command prints what happened and how to
reproduce it, and exits with 1.
"""

from __future__ import annotations

import argparse
import gc
import json
import logging
import multiprocessing
import os
import sys
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate.cli.options import new_parser
from quorate.errors import InvalidRequest
from quorate.simulation.plan import FaultKind, Plan, draw_plan
from quorate.simulation.shrink import shrink
from quorate.simulation.timeline import page, timeline
from quorate.simulation.workloads.mixes import OFFERED
from quorate.simulation.world import Result, World
from quorate.sorting.files.endings import check_ending

HOUR: Final = 3600.0
SEEDS: Final = "0-99"
VIOLATIONS_SHOWN: Final = 5
BATCH_PER_WORKER: Final = 16


class Settings(msgspec.Struct, frozen=True):
    """The settings that all runs of one command share."""

    nodes: int
    seconds: float
    kinds: tuple[FaultKind, ...]
    workload: str = "store"

    def plan(self, seed: int) -> Plan:
        """Return the plan of one seed."""
        return draw_plan(seed, nodes=self.nodes, seconds=self.seconds, kinds=self.kinds)


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("simulate", __doc__ or "", example="quorate simulate --seeds 0-99")
    parser.add_argument(
        "--workload",
        choices=list(OFFERED),
        default="store",
        help="the part of Quorate to test (default: %(default)s)",
    )
    parser.add_argument("--seed", type=int, metavar="N", help="run this seed only")
    parser.add_argument(
        "--seeds", default=SEEDS, metavar="A-B", help="run these seeds (default: %(default)s)"
    )
    parser.add_argument(
        "--minutes",
        type=float,
        metavar="M",
        help="keep running seeds, starting at A, for M minutes",
    )
    parser.add_argument(
        "--seconds",
        type=float,
        default=30.0,
        help="simulated time per run; the last 8 seconds have no faults (default: %(default)s)",
    )
    parser.add_argument(
        "--nodes",
        type=int,
        default=0,
        metavar="N",
        help="the number of nodes; with 0, the seed picks 3 or 5 (default: %(default)s)",
    )
    parser.add_argument(
        "--faults",
        default="all",
        metavar="KIND,...",
        help="all, none, or any of: " + ", ".join(kind.value for kind in FaultKind),
    )
    parser.add_argument(
        "--workers",
        type=int,
        default=os.cpu_count() or 1,
        metavar="N",
        help="the number of processes (default: one per CPU)",
    )
    parser.add_argument("--trace", metavar="FILE", help="write the events of one run as text")
    parser.add_argument("--html", metavar="FILE", help="write the events of one run as a web page")
    parser.add_argument(
        "--shrink",
        action="store_true",
        help="minimize a failure by removing faults and operations that don't contribute to it",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    return parser


def run(arguments: list[str]) -> int:
    """Run the seeds; return 1 if a guarantee was broken."""
    parsed = build_parser().parse_args(arguments)
    check_ending(parsed.trace or "", "plain text")
    check_ending(parsed.html or "", "a web page", "html")
    if parsed.seed is not None and (parsed.seeds != SEEDS or parsed.minutes is not None):
        raise InvalidRequest("--seed runs one seed: leave out --seeds and --minutes")
    settings = Settings(parsed.nodes, parsed.seconds, _kinds(parsed.faults), parsed.workload)
    seeds = [parsed.seed] if parsed.seed is not None else _seeds(parsed.seeds, parsed.minutes)
    begin = time.perf_counter()
    results = list(_run_all(seeds, settings, parsed.workers))
    wall = time.perf_counter() - begin
    broken = [result for result in results if result.violations]
    if parsed.json:
        print(json.dumps(_summary(results, wall)))
    else:
        _print_summary(results, wall)
    logging.disable(logging.CRITICAL)
    if broken or parsed.trace or parsed.html:
        _replay((broken or results)[0], settings, parsed)
    return 1 if broken else 0


def _kinds(text: str) -> tuple[FaultKind, ...]:
    if text in ("all", "none"):
        return tuple(FaultKind) if text == "all" else ()
    try:
        return tuple(FaultKind(each.strip()) for each in text.split(","))
    except ValueError as error:
        raise InvalidRequest(f"{error}: see quorate simulate --help for the kinds") from None


def _seeds(text: str, minutes: float | None) -> Iterator[int] | range:
    first, _, last = text.partition("-")
    if not first.isdigit() or not (last or first).isdigit() or int(last or first) < int(first):
        raise InvalidRequest(f"invalid seed range {text!r}: expected A-B")
    if minutes is not None:
        return _until(int(first), time.monotonic() + 60 * minutes)
    return range(int(first), int(last or first) + 1)


def _until(seed: int, deadline: float) -> Iterator[int]:
    while time.monotonic() < deadline:
        yield seed
        seed += 1


def _run_one(task: tuple[int, Settings]) -> Result:
    seed, settings = task
    return World(settings.plan(seed), OFFERED[settings.workload]).run()


def _run_all(seeds: Any, settings: Settings, workers: int) -> Iterator[Result]:
    """Run the seeds on all workers, and show the progress."""
    total = len(seeds) if isinstance(seeds, range | list) else None
    columns = (
        TextColumn("simulating"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("seeds, {task.fields[hours]:.1f} hours, {task.fields[broken]} broken"),
        TimeElapsedColumn(),
    )
    console = Console(stderr=True)
    hours, broken = 0.0, 0
    with Progress(*columns, console=console, disable=not console.is_terminal) as progress:
        task = progress.add_task("", total=total, hours=0.0, broken=0)
        for result in _results(seeds, settings, workers):
            hours += result.simulated_seconds / HOUR
            broken += bool(result.violations)
            progress.update(task, advance=1, hours=hours, broken=broken)
            yield result


def _results(seeds: Any, settings: Settings, workers: int) -> Iterator[Result]:
    tasks = ((seed, settings) for seed in seeds)
    if workers <= 1 or (isinstance(seeds, list) and len(seeds) == 1):
        _prepare_process()
        yield from map(_run_one, tasks)
        return
    can_fork = "forkserver" in multiprocessing.get_all_start_methods()
    context = (
        multiprocessing.get_context("forkserver")
        if can_fork
        else multiprocessing.get_context("spawn")
    )
    with context.Pool(workers, initializer=_prepare_process) as pool:
        # A pool asks for all tasks at once: where time is the limit they must not all be made.
        while batch := list(islice(tasks, workers * BATCH_PER_WORKER)):
            yield from pool.imap_unordered(_run_one, batch, chunksize=1)


def _prepare_process() -> None:
    """Prepare a process for many runs: the garbage collector can skip all that is loaded now."""
    logging.disable(logging.CRITICAL)
    gc.collect()
    gc.freeze()


def _summary(results: list[Result], wall: float) -> dict[str, object]:
    faults: dict[str, int] = {}
    for result in results:
        for kind, count in result.faults.items():
            faults[kind] = faults.get(kind, 0) + count
    return {
        "seeds": len(results),
        "simulated_seconds": sum(result.simulated_seconds for result in results),
        "wall_seconds": wall,
        "cpu_seconds": sum(result.cpu_seconds for result in results),
        "operations": sum(result.operations for result in results),
        "requests": sum(result.requests for result in results),
        "elections": sum(result.elections for result in results),
        "faults": faults,
        "violations": [
            {"seed": result.seed, "checker": each.checker, "at_ns": each.at, "text": each.text}
            for result in results
            for each in result.violations
        ],
    }


def _print_summary(results: list[Result], wall: float) -> None:
    simulated = sum(result.simulated_seconds for result in results)
    busy = sum(result.cpu_seconds for result in results)
    faults = sum(sum(result.faults.values()) for result in results)
    print(
        f"{len(results)} seeds, {simulated / HOUR:.2f} hours simulated in {wall:.0f} s: "
        f"{simulated / max(busy, 1e-9):.0f} times real time on one core, "
        f"{sum(result.requests for result in results) / simulated:.0f} requests a second"
    )
    print(
        f"{sum(result.operations for result in results)} operations checked, {faults} faults, "
        f"{sum(result.elections for result in results)} elections"
    )
    for result in [each for each in results if each.violations][:VIOLATIONS_SHOWN]:
        print(f"seed {result.seed}: {result.violations[0].checker}: {result.violations[0].text}")


def _replay(result: Result, settings: Settings, arguments: argparse.Namespace) -> None:
    """Replay one run to print and write its events, with fewer faults if `--shrink` is given."""
    plan, mix = settings.plan(result.seed), OFFERED[settings.workload]
    out = sys.stderr
    if arguments.shrink and result.violations:
        before = len(plan.faults)
        plan = shrink(plan, result.violations[0].checker, lambda _, __: None, mix=mix)
        print(f"\nof {before} faults the failure needs these {len(plan.faults)}:", file=out)
        for fault in plan.faults:
            print(f"  {fault}", file=out)
    world = World(plan, mix, keep_lines=True)
    again = world.run()
    lines = world.scheduler.trace.lines or []
    command = f"quorate simulate --seed {result.seed}"
    command += f" --workload {settings.workload}" if settings.workload != "store" else ""
    command += f" --nodes {settings.nodes}" if settings.nodes else ""
    command += f" --seconds {settings.seconds:g}" if settings.seconds != 30.0 else ""
    command += f" --faults '{arguments.faults}'" if arguments.faults != "all" else ""
    if again.violations:
        print(f"\n{timeline(lines, again.violations[0])}", file=out)
        print(f"\nto repeat it: {command}", file=out)
    if arguments.trace:
        text = "".join(f"{at} {what}\n" for at, what in lines) + f"digest {again.trace}\n"
        Path(arguments.trace).write_text(text, "utf-8")
    if arguments.html:
        Path(arguments.html).write_text(
            page(world.history, lines, command, world.scheduler.now), "utf-8"
        )
