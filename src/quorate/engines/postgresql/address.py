"""Turns a `postgresql://` URL into libpq's parameters for each server, and the engine's options."""

from __future__ import annotations

import getpass
import math
import os
import re
from typing import Final
from urllib.parse import quote, unquote

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from quorate.errors import ConfigurationError
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import without_password

SCHEMA: Final = "quorate"
FAILOVER_WAIT_SECONDS: Final = 9.0
"""As long as the holder of a lock with the default ttl trusts it without a renewal."""
_OWN_OPTIONS: Final = ("schema", "failover_wait")
_SCHEMA_NAME: Final = re.compile(r"(?!pg_)[A-Za-z0-9_-]{1,63}")
_URL: Final = re.compile(r"[^:]*://(?:([^/?]*)@)?([^?]*)(?:\?(.*))?", re.DOTALL)
_PER_SERVER: Final = {"host": "PGHOST", "hostaddr": "PGHOSTADDR", "port": "PGPORT"}


class Address:
    """Where a store is. Its `repr` has no secret. Raises ConfigurationError.

    `user` (a name and a password) and `tls` count for what the URL does not say. What neither says
    is left to libpq, which reads its variables and files.
    """

    def __init__(
        self, url: str, *, tls: TlsConfig | None = None, user: tuple[str, str] | None = None
    ) -> None:
        self.shown = without_password(url)
        parameters, options = self._parse(url)
        self.schema = options.get("schema", SCHEMA)
        if not _SCHEMA_NAME.fullmatch(self.schema):
            raise ConfigurationError(
                f"invalid schema {self.schema!r}: use up to 63 letters, digits, _ and -, and don't "
                "begin with pg_"
            )
        self.failover_wait = _seconds(options.get("failover_wait", str(FAILOVER_WAIT_SECONDS)))
        if user is not None and parameters.setdefault("user", user[0]) == user[0] and user[1]:
            parameters.setdefault("password", user[1])
        if tls is not None:
            parameters = _tls_parameters(tls) | parameters
        parameters.setdefault("fallback_application_name", "quorate")
        self._given = parameters | {"client_encoding": "UTF8"}
        self.refresh()

    def refresh(self) -> None:
        """Read the list of servers again: like libpq, a client follows its service file."""
        parameters = _from_service(self._given) | self._given
        wanted = parameters.get("target_session_attrs") or os.environ.get("PGTARGETSESSIONATTRS")
        self.needs_writes = wanted == "read-write"
        """Whether a read-only server must not even answer reads."""
        # The engine finds the primary itself, since libpq's refusal of a standby has no code.
        self._servers = _servers_of(parameters | {"target_session_attrs": "any"})

    def __repr__(self) -> str:
        return f"Address({self.shown!r})"

    def __len__(self) -> int:
        return len(self._servers)

    def parameters(self, server: int) -> dict[str, str]:
        """Return libpq's parameters for one of the servers. They may hold a password."""
        return dict(self._servers[server])

    def libpq_parameters(self) -> dict[str, str]:
        """Return libpq's parameters for all of the servers. They may hold a password."""
        return dict(self._given)

    def login(self, server: int) -> tuple[str, str, str, str]:
        """Return the host, port, database and user for a server, with libpq's defaults."""
        given = self._servers[server]
        user = given.get("user") or os.environ.get("PGUSER") or getpass.getuser()
        database = given.get("dbname") or os.environ.get("PGDATABASE") or user
        host = given.get("host") or given.get("hostaddr", "")
        return host, given.get("port") or "5432", database, user

    def _parse(self, url: str) -> tuple[dict[str, str], dict[str, str]]:
        """Return libpq's parameters, and our own options."""
        found = _URL.fullmatch(url)
        # Behind a bare / or ? in a password, libpq would take its rest for a name, and show that.
        if found is not None and "@" not in found[2]:
            login, place, query = found.groups("")
            pairs = [pair.partition("=") for pair in query.split("&") if pair]
            options = {name: unquote(value) for name, _, value in pairs if name in _OWN_OPTIONS}
            others = "&".join(
                "".join(pair).replace("@", "%40") for pair in pairs if pair[0] not in _OWN_OPTIONS
            )
            login = quote(login, safe="%:") + "@" if login else ""
            try:
                parameters = conninfo_to_dict(f"postgresql://{login}{place}?{others}")
            except psycopg.Error, UnicodeError:
                pass  # its message may quote the password
            else:
                if re.fullmatch(r"[\d,]*", str(parameters.get("port", ""))):
                    return {name: str(value) for name, value in parameters.items()}, options
        raise ConfigurationError(
            f"invalid URL {self.shown}: expected postgresql://user:password@host:port/database, "
            "with libpq's parameters, schema or failover_wait after a ?, and with special "
            "characters percent-encoded"
        )


def _seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds <= 86_400:
        raise ConfigurationError(
            f"failover_wait must be a number of seconds, at most one day, not {text!r}"
        )
    return seconds


def _tls_parameters(tls: TlsConfig) -> dict[str, str]:
    files = {"sslcert": tls.certificate, "sslkey": tls.key, "sslrootcert": tls.authority}
    # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
    files |= {"sslcrl": tls.revocations, "sslpassword": tls.key and "none"}
    return {"sslmode": "verify-full", **{name: path for name, path in files.items() if path}}


def _from_service(parameters: dict[str, str]) -> dict[str, str]:
    """Return the servers that a service's file names, if the URL or PGSERVICE has a service."""
    if "service" not in parameters and "PGSERVICE" not in os.environ:
        return {}
    # Only libpq knows where the files are. With this mode it reads them, and connects to nothing.
    unopened = pq.PGconn.connect_start(make_conninfo(**parameters | {"sslmode": "none"}).encode())
    try:
        found = {each.keyword.decode(): os.fsdecode(each.val) for each in unopened.info if each.val}
    finally:
        unopened.finish()
    return {name: found[name] for name in (*_PER_SERVER, "target_session_attrs") if name in found}


def _servers_of(parameters: dict[str, str]) -> list[dict[str, str]]:
    """Split the lists of hosts and ports. One port counts for all hosts."""
    lists = {
        name: text.split(",")
        for name, variable in _PER_SERVER.items()
        if (text := parameters.get(name) or os.environ.get(variable))
    }
    count = max((len(each) for name, each in lists.items() if name != "port"), default=1)
    if len(lists.get("port", ())) == 1:
        lists["port"] *= count
    if any(len(each) != count for each in lists.values()):
        raise ConfigurationError("the PostgreSQL URL has different numbers of hosts and ports")
    return [
        parameters | {name: each[server] for name, each in lists.items()} for server in range(count)
    ]
