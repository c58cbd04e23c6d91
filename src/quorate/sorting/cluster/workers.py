"""Runs the tasks of a sort on the nodes of a cluster.

The tasks wait in a queue in the store. A node that takes a task holds it with its lease: if the
node dies, another one gets the task. The rows do not pass through the store. Nodes read the inputs
from this machine, and send the output to it. Sorted runs stay on the node that made them, and the
store has their addresses. If a node dies, its runs are sorted again.
"""

from __future__ import annotations

import os
import re
import secrets
import socket
import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import msgspec

from quorate.client import Client
from quorate.errors import ConfigurationError, LeaseNotFound, QuorateError, SortFailed
from quorate.platforms import files
from quorate.runtime.blocks.client import SCHEME, BlockAccess
from quorate.runtime.blocks.server import BlockServer
from quorate.runtime.transport.address import split_address
from quorate.sorting.cluster.messages import (
    Job,
    Outcome,
    Served,
    Ticket,
    bucket_name,
    input_name,
    job_key,
    nodes_prefix,
    queue_name,
    runs_prefix,
)
from quorate.sorting.engine import Cluster, Work
from quorate.sorting.files.open_files import REMOTE
from quorate.sorting.files.workspace import storage_error
from quorate.sorting.formats import Arrow, Keyed
from quorate.sorting.plan import MIB, worker_bytes
from quorate.sorting.workers.pool import Inbox, Pool, StoppedError, task_error
from quorate.sorting.workers.tasks import (
    Answer,
    Reason,
    SearchRun,
    SortBucket,
    SortRun,
    Task,
    TaskFailed,
)

LEASE_SECONDS: Final = 15.0
"""If the caller dies, the nodes delete its sort after this time."""
RESUME_SECONDS: Final = 24 * 3600.0
"""With `resume`, they keep it for this time."""
SILENCE_SECONDS: Final = 60.0
"""The sort fails if no node is connected for this time."""
CHECK_SECONDS: Final = 5.0
NODE_SECONDS: Final = 5.0
"""How long to wait for the first node. It is quick, unless it is just starting."""
ATTEMPTS: Final = 8
"""A task may fail this often because a node can't read from another machine."""


class _SortState(msgspec.Struct, frozen=True):
    """The sort's name and description in the cluster, stored next to the output for `resume`."""

    name: str
    job: Job


class _PendingTask(msgspec.Struct):
    """A task for the nodes. `wanted` is False if it only makes a lost run again."""

    task: Served
    wanted: bool
    failures: int = 0


class ClusterWorkers:
    """Does tasks on the nodes of a cluster."""

    def __init__(self, cluster: Cluster, work: Work) -> None:
        self._cluster = cluster
        self._work = work
        self._plan = work.plan
        self._state_path = work.workspace.remote_state_path
        self._starts = [task.run.offset for task in work.run_tasks]
        self._inputs = [each.path for each in work.plan.inputs]
        self._numbers = {path: number for number, path in enumerate(self._inputs)}
        self._sources: dict[int, str] = {}
        self._pending: dict[int, _PendingTask] = {}
        self._blocked: list[_PendingTask] = []
        self._last_contact = time.monotonic()
        self._count = 0
        self._closed = threading.Event()

    def __enter__(self) -> Self:
        """Announce the sort to the nodes. Raises ConfigurationError if none of them sorts."""
        cluster = self._cluster
        largest = max((max(each.groups, default=0) for each in self._plan.inputs), default=0)
        if isinstance(self._plan.format, Arrow) and largest > self._plan.budget:
            raise ConfigurationError(
                f"a batch of {largest:,} bytes must fit into a worker, whose memory budget is "
                f"{self._plan.budget:,}: give the sort more memory, or sort it on this machine"
            )
        self._client = Client(cluster.url, tls=cluster.tls, credentials=cluster.credentials)
        try:
            self._state = self._resume() or self._announce()
            host = _own_address(self._wait_for_node())
            self._server = BlockServer(host, self, BlockAccess(self._state.job.secret, cluster.tls))
        except BaseException:
            self._client.close()
            raise
        self._inbox = Inbox[Outcome](self._work.stop)
        self._endpoint = self._server.address(host)
        threading.Thread(target=self._keep_alive, name="sort-lease", daemon=True).start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Let the nodes delete the sort, unless it was interrupted and can be resumed."""
        self._closed.set()
        self._server.close()
        interrupted = isinstance(error, KeyboardInterrupt | StoppedError)
        # If the cluster does not answer, the lease expires.
        with suppress(QuorateError):
            if self._work.resume and interrupted:
                self._delete_tickets()
            else:
                self._client.kv.revoke(self._state.job.lease)
        self._client.close()
        self._inbox.close()

    def run(self, tasks: Iterable[Task], on_answer: Callable[[Task, Answer], None]) -> None:
        """Do all tasks, and call `on_answer` for each.

        Raises the same errors as `Pool.run`, and SortFailed if no node is left.
        """
        here = []
        for task in tasks:
            if isinstance(task, Served):
                self._queue_task(_PendingTask(task, wanted=True))
            else:
                here.append(task)
        if here:
            # The parts of the output are on this machine, so it joins them itself.
            workers = min(self._plan.workers, len(here))
            with Pool(workers, self._plan.budget, self._work.stop) as pool:
                pool.run(here, on_answer)
        while self._pending or self._blocked:
            outcome = self._next_outcome()
            pending = self._pending.pop(outcome.number, None)
            if pending is None:
                continue  # two nodes did the task
            if isinstance(outcome.answer, TaskFailed):
                self._handle_failure(pending, outcome.answer, outcome.node)
                continue
            if isinstance(pending.task, SortRun):
                self._save_source(pending.task.number, outcome.source)
            if pending.wanted:
                on_answer(pending.task, outcome.answer)

    # Requests of the nodes, in the threads of the server.

    def find(self, name: str) -> bytes | Path | None:
        """Return a task or an input to a node."""
        kind, _, text = name.partition("-")
        number = int(text)
        if kind == "task":
            pending = self._pending.get(number)
            try:
                # The answer is empty if another node has already done the task.
                return (
                    msgspec.msgpack.encode(self._for_node(number, pending.task)) if pending else b""
                )
            except KeyError:
                # A run that the task reads was lost after the task was queued.
                self._inbox.put(Outcome(number, TaskFailed(Reason.LOST, ""), "", ""))
                return b""
        return Path(self._inputs[number]) if name == input_name(number) else None

    def write(self, name: str, offset: int, data: memoryview) -> bool:
        """Write sorted rows from a node at their position in the output."""
        number = int(name.partition("-")[2])
        pending = self._pending.get(number)
        if (
            name != bucket_name(number)
            or pending is None
            or not isinstance(pending.task, SortBucket)
        ):
            return False
        try:
            with files.opened(pending.task.output_path, os.O_WRONLY | os.O_CREAT) as target:
                files.write_at(target, data, (pending.task.output_offset or 0) + offset)
        except OSError as error:
            self._inbox.put(storage_error(error))
            return False
        return True

    def told(self, body: bytes) -> None:
        """Take the outcome of a task from a node."""
        try:
            self._inbox.put(msgspec.msgpack.decode(body, type=Outcome))
        except msgspec.DecodeError as error:
            self._inbox.put(SortFailed(f"a node sent an invalid answer: {error}"))

    def _next_outcome(self) -> Outcome:
        """Wait for the outcome of a task."""
        while (outcome := self._inbox.get(CHECK_SECONDS)) is None:
            self._check_nodes()
        return outcome

    def _check_nodes(self) -> None:
        """Raise SortFailed if no node has been connected for a long time."""
        now = time.monotonic()
        if self._server.clients:
            self._last_contact = now
        if now - self._last_contact > SILENCE_SECONDS:
            raise SortFailed(
                f"no node has worked on the sort for {SILENCE_SECONDS:.0f} s: each needs "
                f"{self._state.job.memory // MIB} MiB for a worker, and must be able to connect to "
                f"this machine at {self._endpoint}"
            )

    def _queue_task(self, pending: _PendingTask) -> None:
        """Put a task into the queue. If runs that it reads are lost, first queue their tasks."""
        missing = [run for run in self._runs_of(pending.task) if run not in self._sources]
        if missing:
            self._blocked.append(pending)
            making = {each.task.number for each in self._pending.values() if _makes_run(each)}
            for run in missing:
                if run not in making:
                    self._queue_task(_PendingTask(self._work.run_tasks[run], wanted=False))
            return
        self._count += 1
        number = self._count
        self._pending[number] = pending
        ticket = msgspec.json.encode(Ticket(self._endpoint, number))
        self._client.queue(queue_name(self._state.name)).put(ticket, lease=self._state.job.lease)

    def _save_source(self, run: int, source: str) -> None:
        self._sources[run] = source
        key = f"{runs_prefix(self._state.name)}{run}"
        self._client.kv.put(key, source, lease=self._state.job.lease)
        blocked, self._blocked = self._blocked, []
        for pending in blocked:
            self._queue_task(pending)

    def _handle_failure(self, pending: _PendingTask, answer: TaskFailed, node: str) -> None:
        """Queue the task again if another machine was lost. Otherwise, raise its error."""
        message = re.sub(
            rf"{SCHEME}\S+?/input-(\d+)", lambda found: self._inputs[int(found[1])], answer.message
        )
        if answer.reason is not Reason.LOST:
            if answer.reason is not Reason.INPUT:
                message = f"{node}: {message}"
            raise task_error(TaskFailed(answer.reason, message))
        pending.failures += bool(answer.message)
        if pending.failures == ATTEMPTS:
            raise SortFailed(f"{node} can't read from {message}, and neither could other nodes")
        gone = f"{SCHEME}{answer.message}/"
        self._sources = {
            run: source for run, source in self._sources.items() if not source.startswith(gone)
        }
        self._queue_task(pending)

    def _runs_of(self, task: Served) -> list[int]:
        """Return the numbers of the runs that a task reads."""
        if isinstance(task, SortRun):
            return []
        if isinstance(task, SearchRun):
            return [self._run_at(task.run_offset)]
        # The first run gives the columns of a bucket without rows.
        first = [0] if isinstance(task.format, Keyed) else []
        return sorted({*first, *(self._run_at(segment.offset) for segment in task.segments)})

    def _run_at(self, offset: int) -> int:
        return bisect_right(self._starts, offset) - 1

    def _for_node(self, number: int, task: Served) -> Served:
        """Return a task with the addresses of its files, as a node needs them."""
        change = msgspec.structs.replace
        if isinstance(task, SearchRun):
            return change(task, runs_path=self._sources[self._run_at(task.run_offset)])
        if isinstance(task, SortBucket):
            sources = tuple(self._sources[self._run_at(each.offset)] for each in task.segments)
            first = self._sources.get(0, "")
            output = task.output_path
            if not output.startswith(REMOTE):
                output = f"{SCHEME}{self._endpoint}/{bucket_name(number)}"
            return change(
                task, sources=sources, runs_path=first, output_path=output, output_offset=None
            )
        pieces = tuple(
            piece
            if piece.path.startswith(REMOTE)
            else change(
                piece, path=f"{SCHEME}{self._endpoint}/{input_name(self._numbers[piece.path])}"
            )
            for piece in task.run.pieces
        )
        return change(task, run=change(task.run, pieces=pieces), runs_path="")

    def _wait_for_node(self) -> str:
        """Wait until a node takes part in the sort, and return its address."""
        deadline = time.monotonic() + NODE_SECONDS
        while not (
            nodes := self._client.kv.range(prefix=nodes_prefix(self._state.name), limit=1).items
        ):
            if time.monotonic() > deadline:
                self._client.kv.revoke(self._state.job.lease)
                raise ConfigurationError(
                    f"no node of {self._client.url} is configured for sorting: start them with "
                    "--sort-root DIR"
                )
            time.sleep(0.02)
        return nodes[0].value.decode()

    def _announce(self) -> _SortState:
        """Announce a new sort to the nodes."""
        plan, kv = self._plan, self._client.kv
        lease = kv.grant(RESUME_SECONDS if self._work.resume else LEASE_SECONDS).id
        secret = secrets.token_bytes(32)
        job = Job(lease, secret, plan.workers, plan.budget, worker_bytes(plan.format, plan.budget))
        state = _SortState(secrets.token_hex(8), job)
        self._state_path.write_bytes(msgspec.json.encode(state))
        self._state_path.chmod(0o600)
        kv.put(job_key(state.name), msgspec.json.encode(job), lease=lease)
        return state

    def _resume(self) -> _SortState | None:
        """Return the state of an interrupted sort, and load the addresses of its runs."""
        try:
            state = msgspec.json.decode(self._state_path.read_bytes(), type=_SortState)
            if not self._work.begun:
                self._client.kv.revoke(state.job.lease)
                return None
            self._client.kv.keep_alive(state.job.lease)
        except FileNotFoundError, msgspec.DecodeError, LeaseNotFound:
            return None
        self._state = state
        self._delete_tickets()
        prefix = runs_prefix(state.name)
        for item in self._client.kv.range(prefix=prefix).items:
            number = int(item.key.decode().removeprefix(prefix))
            self._sources[number] = item.value.decode()
        return state

    def _delete_tickets(self) -> None:
        prefix = queue_name(self._state.name)
        self._client.kv.delete_range(f"{prefix}/", f"{prefix}0")

    def _keep_alive(self) -> None:
        """Renew the sort's lease until it ends."""
        seconds = RESUME_SECONDS if self._work.resume else LEASE_SECONDS
        while not self._closed.wait(seconds / 6):
            try:
                self._client.kv.keep_alive(self._state.job.lease)
            except LeaseNotFound:
                self._inbox.put(
                    SortFailed("the cluster could not be reached in time, and deleted the sort")
                )
                return
            except QuorateError:
                continue


def _makes_run(pending: _PendingTask) -> bool:
    return isinstance(pending.task, SortRun)


def _own_address(address: str) -> str:
    """Return the address of this machine that another one sees."""
    host, port = split_address(address)
    kind = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(kind, socket.SOCK_DGRAM) as probe:
        # Nothing is sent: the system only chooses the route.
        probe.connect((host, port))
        own: str = probe.getsockname()[0]
        return own
