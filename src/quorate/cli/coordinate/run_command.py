"""Runs the command after "--" as a process, also while a lock or another claim is held.

A command that runs under a claim finds the fencing token in QUORATE_FENCING_TOKEN. If the claim is
lost, the command gets SIGTERM, and SIGKILL after `supervisor.LOST_SECONDS`.

Invariant: no process of the command outlives the claim. They all run below a `supervisor`, which
ends when the last of them has. Signals are passed on to them, and the claim is released afterwards.
If this process is killed, or suspended until the claim expires, the supervisor ends them.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from typing import Final

from quorate.cli.connection import with_client
from quorate.cli.options import DEADLINE_SECONDS, add_cluster, new_parser
from quorate.client.async_client import AsyncClient
from quorate.errors import LockTimeout
from quorate.platforms import clocks, signals, supervisor, support
from quorate.recipes import Claim, HeldLock
from quorate.recipes.leases import MARGIN, Hold

EXIT_LOST: Final = 75
"""The claim was lost. The other codes are those of shells."""
GRACE_SECONDS: Final = 8.0
"""How long a command may take to end after a signal. Docker kills everything after ten."""
SIGNALS: Final = signals.named("SIGTERM", "SIGHUP", "SIGINT", "SIGQUIT")


def split_command(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Return the arguments before "--", and the command after it."""
    if "--" not in arguments:
        return arguments, []
    place = arguments.index("--")
    return arguments[:place], arguments[place + 1 :]


def need_supervisor() -> None:
    """Raise ConfigurationError on a system that can't run a `SupervisedCommand`."""
    support.need_unix('a command after "--"', "the same recipe in a Python program")


class SupervisedCommand:
    """A command, which gets the signals that this process gets. It is stopped if `hold` is lost."""

    def __init__(
        self, command: list[str], environment: Mapping[str, str], hold: Hold | None = None
    ) -> None:
        self._command = command
        self._environment = {**supervisor.given_environment(), **environment}
        self._hold = hold
        self._marker = supervisor.new_marker()
        self._orders = -1
        self._shares_group = False
        self.stopped = False
        """Whether it was asked to end."""
        self.stopped_by: int = signal.SIGTERM
        """The signal that asked for it."""

    async def run(self, given: bytes | None = None) -> int:
        """Run it until all of its processes have ended, and return its exit code as shells do.

        `given` is written to its standard input.
        """
        program = self._command[0]
        if "/" in program and not os.path.lexists(program):  # noqa: ASYNC240  one stat
            print(f"quorate: can't run {program}: there is no such file", file=sys.stderr)
            return supervisor.EXIT_NOT_FOUND
        loop = asyncio.get_running_loop()
        with ExitStack() as stack:
            orders, self._orders = os.pipe()
            stack.callback(os.close, orders)
            stack.callback(os.close, self._orders)
            os.set_blocking(self._orders, False)
            for number in SIGNALS:
                if signal.getsignal(number) is not signal.SIG_IGN:
                    loop.add_signal_handler(number, self._pass_on, number)
                    stack.callback(loop.remove_signal_handler, number)
            if self._hold is not None:
                stack.callback(asyncio.ensure_future(self._watch(self._hold)).cancel)
            # If the supervisor is killed, its orphans come here, or else the marker finds them.
            others = supervisor.descendants()
            supervisor.adopt_orphans(enabled=not self._marker)
            stack.callback(supervisor.adopt_orphans, enabled=False)
            code = await self._supervise(orders, given)
            if code < 0:
                await _kill_orphans(others, self._marker)
            return supervisor.exit_code(code)

    async def _supervise(self, orders: int, given: bytes | None) -> int:
        assert clocks.WITH_SLEEP is not None
        # Only the terminal's foreground group may read from it, and gets Ctrl-C and Ctrl-Z.
        group = os.getpgrp() if given is None and os.isatty(0) else 0
        os.set_inheritable(orders, True)  # noqa: FBT003  it takes no keyword
        source, sink = (None, None) if given is None else os.pipe()
        with ExitStack() as stack:
            if sink is not None:
                stack.callback(_feed(sink, given or b""))
            try:
                process = await asyncio.create_subprocess_exec(
                    *supervisor.command_line(orders, group, clocks.WITH_SLEEP, self._marker),
                    *self._command,
                    env=self._environment,
                    stdin=source,
                    close_fds=False,
                )
            finally:
                if source is not None:
                    os.close(source)
            self._shares_group = bool(group)
            return await process.wait()

    async def _watch(self, hold: Hold) -> None:
        """Send the claim's expiry time to the supervisor, and stop the command if it is lost."""
        # The client distrusts a lease this much before its end, so it usually acts first.
        margin = hold.lease.ttl * MARGIN
        while not hold.lost:
            self._order(0, hold.remaining + margin / 2)
            with suppress(TimeoutError):
                async with asyncio.timeout(margin / 4):
                    await hold.wait_lost()
        self.stopped = True
        self._order(signal.SIGTERM, supervisor.LOST_SECONDS)

    def _pass_on(self, number: signal.Signals) -> None:
        self.stopped, self.stopped_by = True, number
        # Ctrl-C went to the command as well: only wait for it.
        if not (number is signal.SIGINT and self._shares_group and _is_in_foreground()):
            self._order(number, GRACE_SECONDS)

    def _order(self, number: int, seconds: float) -> None:
        with suppress(BlockingIOError):  # the supervisor is suspended, and the pipe is full
            os.write(self._orders, b"%d %f\n" % (number, clocks.with_sleep_ns() / 1e9 + seconds))


def _feed(descriptor: int, data: bytes) -> Callable[[], None]:
    """Write to a pipe in the background, and close it. Return a function that ends this early.

    A command need not read its input: the streams of asyncio would log that as an error.
    """
    loop, rest = asyncio.get_running_loop(), memoryview(data)
    pipe = os.fdopen(descriptor, "wb", buffering=0)

    def close() -> None:
        if not pipe.closed:
            loop.remove_writer(descriptor)
            pipe.close()

    def write() -> None:
        nonlocal rest
        try:
            rest = rest[pipe.write(rest) or 0 :]
        except BrokenPipeError:
            rest = rest[:0]
        if not rest:
            close()

    os.set_blocking(descriptor, False)
    loop.add_writer(descriptor, write)
    return close


async def _kill_orphans(others: Mapping[int, bool], marker: str) -> None:
    """Kill what a dead supervisor has left: all descendants but `others` and their children."""
    family = supervisor.Family(marker)
    while marker and (members := await asyncio.to_thread(family.members)):
        supervisor.send(members, signal.SIGKILL)
    while not all((left := supervisor.descendants(without=others)).values()):
        supervisor.send(left, signal.SIGKILL)
        await asyncio.sleep(supervisor.POLL_SECONDS)


def _is_in_foreground() -> bool:
    """Return True if this process gets the signals of the keys of a terminal."""
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False


def held_command_parser(
    command: str, about: str, *, options: str, example: str
) -> argparse.ArgumentParser:
    """Return the parser of a command that runs another one while it holds a claim."""
    parser = new_parser(command, about, example=f"quorate {command} {example}")
    parser.usage = f"quorate {command} NAME {options}[--ttl S] [--timeout S] -- COMMAND..."
    parser.add_argument("name", nargs="?", default="", help="the name; its keys begin with NAME/")
    parser.add_argument(
        "--ttl",
        type=float,
        default=10.0,
        metavar="SECONDS",
        help="if this process dies, others can take over after this time (default: %(default)s)",
    )
    parser.add_argument(
        "--timeout",
        dest="wait_timeout",
        type=float,
        metavar="SECONDS",
        help="give up after this time, with exit code 3; 0 tries once (default: wait forever)",
    )
    # `--timeout` is the waiting time here: single calls keep the usual limit.
    parser.set_defaults(timeout=DEADLINE_SECONDS)
    add_cluster(parser)
    return parser


def run_while_held(
    parser: argparse.ArgumentParser,
    arguments: list[str],
    make: Callable[[AsyncClient, argparse.Namespace], Claim],
    environment: Mapping[str, str],
) -> int:
    """Run the command after "--" while holding the claim; return its exit code, or EXIT_LOST.

    `environment` has additional variables for it, in which {name} is the claim's name.
    """
    arguments, command = split_command(arguments)
    if not command:
        if {"-h", "--help"}.intersection(arguments):
            parser.parse_args(["--help"] if "--help" in arguments else arguments)
        parser.error(
            f'write "--" before the command to run: {parser.prog} NAME -- COMMAND ARGUMENT...'
        )
    parsed = parser.parse_args(arguments)
    if getattr(parsed, "list", False):
        parser.error("--list runs no command")
    if not parsed.name:
        parser.error(f"the name is missing: {parser.prog} NAME -- COMMAND ARGUMENT...")
    need_supervisor()
    variables = {key: text.format(name=parsed.name) for key, text in environment.items()}

    async def body(client: AsyncClient) -> int:
        claim = make(client, parsed)
        held = await _acquire(claim, parsed.wait_timeout)
        try:
            return await _run_held(claim.kind, held, command, variables)
        finally:
            await claim.release()

    return with_client(parsed, body)


async def _run_held(
    kind: str, held: HeldLock, command: list[str], variables: Mapping[str, str]
) -> int:
    environment = {**variables, "QUORATE_FENCING_TOKEN": str(held.token)}
    code = await SupervisedCommand(command, environment, held).run()
    if held.lost:
        message = f"quorate: the {kind} {held.name!r} was lost, so the command was stopped"
        print(message, file=sys.stderr)
        return EXIT_LOST
    return code


async def _acquire(claim: Claim, wait_timeout: float | None) -> HeldLock:
    if wait_timeout is None or wait_timeout > 0:
        return await claim.acquire(timeout=wait_timeout)
    held = await claim.try_acquire()
    if held is None:
        raise LockTimeout(f"the {claim.kind} is not free: use a larger --timeout to wait for it")
    return held
