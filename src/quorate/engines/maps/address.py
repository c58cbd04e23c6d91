"""Reads the URLs of the engines for maps."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from quorate.errors import InvalidRequest

SCHEMES: Final = ("cassandra", "cassandra+tls", "mongodb", "mongodb+srv")
EXAMPLES: Final = "cassandra://host,host/keyspace or mongodb://host,host/database"
_HOST: Final = r"(?:[\w.-]+|\[[0-9a-fA-F:.]+\])(?::\d{1,5})?"
_URL: Final = re.compile(
    rf"(?P<scheme>[\w+]+)://(?:(?P<login>[^@/?]*)@)?(?P<hosts>{_HOST}(?:,{_HOST})*)"
    r"(?:/(?P<name>[\w-]*))?(?:\?(?P<query>[^@]*))?",
    re.ASCII,
)


@dataclass(frozen=True)
class MapsAddress:
    """The parts of a URL. `name` is the keyspace or the database."""

    scheme: str
    hosts: tuple[str, ...]
    name: str
    login: str = field(repr=False)
    query: str = field(repr=False)

    @property
    def engine(self) -> str:
        """The name of the engine."""
        return self.scheme.partition("+")[0]

    @property
    def url(self) -> str:
        """The URL without its login and its options."""
        return f"{self.scheme}://{','.join(self.hosts)}/{self.name}"


def parse_maps_address(url: str) -> MapsAddress:
    """Return the parts of a URL. Raises InvalidRequest, which never repeats what may be secret."""
    if url.partition("://")[0] not in SCHEMES:
        raise InvalidRequest(f"unknown engine in the maps URL: use {EXAMPLES}")
    found = _URL.fullmatch(url)
    hosts = tuple(found["hosts"].split(",")) if found else ()
    ports = re.findall(r":(\d+)(?:,|$)", ",".join(hosts))
    if found is None or not all(0 < int(port) < 65536 for port in ports):
        raise InvalidRequest(
            f"invalid maps URL: use {EXAMPLES}. In a password, write @ as %40, / as %2F and ? as "
            "%3F"
        )
    if not found["name"]:
        raise InvalidRequest(f"the maps URL has no keyspace or database: use {EXAMPLES}")
    login, query = found["login"] or "", found["query"] or ""
    return MapsAddress(found["scheme"], hosts, found["name"], login, query)
