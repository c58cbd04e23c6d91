"""Runs the command after "--" as a process, also while a lock or another claim is held.

A command that runs under a claim finds the fencing token in QUORATE_FENCING_TOKEN. If the claim is
lost, the command gets SIGTERM, and SIGKILL after `LOST_SECONDS`.

Law: the command never outlives the claim. SIGTERM, SIGHUP and SIGINT go to the command, and the
claim is released when it has ended. If this process is killed, Linux kills the command, too.
"""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from quorate.cli.connection import with_client
from quorate.cli.options import DEADLINE_SECONDS, add_cluster, new_parser
from quorate.client.async_client import AsyncClient
from quorate.errors import LockTimeout
from quorate.recipes import Claim, HeldLock

EXIT_LOST: Final = 75
"""The claim was lost. The other codes are those of shells."""
EXIT_NOT_FOUND: Final = 127
EXIT_NOT_RUN: Final = 126
LOST_SECONDS: Final = 2.0
"""How long a command may take to end once its claim is lost: another client may have it."""
GRACE_SECONDS: Final = 8.0
"""How long a command may take to end after a signal. Docker kills everything after ten."""
LOOK_SECONDS: Final = 0.05
SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT)
PARENT_DEATH_SIGNAL: Final = 1
"""An option of Linux's prctl(2)."""
_prctl: Final = ctypes.CDLL(None).prctl


def split_command(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Return the arguments before "--", and the command after it."""
    if "--" not in arguments:
        return arguments, []
    place = arguments.index("--")
    return arguments[:place], arguments[place + 1 :]


class RunningCommand:
    """A command that runs. It gets the signals that this process gets."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._kill: asyncio.TimerHandle | None = None
        self.stopped = False
        """Whether it was asked to end."""

    @classmethod
    async def start(
        cls, command: list[str], environment: Mapping[str, str], *, given: bool = False
    ) -> RunningCommand | int:
        """Start a command. If it can't be started, print why and return a shell's exit code.

        With `given`, `wait` writes to its standard input.
        """
        try:
            process = await asyncio.create_subprocess_exec(
                *command,
                env={**os.environ, **environment},
                stdin=PIPE if given else None,
                preexec_fn=_prepare,
            )
        except OSError as error:
            print(f"quorate: can't run {command[0]}: {error}", file=sys.stderr)
            return EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_NOT_RUN
        return cls(process)

    async def wait(self, given: bytes | None = None) -> int:
        """Wait until the command has ended, and return its exit code as shells do."""
        loop = asyncio.get_running_loop()
        heeded = [each for each in SIGNALS if signal.getsignal(each) is not signal.SIG_IGN]
        for number in heeded:
            loop.add_signal_handler(number, self._pass_on, number)
        try:
            await self._process.communicate(given)
            if self.stopped:
                await self._end_children()
        finally:
            if self._kill is not None:
                self._kill.cancel()
            for number in heeded:
                loop.remove_signal_handler(number)
        code = self._process.returncode or 0
        return code if code >= 0 else 128 - code

    def end(self, number: signal.Signals, seconds: float) -> None:
        """Send a signal, and kill the command if it has not ended some seconds later."""
        self.stopped = True
        self._send(number)
        if self._kill is None:
            loop = asyncio.get_running_loop()
            self._kill = loop.call_later(seconds, self._send, signal.SIGKILL)

    def _pass_on(self, number: signal.Signals) -> None:
        if number is signal.SIGINT and _has_terminal():
            # Ctrl-C went to the command as well: only wait for it.
            self.stopped = True
            return
        self.end(number, GRACE_SECONDS)

    def _send(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            if _has_terminal():
                os.kill(self._process.pid, number)
            else:
                os.killpg(self._process.pid, number)

    async def _end_children(self) -> None:
        """Wait for the processes that the command started, and kill those that don't end."""
        if _has_terminal():
            return
        deadline = asyncio.get_running_loop().time() + LOST_SECONDS
        with suppress(ProcessLookupError):
            while True:
                late = asyncio.get_running_loop().time() > deadline
                os.killpg(self._process.pid, signal.SIGKILL if late else 0)
                await asyncio.sleep(LOOK_SECONDS)


def _has_terminal() -> bool:
    """Return True if a person at a terminal sees the command, which then shares our signals."""
    return sys.stdin is not None and sys.stdin.isatty()


def _prepare() -> None:
    """Prepare the new process. Without a terminal, its children can be signalled together."""
    _prctl(PARENT_DEATH_SIGNAL, signal.SIGKILL)
    if not os.isatty(0):
        os.setpgid(0, 0)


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
        help="if this process dies, others can go on after this time (default: %(default)s)",
    )
    parser.add_argument(
        "--timeout",
        dest="patience",
        type=float,
        metavar="SECONDS",
        help="stop waiting after this time, with exit code 3; 0: try once (default: wait for ever)",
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
            parser.parse_args(["--help"])
        parser.error(
            f'write "--" before the command to run: {parser.prog} NAME -- COMMAND ARGUMENT...'
        )
    parsed = parser.parse_args(arguments)
    if not parsed.name:
        parser.error(f"the name is missing: {parser.prog} NAME -- COMMAND ARGUMENT...")
    variables = {key: text.format(name=parsed.name) for key, text in environment.items()}

    async def body(client: AsyncClient) -> int:
        claim = make(client, parsed)
        held = await _acquire(claim, parsed.patience)
        try:
            return await _run_held(claim.kind, held, command, variables)
        finally:
            await claim.release()

    return with_client(parsed, body)


async def _run_held(
    kind: str, held: HeldLock, command: list[str], variables: Mapping[str, str]
) -> int:
    environment = {**variables, "QUORATE_FENCING_TOKEN": str(held.token)}
    running = await RunningCommand.start(command, environment)
    if isinstance(running, int):
        return running
    lost = asyncio.ensure_future(held.wait_lost())
    lost.add_done_callback(
        lambda done: None if done.cancelled() else running.end(signal.SIGTERM, LOST_SECONDS)
    )
    try:
        code = await running.wait()
    finally:
        lost.cancel()
    if held.lost:
        message = f"quorate: the {kind} {held.name!r} was lost, so the command was stopped"
        print(message, file=sys.stderr)
        return EXIT_LOST
    return code


async def _acquire(claim: Claim, patience: float | None) -> HeldLock:
    if patience is None or patience > 0:
        return await claim.acquire(timeout=patience)
    held = await claim.try_acquire()
    if held is None:
        raise LockTimeout(f"the {claim.kind} is not free: use a larger --timeout to wait for it")
    return held
