"""Sorts without worker processes, for the tests."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from quorate.sorting.columns import shuffle, spill, worker
from quorate.sorting.driver import SortDriver
from quorate.sorting.files.workspace import Workspace
from quorate.sorting.formats import Columns, Format
from quorate.sorting.guessing.header import output_heading
from quorate.sorting.guessing.schema import detect_schema
from quorate.sorting.job import run_tasks_of, surveyed
from quorate.sorting.plan import Plan
from quorate.sorting.report import SortReport
from quorate.sorting.splits import input_of
from quorate.sorting.workers.tasks import Answer, Task
from quorate.sorting.workers.worker import InlineWorkers

FRAME_BYTES = 1024
"""So small that even a few rows take several frames."""


class LastFirst(InlineWorkers):
    """Does the tasks of a sort in this process, in reverse order."""

    def run(self, tasks: Iterable[Task], on_answer: Callable[[Task, Answer], None]) -> None:
        super().run(reversed(list(tasks)), on_answer)


def sort_inline(
    kind: Format,
    paths: Iterable[Path],
    output: Path,
    *,
    run_size: int,
    samples: int,
    unique: bool = False,
) -> SortReport:
    """Sort with runs and buckets so small that a few rows make many of them."""
    names = [str(path) for path in paths]
    kind = detect_schema(kind, names, unique=unique)
    inputs = [input_of(name, kind) for name in names]
    budget = 1 << 20
    workers = LastFirst(budget)
    template = b""
    if isinstance(kind, Columns):
        kind, inputs, template = surveyed(kind, inputs, workers)
    plan = Plan(
        format=kind,
        inputs=tuple(inputs),
        workers=1,
        budget=budget,
        run_size=run_size,
        samples=samples,
        heading=output_heading(names[0], kind),
        unique=unique,
        template=template,
    )
    workspace = Workspace(str(output))
    workspace.begin(plan, plan.size)
    with pytest.MonkeyPatch.context() as patched:
        for module in (spill, worker, shuffle):
            patched.setattr(module, "FRAME_BYTES", FRAME_BYTES)
        try:
            tasks = run_tasks_of(plan, workspace.runs_path)
            return SortDriver(plan, tasks, workspace, workers, lambda *_: None).run([])
        finally:
            workspace.delete()
            workspace.close()


def left_beside(output: Path) -> list[str]:
    """Return the names of temporary files that a sort has left next to its output."""
    return [path.name for path in output.parent.iterdir() if "sorting" in path.name]
