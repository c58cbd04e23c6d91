"""The entry point of `quorate`: finds the command, runs it, and turns errors into exit codes.

0: done. 1: failed. 2: wrong usage. 3: no answer in time. A command's module is imported only when
the command is used, so that `quorate --help` stays fast.
"""

from __future__ import annotations

import gc
import importlib
import logging
import os
import re
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from quorate.cli import commands
from quorate.cli.exit_codes import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_MISUSE,
    EXIT_UNAVAILABLE,
    EXIT_UNREAD,
    SHORT_HELP,
)
from quorate.errors import (
    ConfigurationError,
    InvalidRequest,
    LockTimeout,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.loading import LazyModule
from quorate.platforms import standard_streams

if TYPE_CHECKING:  # for the import rules
    import quorate.cli.shell.completion  # noqa: F401  for the import rules

GROUPS: Final = {
    **commands.GROUPS,
    "Set up your shell": {
        "completion": (LazyModule("quorate.cli.shell.completion"), commands.COMPLETION)
    },
}
"""The commands by purpose, as the help and the reference list them."""

COMMANDS: Final = {name: command for group in GROUPS.values() for name, command in group.items()}
"""For each command its module, with `build_parser()` and `run(arguments) -> exit code`."""

SHARED_OPTIONS: Final = (
    "--url",
    "--user",
    "--timeout",
    "--json",
    "--tls-certificate",
    "--tls-key",
    "--tls-authority",
)
"""The options that `options.add_connection` adds; argparse, which that needs, is slow to load."""

LAST_STANDARD_DESCRIPTOR: Final = 2


def main() -> None:
    """Run the command line and exit with its code."""
    _reserve_standard_descriptors()
    standard_streams.buffer_output()
    standard_streams.use_utf8()
    try:
        code = run(sys.argv[1:])
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError as error:
        if not standard_streams.is_unread(error):
            raise
        code = _stop_writing()
    sys.exit(code)


def _reserve_standard_descriptors() -> None:
    """Open /dev/null for closed standard streams: a socket or a log would take their numbers."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= LAST_STANDARD_DESCRIPTOR:
        os.set_inheritable(descriptor, True)  # noqa: FBT003  it takes no keyword
    os.close(descriptor)


def run(arguments: list[str]) -> int:
    """Run one command and return its exit code."""
    if arguments[:1] == ["help"]:
        arguments = [*arguments[1:2], "--help"]
    arguments = _options_last(arguments)
    if arguments[:1] == ["-h"] and arguments[2:]:
        return _fail(SHORT_HELP, EXIT_MISUSE)
    if not arguments or arguments[0] in ("-h", "--help"):
        print(_overview())
        return 0 if arguments else EXIT_MISUSE
    if arguments[0] == "--version":
        print(importlib.import_module("importlib.metadata").version("quorate"))
        return 0
    command = COMMANDS.get(arguments[0])
    if command is None:
        difflib = importlib.import_module("difflib")
        similar = difflib.get_close_matches(arguments[0], COMMANDS, n=1)
        from quorate.store.credentials import without_password

        shown = without_password(arguments[0])
        hint = f"did you mean {similar[0]}?" if similar else "see quorate --help"
        print(f"quorate: there is no command {shown!r}: {hint}", file=sys.stderr)
        return EXIT_MISUSE
    if refusal := commands.refusal_of(arguments[0]):
        return _refuse(refusal, command[1], arguments)
    return _run_command(command[0], arguments[1:])


def _refuse(refusal: str, about: str, arguments: list[str]) -> int:
    """Say that a command does not run on this system. That is also its help."""
    if {"-h", "--help"}.isdisjoint(arguments):
        return _fail(refusal, EXIT_MISUSE)
    print(f"quorate {arguments[0]}: {about}\n\n{refusal}")
    return 0


def _run_command(module: LazyModule, arguments: list[str]) -> int:
    """Run a command; print an error that it raises as one line, and return the exit code."""
    code = EXIT_FAILED
    # Without this, Python prints warnings beside the command's own errors.
    logging.getLogger("quorate").addHandler(logging.NullHandler())
    try:
        code = _import(module).run(arguments)
    except (Unavailable, OutcomeUnknown, LockTimeout) as error:
        code = _fail(error, EXIT_UNAVAILABLE)
    except (ConfigurationError, InvalidRequest) as error:
        code = _fail(error, EXIT_MISUSE)
    except QuorateError as error:
        code = _fail(error, EXIT_FAILED)
    except KeyboardInterrupt:
        code = EXIT_INTERRUPTED
    except UnicodeEncodeError as error:
        code = _fail(f"the text is not valid {error.encoding}: {error.reason}", EXIT_MISUSE)
    except OSError as error:
        about = f"{error.filename}: {error.strerror}" if error.filename else error
        code = _stop_writing() if standard_streams.is_unread(error) else _fail(about, EXIT_FAILED)
    return code


def _import(module: LazyModule) -> Any:
    """Import a command. Garbage collection is off meanwhile: its objects stay in use."""
    gc.disable()
    try:
        return module.load()
    finally:
        gc.freeze()
        gc.enable()


def _fail(error: object, code: int) -> int:
    text = str(error)
    # A URL that was given in the place of a name or a path is quoted as one.
    for login in filter(None, (re.search(r"://[^/:@]*(:.+)@", each) for each in sys.argv)):
        text = text.replace(f"{login[1]}@", "@")
    print(f"quorate: {text}", file=sys.stderr)
    return code


def _stop_writing() -> int:
    """Drop the rest of the output, so that Python does not fail with it at its end."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return EXIT_UNREAD


def _options_last(arguments: list[str]) -> list[str]:
    """Move options that stand before a command behind its arguments.

    A command such as `kv` has commands of its own: options that all have may stand before these.
    """
    place = _end_of_options(arguments, lambda _: True)
    if place >= len(arguments) or arguments[place] not in COMMANDS:
        return arguments
    rest = arguments[place + 1 :]
    end = rest.index("--") if "--" in rest else len(rest)
    start = min(end, _end_of_options(rest, SHARED_OPTIONS.__contains__))
    return [arguments[place], *rest[start:end], *arguments[:place], *rest[:start], *rest[end:]]


def _end_of_options(arguments: list[str], may_be: Callable[[str], bool]) -> int:
    """Return the place after the options with these names at the beginning."""
    place = 0
    while place < len(arguments) and arguments[place].startswith("-"):
        name, equals, _ = arguments[place].partition("=")
        if not may_be(name):
            break
        place += 1 if equals or name == "--json" else 2
    return place


def _overview() -> str:
    lines = ["usage: quorate COMMAND [OPTION...]"]
    for purpose, group in GROUPS.items():
        lines += ["", f"{purpose}:"]
        lines += [f"  {name:<13} {about}" for name, (_, about) in group.items()]
    lines += [
        "",
        "Run quorate COMMAND --help for details. Commands connect to the cluster at --url or",
    ]
    lines += ["QUORATE_URL. The default is the cluster of `quorate dev`."]
    return "\n".join(lines)
