"""Gets the key of a backup or a snapshot. It is never an argument, which all users could see."""

from __future__ import annotations

import argparse
import getpass
import os
import sys
from pathlib import Path
from typing import Final

from quorate.errors import ConfigurationError

KEY_FILE: Final = "QUORATE_BACKUP_KEY_FILE"
PASSPHRASE: Final = "QUORATE_BACKUP_PASSPHRASE"  # noqa: S105  the name of a variable


def add_key(parser: argparse.ArgumentParser) -> None:
    """Add the options that turn on encryption."""
    sources = parser.add_mutually_exclusive_group()
    sources.add_argument(
        "--key-file",
        metavar="FILE",
        help="encrypt or decrypt with the key or passphrase in this file "
        f"(default: ${KEY_FILE}, or the passphrase in ${PASSPHRASE})",
    )
    sources.add_argument("--ask-passphrase", action="store_true", help="prompt for it instead")


def passphrase_of(arguments: argparse.Namespace) -> bytes | None:
    """Return the passphrase that the options or the environment give, or None."""
    if arguments.ask_passphrase:
        return ask("passphrase", twice=arguments.command == "save")
    if arguments.key_file is not None:
        return read_key_file(arguments.key_file)
    if KEY_FILE in os.environ and PASSPHRASE in os.environ:
        raise ConfigurationError(f"both {KEY_FILE} and {PASSPHRASE} are set: unset one")
    # An empty variable is refused: it is a secret that did not arrive, not a wish for plain text.
    if PASSPHRASE in os.environ:
        return _not_empty(os.fsencode(os.environ[PASSPHRASE]), PASSPHRASE)
    return read_key_file(os.environ[KEY_FILE]) if KEY_FILE in os.environ else None


def read_key_file(path: str) -> bytes:
    """Return the content of a file, without the line end that editors add."""
    try:
        return _not_empty(Path(path).read_bytes().rstrip(b"\r\n"), f"the key file {path!r}")
    except OSError as error:
        raise ConfigurationError(f"can't read the key file {path!r}: {error.strerror}") from error


def ask(what: str, *, twice: bool) -> bytes:
    """Prompt for a passphrase. A mistyped new one would make the backup useless."""
    if not sys.stdin.isatty():
        raise ConfigurationError(f"there is no terminal to ask for the {what}: use a key file")
    given = getpass.getpass(f"{what}: ")
    if twice and getpass.getpass(f"{what} again: ") != given:
        raise ConfigurationError("the two passphrases differ")
    return _not_empty(given.encode(), f"the {what}")


def _not_empty(passphrase: bytes, source: str) -> bytes:
    if not passphrase:
        raise ConfigurationError(f"{source} is empty")
    return passphrase
