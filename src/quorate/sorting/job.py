"""Does one call of `quorate.sort`, from the input files to the output."""

from __future__ import annotations

import hashlib
import socket
import uuid
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Final, cast

import msgspec

from quorate.errors import ConfigurationError, DiskFull, InvalidRequest, QuorateError
from quorate.platforms.processes import cpu_count
from quorate.sorting.driver import SortDriver
from quorate.sorting.engine import (
    LOCAL,
    Cluster,
    Engine,
    Work,
    Workers,
    parse_engine,
    require_libraries,
)
from quorate.sorting.files.cluster_files import SortedFiles
from quorate.sorting.files.delivery import (
    SortTo,
    deliver_to_address,
    deliver_to_stream,
    goes_to_stream,
)
from quorate.sorting.files.endings import FORMATS, check_ending, format_ending
from quorate.sorting.files.file_systems import address_input, is_address
from quorate.sorting.files.sources import expand, is_stream, open_sources
from quorate.sorting.files.workspace import Workspace, storage_error
from quorate.sorting.formats import BYTES, Auto, Columns, Csv, Format, Lines, OrderedLines
from quorate.sorting.guessing.column_names import resolved_keys
from quorate.sorting.guessing.header import output_heading
from quorate.sorting.guessing.schema import detect_schema
from quorate.sorting.plan import MIB, Input, Plan, make_plan, workers_for
from quorate.sorting.report import OnProgress, SortReport
from quorate.sorting.splits import input_of, runs_of
from quorate.sorting.workers.pool import Pool, StoppedError
from quorate.sorting.workers.tasks import SortRun, Survey, Surveyed
from quorate.store.credentials import without_password

INLINE_BYTES: Final = 4 << 20
"""Smaller inputs are sorted in the caller's process: starting another one would take longer."""


class SortJob(msgspec.Struct, kw_only=True):
    """One call of `quorate.sort`, with its arguments."""

    inputs: tuple[str, ...]
    output: str
    format: Format | Auto
    memory: int
    workers: int | None
    unique: bool
    files: int
    resume: bool
    engine: Engine

    def __post_init__(self) -> None:
        """Check the arguments. Raises ConfigurationError."""
        require_libraries()
        if self.files < 1:
            raise ConfigurationError(f"`files` must be at least 1, not {self.files}")
        self.engine = parse_engine(self.engine)
        check_ending(self.output, "uncompressed", *FORMATS.values())

    @property
    def workers_max(self) -> int:
        """The largest number of workers: by default one per CPU."""
        return cpu_count() if self.workers is None else self.workers

    def run(self, on_progress: OnProgress, stop: socket.socket | None) -> SortReport:
        """Sort, and return a report. Raises StoppedError when `stop` is readable.

        An interrupted sort keeps its work only with `resume`.
        """
        addresses = [name for name in (*self.inputs, self.output) if is_address(name)]
        try:
            return self._run(on_progress, stop)
        except QuorateError as error:
            message = str(error)
            for address in addresses:
                # Also up to the host: a pattern's files and a directory's parts have other paths.
                for secret in (address, "".join(address.rpartition("@")[:2])):
                    message = message.replace(secret, without_password(secret))
            if message == str(error):
                raise
            error.args = (message,)
            raise error from None  # its causes have the password, too

    def _run(self, on_progress: OnProgress, stop: socket.socket | None) -> SortReport:
        # Only here, since this takes a while at an address: an event loop must not wait for it.
        self.inputs = expand(self.inputs, self.output)
        sort_to = partial(self._run_to, on_progress, stop)
        if not is_address(self.output) and not goes_to_stream(self.output):
            return sort_to(self.output)
        try:
            return self._deliver(sort_to, on_progress)
        except DiskFull as error:
            raise DiskFull(f"{error}, or set TMPDIR to another directory") from error

    def _deliver(self, sort_to: SortTo, on_progress: OnProgress) -> SortReport:
        """Sort in the directory for temporary files, and bring the result to its place."""
        if is_address(self.output):
            return deliver_to_address(
                self.output, sort_to, on_progress, sort=self._identity(), resume=self.resume
            )
        if self.files > 1 or self.resume:
            raise ConfigurationError(
                f"{self.output} is a pipe or a device: to write several files, or to continue an "
                "interrupted sort, choose another output"
            )
        return deliver_to_stream(self.output, sort_to, on_progress)

    def _identity(self) -> str:
        """Return a name for this sort of these inputs, as they are now."""
        if any(map(is_stream, self.inputs)):
            # What comes from a pipe the next time can differ.
            return uuid.uuid4().hex
        inputs = [
            address_input(name) if is_address(name) else input_of(name, BYTES)
            for name in self.inputs
        ]
        settings = msgspec.json.encode((inputs, self.format, self.unique, self.files))
        return hashlib.sha256(settings).hexdigest()

    def _run_to(
        self, on_progress: OnProgress, stop: socket.socket | None, output: str
    ) -> SortReport:
        """Sort into a file or directory of this machine."""
        kept = False
        paths = list(self.inputs)
        on_cluster = SortedFiles(self.engine if isinstance(self.engine, Cluster) else None)
        with on_cluster, Pool(max(1, self.workers_max), MIB, stop) as pool:
            workspace = Workspace(output, self.files)
            try:
                if not self.resume:
                    workspace.clear()
                kind, paths = open_sources(
                    self.format, paths, workspace, pool, on_progress, on_cluster
                )
                plan = self._make_plan(kind, paths, pool)
                if is_address(self.output) and self.files == 1 and not isinstance(kind, Columns):
                    workspace.destination = on_cluster.output_of(self.output)
                done = workspace.resume(plan)
                if not done:
                    workspace.begin(plan, 0 if isinstance(self.engine, Cluster) else plan.size)
                tasks = run_tasks_of(plan, workspace.runs_path)
                work = Work(plan, tasks, workspace, stop, bool(done), self.resume, pool)
                with open_workers(self.engine, work) as workers:
                    return SortDriver(plan, tasks, workspace, workers, on_progress).run(done)
            except InvalidRequest as error:
                # The caller knows an unpacked or downloaded file by its original name.
                message = str(error)
                for path, name in zip(paths, self.inputs, strict=True):
                    message = message.replace(path, name)
                raise type(error)(message) from error
            except OSError as error:
                raise storage_error(error) from error
            except KeyboardInterrupt, StoppedError:
                kept = self.resume
                raise
            finally:
                # Stop all writes before the files are deleted, or another sort continues with them.
                pool.close()
                if not kept:
                    workspace.delete()
                workspace.close()

    def _formats_of(self, kind: Format) -> set[str]:
        """Return the formats that the name of the output may promise."""
        text = {"csv", "tsv", "jsonl", "sql", "html", "xml"}
        named = {FORMATS.get(format_ending(name), "") for name in self.inputs} & text
        if isinstance(kind, Lines | OrderedLines):
            return named or text
        if isinstance(kind, Csv):
            return {"csv", "tsv"} if kind.delimiter == "\t" else {"csv", *named}
        return {str(kind.__struct_config__.tag)}

    def _make_plan(self, kind: Format, paths: list[str], pool: Pool) -> Plan:
        """Inspect the inputs, and plan the sort."""
        kind = detect_schema(kind, paths, unique=self.unique)
        check_ending(self.output, "in the format of the input", *self._formats_of(kind))
        inputs = [input_of(path, kind) for path in paths]
        template = b""
        if isinstance(kind, Columns):
            # All workers start while one of them inspects the files.
            size = sum(each.size for each in inputs)
            pool.prepare(workers_for(size, self.workers_max), MIB, for_columns=True)
            kind, inputs, template = surveyed(kind, inputs, pool)
        return msgspec.structs.replace(
            make_plan(kind, inputs, self.memory, self.workers_max),
            heading=output_heading(paths[0], kind) if paths else b"",
            unique=self.unique,
            files=self.files,
            template=template,
        )


def open_workers(engine: Engine, work: Work) -> AbstractContextManager[Workers]:
    """Return the workers of an engine, as a context manager."""
    plan, pool = work.plan, work.pool
    if engine == LOCAL:
        # A small file of columns can be large in memory.
        if plan.size < INLINE_BYTES and not isinstance(plan.format, Columns):
            from quorate.sorting.workers.worker import InlineWorkers

            return nullcontext(InlineWorkers(plan.budget))
        pool.prepare(plan.workers, plan.budget)
        return nullcontext(pool)
    pool.close()
    if isinstance(engine, Cluster):
        from quorate.sorting.cluster.workers import ClusterWorkers

        return ClusterWorkers(engine, work)
    from quorate.sorting.systems import open_system

    return open_system(engine, work)


def surveyed(
    kind: Columns, inputs: list[Input], workers: Workers
) -> tuple[Columns, list[Input], bytes]:
    """Return the format that the files need, the inputs with their row groups, and the template."""
    answers: list[Surveyed] = []
    paths = tuple(each.path for each in inputs)
    workers.run([Survey(kind, paths)], lambda _, answer: answers.append(cast("Surveyed", answer)))
    (found,) = answers
    kind = msgspec.structs.replace(kind, keys=resolved_keys(kind.keys, found.columns))
    if found.microseconds:
        kind = msgspec.structs.replace(kind, microseconds=True)
    sized = [
        msgspec.structs.replace(each, size=sum(groups), groups=groups)
        for each, groups in zip(inputs, found.groups, strict=True)
    ]
    return kind, sized, found.template


def run_tasks_of(plan: Plan, runs_path: str) -> list[SortRun]:
    """Return the tasks that sort the whole input, one for each run."""
    return [
        SortRun(plan.format, number, run, runs_path, plan.samples, plan.unique)
        for number, run in enumerate(runs_of(plan))
    ]
