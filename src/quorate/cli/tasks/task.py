"""List, retry and cancel background tasks, and manage their queues and schedules."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, Final

import msgspec

from quorate.cli.connection import with_client
from quorate.cli.exit_codes import EXIT_FAILED
from quorate.cli.options import Commands, add_command, add_commands, add_connection, new_parser
from quorate.cli.tasks.worker_program import load_program
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest, TaskMissing
from quorate.ledger.task_records import TASKS_MAX, TaskState
from quorate.tasks.info import QueueInfo, ScheduleInfo, TaskInfo
from quorate.tasks.tasks import Tasks

AT_ONCE: Final = 32
CALL_WIDTH: Final = 80
CHANGES: Final = {
    "retry": ("run failed or cancelled tasks again, or delayed ones now", ("failed",)),
    "cancel": ("cancel tasks; workers end those that run", ("delayed", "ready", "running")),
    "delete": ("delete tasks that are not running", ("succeeded", "failed", "cancelled")),
}
"""The help of each command, and the states that its filter matches without `--state`."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("task", __doc__ or "")
    commands = add_commands(parser)
    listing = _add(commands, "list", "list the newest tasks", "--state failed --queue mail")
    _add_filter(listing)
    listing.add_argument(
        "--limit", type=int, default=100, metavar="N", help="list at most N (default: %(default)s)"
    )
    info = _add(
        commands,
        "info",
        "show a task's call, tries, error and result",
        "mail-1a2ce4b5d9300d10fc436efa30",
    )
    info.add_argument("id", help="the task's id")
    for name, (short, states) in CHANGES.items():
        about = f"Give ids, or a filter. Without --state, a filter matches: {', '.join(states)}."
        change = _add(commands, name, short, f"--state {states[0]} --queue mail", about)
        change.add_argument("id", nargs="*", help="a task's id")
        _add_filter(change)
    _add_queue_commands(commands)
    _add(commands, "schedules", "list the schedules")
    about = "A worker whose code declares the schedule stores it again."
    unschedule = _add(commands, "unschedule", "delete a schedule", "nightly", about)
    unschedule.add_argument("name", help="the schedule's name")
    short = "list the tasks and schedules that a worker with these modules could not run"
    about = "Run it with the code of a new release before you deploy. Exits with 1 if it finds any."
    check = _add(commands, "check", short, "shop.tasks", about)
    check.add_argument("module", nargs="*", help="a module that you would pass to the worker")
    for command in commands.choices.values():
        add_connection(command)
    return parser


def _add(
    commands: Commands, name: str, short: str, example: str = "", about: str = ""
) -> argparse.ArgumentParser:
    example = f"quorate task {name} {example}".strip()
    return add_command(commands, name, short, about=about, example=example)


def _add_filter(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--queue", default="", help="only tasks of this queue")
    parser.add_argument(
        "--state", default="", choices=list(map(str, TaskState)), help="only tasks in this state"
    )
    parser.add_argument(
        "--search", default="", metavar="TEXT", help="only tasks with this in function or name"
    )


def _add_queue_commands(commands: Commands) -> None:
    _add(commands, "queues", "list the queues with their depth, workers and limits")
    pause = _add(commands, "pause", "let workers start no more tasks of a queue", "mail")
    resume = _add(commands, "resume", "let a paused queue run again", "mail")
    short = "replace the limits of a queue, for all workers together"
    about = "Limits that you leave out are removed."
    limit = _add(commands, "limit", short, "mail --rate 100 --per 60", about)
    for command in (pause, resume, limit):
        command.add_argument("queue", help="the queue's name")
    limit.add_argument("--concurrency", type=int, metavar="N", help="run at most N tasks at a time")
    limit.add_argument("--rate", type=float, metavar="N", help="start at most N tasks per second")
    limit.add_argument("--per", type=float, metavar="SECONDS", help="another period for --rate")
    limit.add_argument(
        "--max-tasks",
        type=int,
        metavar="N",
        help=f"refuse new tasks while N are stored, finished ones included (default: {TASKS_MAX})",
    )
    limit.add_argument("--reset", action="store_true", help="remove all limits")


def run(arguments: list[str]) -> int:
    """Run one `quorate task` command."""
    parsed = build_parser().parse_args(arguments)
    program = load_program(getattr(parsed, "module", ()))
    parsed.url = parsed.url or program.url

    async def body(client: AsyncClient) -> int:
        tasks = client.tasks
        for database in program.outboxes:
            tasks.add_outbox(database)
        match parsed.command:
            case "list":
                found = await tasks.find(
                    queue=parsed.queue, state=parsed.state, search=parsed.search, limit=parsed.limit
                )
                _print_all(found, _task_row, parsed)
            case "info":
                await _show(tasks, parsed)
            case "queues":
                _print_all(await tasks.queues(), _queue_row, parsed)
            case "pause" | "resume" | "limit":
                await _change_queue(tasks, parsed)
            case "schedules":
                _print_all(await tasks.schedules(), _schedule_row, parsed)
            case "unschedule":
                return await _unschedule(tasks, parsed)
            case "check":
                return await _check(tasks, parsed)
            case _:
                return await _change_tasks(tasks, parsed)
        return 0

    return with_client(parsed, body)


async def _show(tasks: Tasks, parsed: argparse.Namespace) -> None:
    info = await tasks.info(parsed.id)
    if parsed.json:
        _print_json(info)
        return
    fields = msgspec.structs.asdict(info) | {"duration": _seconds(info.duration)}
    for name, value in fields.items():
        if value not in (None, "", ()) and name not in {"error_class", "traceback"}:
            print(f"{name:<10} {_shown(value)}")
    if info.traceback:
        print("", *map(_shown, info.traceback.rstrip().split("\n")), sep="\n")


async def _change_tasks(tasks: Tasks, parsed: argparse.Namespace) -> int:
    """Retry, cancel or delete tasks. One that refuses does not keep the others from changing."""
    if bool(parsed.id) == bool(parsed.queue or parsed.state or parsed.search):
        raise InvalidRequest("give either ids, or a filter with --queue, --state or --search")
    ids = list(parsed.id)
    states: Sequence[str] = ()
    if not ids:
        states = (parsed.state,) if parsed.state else CHANGES[parsed.command][1]
    for state in states:
        ids += await tasks.ids(queue=parsed.queue, state=state, search=parsed.search)
    ids = list(dict.fromkeys(ids))
    counts = {"changed": 0, "refused": 0}

    async def change(task_id: str) -> None:
        try:
            # Workers go on meanwhile, so a task late in a long list may have changed.
            if states and (await tasks.info(task_id)).state not in states:
                return
            if await getattr(tasks, parsed.command)(task_id) is False:
                _refused(f"the task {task_id} has already finished", counts)
            else:
                counts["changed"] += 1
        except (TaskMissing, InvalidRequest) as error:
            if not (states and isinstance(error, TaskMissing)):
                _refused(error, counts)

    for start in range(0, len(ids), AT_ONCE):
        await asyncio.gather(*map(change, ids[start : start + AT_ONCE]))
    print(json.dumps(counts) if parsed.json else f"changed {counts['changed']} of {len(ids)} tasks")
    return EXIT_FAILED if counts["refused"] else 0


def _refused(reason: object, counts: dict[str, int]) -> None:
    counts["refused"] += 1
    print(f"quorate: {_shown(reason)}", file=sys.stderr)


async def _change_queue(tasks: Tasks, parsed: argparse.Namespace) -> None:
    if parsed.command == "limit":
        names = ("concurrency", "rate", "per", "max_tasks")
        limits = {name: value for name in names if (value := getattr(parsed, name)) is not None}
        if bool(limits) == parsed.reset:
            raise InvalidRequest("give either --concurrency, --rate or --max-tasks, or --reset")
        if "per" in limits and "rate" not in limits:
            raise InvalidRequest("--per needs --rate")
        await tasks.limit(parsed.queue, **limits)
    else:
        await (tasks.pause if parsed.command == "pause" else tasks.resume)(parsed.queue)
    _print_all([x for x in await tasks.queues() if x.name == parsed.queue], _queue_row, parsed)


async def _unschedule(tasks: Tasks, parsed: argparse.Namespace) -> int:
    if not await tasks.unschedule(parsed.name):
        print(f"quorate: there is no schedule {parsed.name!r}", file=sys.stderr)
        return EXIT_FAILED
    if parsed.json:
        _print_json({"name": parsed.name})
    return 0


async def _check(tasks: Tasks, parsed: argparse.Namespace) -> int:
    misfits = await tasks.check()
    _print_all(misfits, lambda x: {"ID": x.id, "STATE": x.phase, "REASON": x.reason}, parsed)
    if not misfits and not parsed.json:
        print("this code can run all unfinished tasks and all schedules")
    return EXIT_FAILED if misfits else 0


def _task_row(task: TaskInfo) -> dict[str, object]:
    return {
        "ID": task.id,
        "CREATED": task.created,
        "STATE": task.state,
        "TRIES": task.tries,
        "DURATION": _seconds(task.duration),
        "CALL": _call(task),
    }


def _queue_row(queue: QueueInfo) -> dict[str, object]:
    return {
        "QUEUE": queue.name,
        "READY": queue.ready,
        "DELAYED": queue.delayed,
        "RUNNING": queue.running,
        "FAILED": queue.failed,
        "OLDEST": _seconds(queue.oldest_wait if queue.ready else None),
        "WORKERS": queue.workers,
        "CONCURRENCY": queue.concurrency,
        "RATE": queue.rate and f"{queue.rate:g}/s",
        "MAX TASKS": queue.max_tasks,
        "PAUSED": "yes" if queue.paused else "no",
    }


def _schedule_row(schedule: ScheduleInfo) -> dict[str, object]:
    cron = f"{schedule.cron} ({schedule.zone})"
    return {
        "NAME": schedule.name,
        "QUEUE": schedule.queue,
        "WHEN": f"every {_seconds(schedule.every)}" if schedule.every else cron,
        "NEXT": schedule.next_tick,
        "CALL": _call(schedule),
    }


def _call(info: TaskInfo | ScheduleInfo) -> str:
    cut = "..." if len(info.arguments) > CALL_WIDTH else ""
    return f"{info.function}({info.arguments[:CALL_WIDTH]}{cut})"


def _seconds(seconds: float | None) -> str | None:
    return None if seconds is None else f"{seconds:.10g} s"


def _print_all[Item](
    items: Sequence[Item], row_of: Callable[[Item], dict[str, object]], parsed: argparse.Namespace
) -> None:
    """Print a line of JSON for each item, or a table."""
    if parsed.json:
        for item in items:
            _print_json(item)
    elif items:
        rows = [list(row_of(items[0])), *([*map(_shown, row_of(x).values())] for x in items)]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        for row in rows:
            print("  ".join(map(str.ljust, row, widths, strict=False)).rstrip())


def _print_json(item: Any) -> None:
    # Unlike msgspec, `json` also escapes the control characters above ASCII.
    print(json.dumps(msgspec.to_builtins(item)))


def _shown(value: object) -> str:
    """Return a value as one line. Control characters are escaped, since a terminal obeys them."""
    if isinstance(value, datetime):
        return f"{value.astimezone():%Y-%m-%d %H:%M:%S}"
    text = "-" if value is None else str(value)
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)
