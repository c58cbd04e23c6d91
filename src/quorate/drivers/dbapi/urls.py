"""The URL of a database: that of its store, and its name.

quorate://host:port,host:port/shop     in a cluster
quorate:///shop                        in the cluster of QUORATE_URL, or that of `quorate dev`
file:/data/store?database=shop         in a directory; without a name it is "main"
memory:NAME/shop                       in this process, shared by all who use the same name
memory:                                in this process, for one connection
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from quorate.errors import InvalidRequest
from quorate.store.credentials import without_password

DEFAULT_NAME: Final = "main"
HOSTS: Final = re.compile(r"((\[[^]]*]|[^:,]*)(:\d+)?(,|$))*")
HOSTS_WITH_PORT: Final = re.compile(r"[^/?]*:\d+([/?]|$)")


class DatabaseUrl(NamedTuple):
    """Where a database is."""

    store: str
    """The URL of the store, as `quorate.Client` takes it; empty for its default."""
    name: str

    def __repr__(self) -> str:
        return f"DatabaseUrl(store={without_password(self.store)!r}, name={self.name!r})"

    @property
    def is_private(self) -> bool:
        """Whether each connection has a database of its own."""
        return self.store == "memory:"


def parse_url(url: str) -> DatabaseUrl:
    """Split the URL of a database. Raises InvalidRequest if it names none."""
    shown = without_password(url)
    rest, _, query = _escape_login(url).partition("?")
    options = dict(parse_qsl(query, keep_blank_values=True))
    name = options.pop("database", "")
    engine, colon, place = rest.partition(":")
    if not colon or not (url.startswith("quorate://") or engine in ("file", "memory")):
        raise InvalidRequest(
            f"invalid database URL {shown!r}: expected quorate://host:port/NAME, "
            "file:PATH?database=NAME or memory:"
        )
    if options:
        raise InvalidRequest(
            f"{shown!r} has an unknown option {min(options)!r}: the only option is `database`"
        )
    if engine != "file" and not name:
        start = 2 if place.startswith("//") else 0
        hosts, _, name = place[start:].partition("/")
        rest, name = f"{engine}:{place[:start]}{hosts}", unquote(name)
    if not name and engine == "quorate":
        raise InvalidRequest(f"{shown!r} has no database name: expected quorate://host:port/NAME")
    return DatabaseUrl("" if rest == "quorate://" else rest, name or DEFAULT_NAME)


def _escape_login(url: str) -> str:
    """Escape "/" and "?" in a password. An "@" may also be a part of the database's name."""
    login, at, rest = url.removeprefix("quorate://").rpartition("@")
    if not at or not url.startswith("quorate://"):
        return url
    hosts = re.split("[/?]", login)[0].rpartition("@")[2]
    if HOSTS.fullmatch(hosts) and not HOSTS_WITH_PORT.match(rest):
        return url
    return f"quorate://{login.replace('/', '%2F').replace('?', '%3F')}@{rest}"
