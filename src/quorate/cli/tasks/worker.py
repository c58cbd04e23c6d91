"""Run a worker: background tasks, schedules, queued plans and the recovery of transactions."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final

from quorate.cli.connection import with_client
from quorate.cli.options import add_cluster, add_timeout, new_parser
from quorate.cli.tasks.worker_program import Program, load_program, log_to_stderr
from quorate.client.async_client import AsyncClient
from quorate.errors import ConfigurationError, InvalidRequest, PermissionDenied, UnsupportedByEngine
from quorate.platforms.processes import HAS_PROCESS_GROUPS, cpu_count
from quorate.runtime.concurrency.tasks import ended, wait_for_one
from quorate.tasks.definition import declarations
from quorate.tasks.worker.membership import outlast
from quorate.tasks.worker.worker import GRACE_SECONDS, declared_queues
from quorate.transactions.enlisting.engines import is_django_configured
from quorate.transactions.steps.processes import PoolOptions, ProcessPool
from quorate.transactions.takeover.recovery import AT_ONCE

AT_ONCE_IN_DJANGO: Final = 20
LEVELS: Final = ("debug", "info", "warning", "error")

logger: logging.Logger = logging.getLogger("quorate.worker")


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "worker",
        f"{__doc__}\n\nYour functions run in child processes. SIGTERM or Ctrl-C lets running tasks "
        "finish;\na second one ends them, and hands them to other workers.",
        example="quorate worker shop.tasks --queues mail,default --concurrency 8",
    )
    add_program(parser)
    parser.add_argument(
        "--queues",
        type=lambda text: [each.strip() for each in text.split(",") if each.strip()],
        default=[],
        metavar="A,B",
        help="the queues to serve (default: `default`, and those of the modules' tasks)",
    )
    parser.add_argument(
        "--concurrency",
        type=int,
        default=cpu_count(),
        metavar="N",
        help="run up to N tasks at a time (default: the number of CPUs)",
    )
    parser.add_argument(
        "--tasks-per-process",
        type=int,
        default=0,
        metavar="N",
        help="replace a child process after N tasks, for code that leaks memory",
    )
    parser.add_argument(
        "--grace",
        type=float,
        default=GRACE_SECONDS,
        metavar="SECONDS",
        help="how long running tasks may take when the worker stops (default: %(default)s)",
    )
    parser.add_argument(
        "--outbox",
        action="append",
        default=[],
        metavar="URL",
        help="a database in whose transactions tasks are started, unless it is the store's own, "
        "Django's, or that of a SQLAlchemy engine in the modules; can be repeated",
    )
    parser.add_argument(
        "--only-tasks", action="store_true", help="leave plans and transactions to other workers"
    )
    parser.add_argument("--log-level", choices=LEVELS, default="info", help="`info` logs each task")
    add_cluster(parser)
    add_timeout(parser)
    return parser


def add_program(parser: argparse.ArgumentParser) -> None:
    """Add the options that say which code a worker runs, and where."""
    parser.add_argument(
        "module", nargs="*", help="a module to import first, with your functions and engines"
    )
    parser.add_argument(
        "--at-once",
        type=int,
        metavar="N",
        help=f"run up to N plans and finish up to N other transactions concurrently ({AT_ONCE}, "
        f"or {AT_ONCE_IN_DJANGO} with Django, where each step needs a database connection)",
    )
    parser.add_argument(
        "--processes",
        type=int,
        metavar="N",
        help="share N child processes, with a thread for each blocking call; 0 runs everything in "
        "the worker itself (default: one for each running task, and one for each CPU for plans)",
    )


def run(arguments: list[str]) -> int:
    """Run a worker until it is stopped."""
    parsed = build_parser().parse_args(arguments)
    if parsed.concurrency < 1 or parsed.tasks_per_process < 0:
        raise InvalidRequest("--concurrency and --tasks-per-process must be at least 1")
    program = load_program(parsed.module)
    parsed.url = parsed.url or program.url
    log_to_stderr(getattr(logging, parsed.log_level.upper()))

    async def body(client: AsyncClient) -> int:
        duties = [] if parsed.only_tasks else [run_transactions(client, parsed, program)]
        duties.append(_run_tasks_if_allowed(client, parsed, program))
        await _run_all([asyncio.create_task(each) for each in duties])
        return 0

    return with_client(parsed, body)


async def _run_tasks_if_allowed(
    client: AsyncClient, parsed: argparse.Namespace, program: Program
) -> None:
    """A program that has only plans needs neither an engine nor a permission for tasks."""
    try:
        await _run_tasks(client, parsed, program)
    except (PermissionDenied, UnsupportedByEngine) as error:
        if parsed.queues or parsed.only_tasks or declarations or program.queues:
            raise
        logger.info("this worker runs no tasks: %s", error)
        await asyncio.Event().wait()


async def _run_tasks(client: AsyncClient, parsed: argparse.Namespace, program: Program) -> None:
    queues = parsed.queues or list(dict.fromkeys((*declared_queues(), *program.queues)))
    for database in (*program.outboxes, *parsed.outbox):
        client.tasks.add_outbox(database)
    for queue, limits in program.limits.items():
        if queue in queues:
            await outlast(partial(client.tasks.limit, queue, **limits))
    size = parsed.concurrency if parsed.processes is None else parsed.processes
    options = PoolOptions(size, size < parsed.concurrency, parsed.tasks_per_process)
    async with _children(parsed, options) as pool:
        if pool is not None:
            client.tasks.use_executor(pool)
        logger.info(
            "running up to %d tasks at a time from %s", parsed.concurrency, ", ".join(queues)
        )
        working = client.tasks.work(*queues, concurrency=parsed.concurrency, grace=parsed.grace)
        await (working if pool is None else _unless_broken(working, pool))


async def _unless_broken(working: Coroutine[Any, Any, None], pool: ProcessPool) -> None:
    """Stop working once no child starts any more, so that healthy workers get the tasks."""
    caller = asyncio.current_task()
    assert caller is not None
    watching = asyncio.create_task(pool.is_broken.wait())
    watching.add_done_callback(lambda _: watching.cancelled() or caller.cancel())
    try:
        await working
    except asyncio.CancelledError:
        if not pool.is_broken.is_set():
            raise
        raise ConfigurationError(
            "the worker's child processes can't import the program: see their output above. If a "
            "module can be imported only once, use --processes 0"
        ) from None
    finally:
        watching.cancel()


async def run_transactions(
    client: AsyncClient, parsed: argparse.Namespace, program: Program
) -> None:
    """Run plans and recover transactions, until this is cancelled."""
    usual = AT_ONCE_IN_DJANGO if is_django_configured() else AT_ONCE
    at_once = usual if parsed.at_once is None else parsed.at_once
    for each in program.resources:
        client.transactions.add(each)
    size = min(cpu_count(), at_once) if parsed.processes is None else parsed.processes
    # Programs from before there were children may not be fit for a second import.
    async with _children(parsed, PoolOptions(size, falls_back=True)) as pool:
        if pool is not None:
            client.transactions.use_executor(pool)
        logger.info("the worker is running plans and recovering transactions on %s", client.url)
        try:
            await client.transactions.work(at_once=at_once)
        finally:
            await client.transactions.close()  # it waits for the steps in the children


async def _run_all(duties: Sequence[asyncio.Task[None]]) -> None:
    """Wait until a duty fails or a signal comes, and stop all. Each further signal hurries them."""
    with suppress(asyncio.CancelledError):
        await wait_for_one(None, *duties)
    logger.info("the worker is stopping")
    while not all(each.done() for each in duties):
        for each in duties:
            each.cancel()
        with suppress(asyncio.CancelledError):
            for each in duties:
                await ended(each)
    for error in filter(None, [each.exception() for each in duties if not each.cancelled()]):
        raise error


@asynccontextmanager
async def _children(
    parsed: argparse.Namespace, options: PoolOptions
) -> AsyncIterator[ProcessPool | None]:
    """Provide a pool of child processes, or None if the functions run in this process."""
    if options.size < 1 or not HAS_PROCESS_GROUPS:
        yield None
        return
    # So that `Client()` in a function reaches the worker's store.
    environment = {**os.environ, **({"QUORATE_URL": parsed.url} if parsed.url else {})}
    command = [sys.executable, "-m", "quorate.cli.tasks.worker_child", *parsed.module]
    pool = ProcessPool(command, environment, options)
    try:
        yield pool
    finally:
        await pool.close()
