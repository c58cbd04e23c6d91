"""The names that databases may have, and names in statements."""

from __future__ import annotations

from typing import Final

from quorate.errors import InvalidRequest

NAME_BYTES_MAX: Final = 255
ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")


def check_name(name: str) -> None:
    """Raise InvalidRequest if a database can't have this name."""
    if not name or not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
        raise InvalidRequest(
            f"a database name must be 1 to {NAME_BYTES_MAX} bytes long, all printable: {name!r:.80}"
        )


def no_database(name: str) -> InvalidRequest:
    """Return the error for a database that has to exist."""
    return InvalidRequest(f"there is no database {name!r}")


def folded(name: str) -> bytes:
    """Return one value for all spellings of a name. SQLite ignores only the case of ASCII."""
    return name.encode("utf-8", "surrogatepass").lower()


def quoted(name: str) -> str:
    """Return a name as it can be used in a statement."""
    return '"' + name.replace('"', '""') + '"'
