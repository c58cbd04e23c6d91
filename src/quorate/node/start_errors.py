"""Says why a node can't start: it names the address or the path, and the way out.

The operating system's own text has neither. The errors stay `OSError`s with the same number, so
that callers can still tell them apart.
"""

from __future__ import annotations

import errno
import getpass
import os
import socket
from typing import Final

from quorate.platforms.sockets import SHOW_LISTENERS
from quorate.runtime.ports import NO_SPACE

PRIVILEGED: Final = 1024
"""Ports below need rights of their own on Linux (ip(7))."""


def address_error(address: str, setting: str, error: OSError) -> OSError:
    """Explain why a server can't listen; `setting` is the option that has the address."""
    another = f"choose another address with {setting}"
    match error.errno:
        case errno.EADDRINUSE:
            text = (
                f"{address} is in use by another program: stop it ({SHOW_LISTENERS} shows it), "
                f"or {another}"
            )
        case errno.EADDRNOTAVAIL:
            text = f"this machine has no address {address}: {another}"
        case errno.EACCES:
            text = (
                f"{address} is not allowed: ports below {PRIVILEGED} require extra privileges; "
                f"{another}"
            )
        case _ if isinstance(error, socket.gaierror):
            text = f"the host of {address} can't be resolved ({error.strerror}): {another}"
        case _:
            text = f"{address} can't be used ({error.strerror or error}): {another}"
    return OSError(error.errno, text)


def directory_error(directory: str, error: OSError) -> OSError:
    """Explain why a node can't use its data directory."""
    path = str(error.filename or directory)
    match error.errno:
        case errno.EACCES | errno.EPERM:
            text = (
                f"{path} can't be written by the user {_user()}: change its owner, or choose "
                "another --data-dir"
            )
        case errno.EROFS:
            text = f"{path} is on a read-only file system: choose another --data-dir"
        case number if number in NO_SPACE:
            text = f"there is no space for {path}: free some, or choose another --data-dir"
        case _:
            text = f"{path} can't be used ({error.strerror or error}): choose another --data-dir"
    return OSError(error.errno, text)


def _user() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError:  # a container's user may have no name
        return str(os.getuid())
