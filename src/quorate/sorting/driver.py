"""Runs a sort: has runs of the input sorted, divides them into buckets, and checks the output.

It gives the tasks of a plan to workers, phase by phase, wherever these run.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Final, cast

import msgspec

from quorate.errors import SortFailed
from quorate.sorting.engine import (
    Workers,
)
from quorate.sorting.files.workspace import Entry, Workspace
from quorate.sorting.formats import Columns, Keyed
from quorate.sorting.plan import Plan, cost
from quorate.sorting.report import Manifest, OnProgress, Part, SortReport, format_checksum
from quorate.sorting.splits import SortedRun, choose_bounds, search_for
from quorate.sorting.workers.tasks import (
    Answer,
    BoundsChosen,
    BucketSorted,
    ChooseBounds,
    Division,
    Join,
    Joined,
    RunSampled,
    RunSearched,
    RunSorted,
    SampleRun,
    SearchRun,
    Segment,
    SortBucket,
    SortRun,
    Tally,
    Task,
)

BUCKETS_A_RUN: Final = 3
"""For speed alone, there are at most this many buckets for each run."""
BUCKET_COST: Final = 16 << 20
"""Smaller buckets take longer to start than to sort."""


class SortDriver:
    """Sorts by a plan. `run_tasks` are the tasks that sort the whole input."""

    def __init__(
        self,
        plan: Plan,
        run_tasks: list[SortRun],
        workspace: Workspace,
        workers: Workers,
        on_progress: OnProgress,
    ) -> None:
        self._workers = workers
        self._plan = plan
        self._run_tasks = run_tasks
        self._workspace = workspace
        self._on_progress = on_progress
        self._runs: dict[int, RunSorted] = {}
        self._buckets: dict[int, BucketSorted] = {}
        self._division: Division | None = None
        self._bounds: bytes | None = None

    def run(self, done: list[Entry]) -> SortReport:
        """Do all remaining tasks. Raises SortFailed if the output differs from the input."""
        started = time.monotonic()
        for entry in done:
            self._remember(entry)
        plan = self._plan
        if self._bounds is None and isinstance(plan.format, Columns):
            self._record(self._choose_bounds())
        self._sort_runs()
        if self._division is None:
            if self._bounds and self._has_oversized_bucket():
                # Only sorted runs can be divided exactly.
                self._record(BoundsChosen(b""))
                self._sort_runs()
            division = self._divide(self._sorted_runs())
            # Record this before any bucket is sorted: a finished bucket frees its part of the runs.
            self._record(division)
        division = cast("Division", self._division)
        self._sort_buckets(division)
        self._check_output()
        manifest = self._make_manifest(self._locate_buckets(division))
        self._workspace.publish(msgspec.json.format(msgspec.json.encode(manifest), indent=1))
        peaks = [each.peak_memory for each in self._results()]
        return SortReport(
            output=str(self._workspace.output),
            rows=manifest.rows,
            size=manifest.size,
            checksum=manifest.checksum,
            seconds=time.monotonic() - started,
            runs=len(self._sorted_runs()),
            buckets=len(division.buckets),
            workers=plan.workers,
            peak_memory=sum(sorted(peaks)[-plan.workers :]),
            left_out=sum(each.left_out.rows for each in self._results()),
        )

    def _remember(self, entry: Entry) -> None:
        if isinstance(entry, BoundsChosen):
            self._bounds = entry.bounds
            self._runs.clear()
            # If a run has to be made again, it must get the same buckets.
            self._run_tasks[:] = (
                msgspec.structs.replace(task, bounds=entry.bounds) for task in self._run_tasks
            )
        elif isinstance(entry, RunSorted):
            self._runs[entry.number] = entry
        elif isinstance(entry, Division):
            self._division = entry
        else:
            self._buckets[entry.number] = entry

    def _results(self) -> Iterable[RunSorted | BucketSorted]:
        return (*self._runs.values(), *self._buckets.values())

    def _record(self, entry: Entry) -> None:
        self._remember(entry)
        self._workspace.note(entry)

    def _sort_runs(self) -> None:
        sizes = {task.number: task.run.size for task in self._run_tasks}
        tasks = [task for task in self._run_tasks if task.number not in self._runs]
        self._run_phase("runs", tasks, sizes)

    def _sorted_runs(self) -> list[SortedRun]:
        return [run for task in self._run_tasks for run in self._runs[task.number].runs]

    def _has_oversized_bucket(self) -> bool:
        """Return whether a bucket is too large because the samples were misleading."""
        costs = zip(*(run.costs for run in self._sorted_runs()), strict=True)
        return max(map(sum, costs), default=0) > self._plan.budget

    def _choose_bounds(self) -> BoundsChosen:
        """Return where the buckets begin, from a few keys of each run."""
        plan = self._plan
        sampled: dict[int, RunSampled] = {}

        def on_sampled(_: Task, answer: Answer) -> None:
            run = cast("RunSampled", answer)
            sampled[run.number] = run

        self._workers.run(
            [
                SampleRun(plan.format, task.number, task.run, plan.samples)
                for task in self._run_tasks
            ],
            on_sampled,
        )
        if any(run.rows and not run.samples for run in sampled.values()):
            return BoundsChosen(b"")
        total = cost(plan.size, sum(run.rows for run in sampled.values()))
        # Rows that fit into the processor's cache are sorted fastest.
        useful = min(BUCKETS_A_RUN * len(self._run_tasks), -(-total // BUCKET_COST))
        buckets = max(useful, -(-total // (plan.budget // 2)))
        buckets = -(-buckets // plan.files) * plan.files
        chosen: list[BoundsChosen] = []
        samples = tuple(sampled[task.number].samples for task in self._run_tasks)
        task = ChooseBounds(plan.format, samples, buckets, plan.unique)
        self._workers.run([task], lambda _, answer: chosen.append(cast("BoundsChosen", answer)))
        return chosen[0]

    def _divide(self, runs: list[SortedRun]) -> Division:
        """Return the segments of the runs that belong to each bucket."""
        cuts = {number: run.cuts for number, run in enumerate(runs)}
        return self._divide_at(runs, cuts if self._bounds else self._search_cuts(runs))

    def _search_cuts(self, runs: list[SortedRun]) -> dict[int, tuple[int, ...]]:
        """Return where the buckets begin in each run, so that all cost about the same."""
        total = sum(cost(run.size, run.rows) for run in runs)
        # For each run, a bucket can cost one distance between samples more than planned.
        slack = sum(cost(run.size, run.rows) // len(run.samples) for run in runs)
        width = max(self._plan.budget - slack, self._plan.budget // 2)
        buckets = max(-(-total // width), -(-self._plan.size // self._plan.run_size))
        # With a multiple of the number of files, these are about equally large.
        buckets = -(-buckets // self._plan.files) * self._plan.files
        bounds = choose_bounds(runs, buckets, unique=self._plan.unique)
        cuts: dict[int, tuple[int, ...]] = {}

        def on_answer(_: Task, answer: Answer) -> None:
            searched = cast("RunSearched", answer)
            cuts[searched.number] = searched.offsets

        tasks = (
            SearchRun(
                self._plan.format,
                number,
                run.offset,
                self._workspace.runs_path,
                tuple(search_for(bound, number, run) for bound in bounds),
            )
            for number, run in enumerate(runs)
        )
        self._workers.run(tasks if bounds else (), on_answer)
        return cuts

    def _divide_at(self, runs: list[SortedRun], cuts: dict[int, tuple[int, ...]]) -> Division:
        edges = [(0, *cuts.get(number, ()), run.size) for number, run in enumerate(runs)]
        return Division(
            tuple(
                tuple(
                    Segment(run.offset + edge[bucket], edge[bucket + 1] - edge[bucket])
                    for run, edge in zip(runs, edges, strict=True)
                    if edge[bucket] < edge[bucket + 1]
                )
                # Without rows, one empty bucket still writes the names and types of the columns.
                for bucket in range(
                    len(edges[0]) - 1 if runs else int(isinstance(self._plan.format, Columns))
                )
            )
        )

    def _sort_buckets(self, division: Division) -> None:
        sizes = division.sizes
        if not self._bounds and max(sizes, default=0) > self._plan.budget:
            raise SortFailed(
                f"rows with the same or close keys need {max(sizes):,} bytes, and a worker has "
                f"{self._plan.budget:,}: give the sort more memory"
            )
        path = self._workspace.output_path
        # Elsewhere, buckets are files of their own until the end.
        in_place = self._plan.in_place and self._workspace.destination is None
        tasks = [
            SortBucket(
                self._plan.format,
                number,
                segments,
                self._workspace.runs_path,
                path if in_place else self._workspace.part_path(number),
                offset if in_place else None,
                self._plan.unique,
                template=self._plan.template,
            )
            for number, (segments, offset) in enumerate(
                zip(division.buckets, self._bucket_offsets(division), strict=False)
            )
            if number not in self._buckets
        ]
        self._run_phase("buckets", tasks, dict(enumerate(sizes)))

    def _run_phase(
        self, phase: str, tasks: list[SortRun] | list[SortBucket], sizes: dict[int, int]
    ) -> None:
        total = sum(sizes.values())
        done = total - sum(sizes[task.number] for task in tasks)
        self._on_progress(phase, done, total)

        def on_answer(task: Task, answer: Answer) -> None:
            nonlocal done
            entry = cast("RunSorted | BucketSorted", answer)
            self._record(entry)
            if isinstance(task, SortBucket) and not isinstance(task.format, Keyed):
                self._workspace.release(task.segments)
            done += sizes[entry.number]
            self._on_progress(phase, done, total)

        self._workers.run(tasks, on_answer)

    def _check_output(self) -> None:
        """Raise SortFailed unless the written rows are those that were read, in order."""
        written = [self._buckets[number] for number in range(len(self._buckets))]
        read = sum((run.tally for run in self._runs.values()), Tally())
        # A row is left out only if a row with the same key stays.
        left_out = sum((each.left_out for each in self._results()), Tally())
        if read != sum((bucket.tally for bucket in written), left_out):
            raise SortFailed(
                "the sorted rows differ from the input: the disk or the memory of this machine "
                "corrupted them; no output was written"
            )
        if any(before.last_key > after.first_key for before, after in pairwise(written)):
            raise SortFailed("the buckets are not in order: the disk corrupted a sorted run")

    def _locate_buckets(self, division: Division) -> list[tuple[str, int, int]]:
        """Return the file of each bucket, where it begins, and where it ends."""
        if self._workspace.destination is not None:
            sizes = self._workspace.destination.sizes()
            return [("", *bounds) for bounds in pairwise(accumulate(sizes))]
        if self._plan.in_place:
            return [("", *bounds) for bounds in pairwise(self._bucket_offsets(division))]
        return self._join_parts()

    def _join_parts(self) -> list[tuple[str, int, int]]:
        """Join the files of the buckets into the output files. Return where each bucket is."""
        buckets, workspace = len(self._buckets), self._workspace
        files = max(1, min(self._plan.files, buckets))
        names = [workspace.file_name(number, self._plan) for number in range(files)]
        offsets: dict[int, tuple[int, ...]] = {}
        parts = [workspace.part_path(bucket) for bucket in range(buckets)]
        sizes = {part: Path(part).stat().st_size for part in parts}
        done, total = 0, sum(sizes.values())
        workspace.forget_runs()
        self._on_progress("join", done, total)

        def on_answer(task: Task, answer: Answer) -> None:
            nonlocal done
            joined = cast("Joined", answer)
            offsets[joined.number] = joined.offsets
            done += sum(sizes[part] for part in cast("Join", task).parts)
            self._on_progress("join", done, total)

        tasks = [
            Join(
                self._plan.format,
                number,
                tuple(parts[number * buckets // files : (number + 1) * buckets // files]),
                str(Path(workspace.output_path, name)),
                self._plan.heading,
                self._plan.template,
            )
            for number, name in enumerate(names)
        ]
        self._workers.run(tasks, on_answer)
        return [
            (name, *bounds)
            for number, name in enumerate(names)
            for bounds in pairwise(offsets[number])
        ]

    def _bucket_offsets(self, division: Division) -> tuple[int, ...]:
        """Return where each bucket begins in the output, and where the last one ends."""
        return tuple(accumulate(division.sizes, initial=len(self._plan.heading)))

    def _make_manifest(self, places: list[tuple[str, int, int]]) -> Manifest:
        written = [self._buckets[number] for number in range(len(self._buckets))]
        tally = sum((bucket.tally for bucket in written), Tally())
        return Manifest(
            format=self._plan.format,
            size=self._workspace.output_size(places),
            rows=tally.rows,
            checksum=format_checksum(tally.checksum),
            parts=tuple(
                Part(
                    file=name,
                    offset=begin,
                    size=end - begin,
                    rows=bucket.tally.rows,
                    checksum=format_checksum(bucket.tally.checksum),
                    first_key=bucket.first_key.hex(),
                    last_key=bucket.last_key.hex(),
                )
                for bucket, (name, begin, end) in zip(written, places, strict=True)
            ),
        )
