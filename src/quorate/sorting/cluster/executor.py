"""Does tasks of one sort on a node, in separate processes.

Invariant: it reads only its own directory and the files that other machines serve for this sort. It
writes nowhere else, either.
"""

from __future__ import annotations

import itertools
import logging
import os
import shutil
import threading
import time
from pathlib import Path
from typing import Final

import msgspec

from quorate.client import Client
from quorate.errors import InvalidRequest, QuorateError
from quorate.platforms.memory import machine_memory
from quorate.platforms.processes import cpu_count
from quorate.runtime.blocks.client import (
    ACCESS_VARIABLE,
    SCHEME,
    BlockAccess,
    BlockConnection,
    BlockLost,
)
from quorate.runtime.blocks.server import BlockServer, Content
from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.transport.tls import TlsConfig
from quorate.sorting.cluster.messages import (
    TASK_TTL_SECONDS,
    Job,
    Outcome,
    Served,
    Ticket,
    queue_name,
    task_name,
)
from quorate.sorting.files.cluster_files import BucketFiles, ClusterFiles
from quorate.sorting.files.open_files import REMOTE
from quorate.sorting.plan import MIB
from quorate.sorting.workers.pool import StoppedError, TaskProcess
from quorate.sorting.workers.tasks import Reason, SearchRun, SortBucket, SortRun, TaskFailed

FIRST_PAUSE_SECONDS: Final = 0.2
CLUSTER_FILE: Final = "cluster/"
"""Begins the names under which this process offers files of the cluster to its workers."""
LARGEST_PAUSE_SECONDS: Final = 5.0
"""The longest pause before the next attempt, if another machine can't be reached."""

logger = logging.getLogger("quorate.sorting")


class ExecutorJob(msgspec.Struct, frozen=True):
    """What a node sends to the process that it starts for a sort.

    The process serves its sorted runs at `listen`. Other machines reach it as `host`.
    """

    name: str
    job: Job
    node: str
    address: str
    listen: str
    host: str
    directory: str
    tls: TlsConfig | None


class SortExecutor:
    """Takes tasks of one sort from its queue, and does them."""

    def __init__(self, setup: ExecutorJob, client: Client) -> None:
        self._setup = setup
        self._client = client
        self._access = BlockAccess(setup.job.secret, setup.tls)
        self._directory = Path(setup.directory)
        self._numbers = itertools.count()
        self._processes = [TaskProcess(setup.job.budget) for _ in range(_process_count(setup.job))]
        # The worker processes read from other machines, and find the access data here.
        os.environ[ACCESS_VARIABLE] = msgspec.json.encode(self._access).decode()
        self._server = BlockServer(setup.listen, self, self._access)
        self._url = f"{SCHEME}{self._server.address(setup.host)}/"
        self._files = ClusterFiles(client.files)
        self._buckets = BucketFiles(client.files)

    def start(self) -> None:
        """Start taking tasks, in threads."""
        if not self._processes:
            logger.warning(
                "%s has too little memory for a sort whose workers need %d MiB each",
                self._setup.node,
                self._setup.job.memory // MIB,
            )
        for process in self._processes:
            threading.Thread(target=self._work, args=(process,), daemon=True).start()

    def end(self) -> None:
        """End the processes, and delete the files of the sort."""
        self._server.close()
        for process in self._processes:
            process.end()
        shutil.rmtree(self._directory, ignore_errors=True)

    def find(self, name: str) -> Path | Content | None:
        """Return the path of a sorted run, or a file of the cluster for this node's processes."""
        if name.startswith(CLUSTER_FILE):
            return self._files.find(name.replace(CLUSTER_FILE, REMOTE, 1))
        return self._directory / name if "/" not in name else None

    def write(self, name: str, offset: int, data: memoryview) -> bool:
        """Write a bucket of this node's processes to the cluster. Others may not write here."""
        if not name.startswith(CLUSTER_FILE):
            return False
        return self._buckets.write(name.replace(CLUSTER_FILE, REMOTE, 1), offset, data)

    def told(self, _body: bytes) -> None:
        """Ignore a message: other machines send none here."""

    def _work(self, process: TaskProcess) -> None:
        # The worker backs off, not the task: another node may be able to do it at once.
        queue = self._client.queue(queue_name(self._setup.name), ttl=TASK_TTL_SECONDS, backoff=0)
        peers: dict[str, BlockConnection] = {}
        failures = 0
        while True:
            try:
                with queue.take() as element:
                    ticket = msgspec.json.decode(element.value, type=Ticket)
                    if ticket.address not in peers:
                        peers[ticket.address] = BlockConnection(ticket.address, self._access)
                    self._serve(ticket.number, peers[ticket.address], process)
                failures = 0
            except StoppedError:
                # This node no longer takes part. Another one gets the task, which has not failed.
                for peer in peers.values():
                    peer.close()
                return
            except (QuorateError, BlockLost) as error:
                logger.warning("%s returned a task to the queue: %s", self._setup.node, error)
                peers.clear()
                time.sleep(backoff(FIRST_PAUSE_SECONDS, LARGEST_PAUSE_SECONDS, failures))
                failures += 1

    def _serve(self, number: int, caller: BlockConnection, process: TaskProcess) -> None:
        """Do a task, and send its outcome to the machine that asked for it."""
        encoded = caller.read(task_name(number))
        if not encoded:
            return
        path = self._directory / f"{next(self._numbers)}"
        try:
            given = msgspec.msgpack.decode(encoded, type=Served)
            task = check_task(self._with_files(given))
            if isinstance(task, SortRun):
                path.touch()
                task = msgspec.structs.replace(task, runs_path=str(path))
            answer = process.do(task)
            if isinstance(answer, TaskFailed):
                told_as = answer.message.replace(self._url + CLUSTER_FILE, REMOTE)
                answer = msgspec.structs.replace(answer, message=told_as)
            elif isinstance(given, SortBucket) and given.output_path.startswith(REMOTE):
                self._buckets.publish(given.output_path)
        except OSError as error:
            answer = TaskFailed.by(error)
        except (msgspec.DecodeError, InvalidRequest) as error:
            reason = f"the node refused a task: {error}; do both machines run the same release?"
            answer = TaskFailed(Reason.FILES, reason)
        outcome = Outcome(number, answer, f"{self._url}{path.name}", self._setup.node)
        caller.tell(msgspec.msgpack.encode(outcome))

    def _with_files(self, task: Served) -> Served:
        """Return a task that reads and writes the cluster's files through this process."""
        here, change = self._url + CLUSTER_FILE, msgspec.structs.replace
        if isinstance(task, SearchRun):
            return task
        if isinstance(task, SortBucket):
            return change(task, output_path=task.output_path.replace(REMOTE, here, 1))
        pieces = tuple(
            change(piece, path=piece.path.replace(REMOTE, here, 1))
            if piece.path.startswith(REMOTE)
            else piece
            for piece in task.run.pieces
        )
        return change(task, run=change(task.run, pieces=pieces))


def _process_count(job: Job) -> int:
    """Return how many tasks this machine does at once, with at most half of its memory."""
    half = machine_memory().total // 2
    return min(job.workers, cpu_count(), half // max(job.memory, job.budget))


def check_task(task: Served) -> Served:
    """Return a task if it names only files on other machines. Raises InvalidRequest otherwise."""
    if isinstance(task, SortRun):
        paths = [piece.path for piece in task.run.pieces]
    elif isinstance(task, SearchRun):
        paths = [task.runs_path]
    else:
        paths = [*task.sources, task.runs_path or SCHEME, task.output_path]
        assert len(task.sources) == len(task.segments)
    if not all(path.startswith(SCHEME) for path in paths):
        raise InvalidRequest("it refers to local files")
    return task
