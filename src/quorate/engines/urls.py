"""Reads the logins and the addresses in the URLs of engines."""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.store.credentials import Credentials, without_password

DEFAULT_PORT: Final = 7400
ETCD_PORT: Final = 2379
ZOOKEEPER_PORT: Final = 2181


def split_login(rest: str, credentials: Credentials | None) -> tuple[Credentials | None, str]:
    """Split "user:password@hosts" into credentials and hosts; the default is `credentials`."""
    login, _, hosts = rest.rpartition("@")
    if not login:
        return credentials, hosts
    name, _, password = login.partition(":")
    return Credentials(user=unquote(name), password=unquote(password)), hosts


def user_of(credentials: Credentials | None) -> tuple[str, str] | None:
    """Return the name and the password. Raises ConfigurationError for a token."""
    if credentials is None:
        return None
    if credentials.token:
        raise ConfigurationError("only quorate:// accepts tokens: use a user name and password")
    return credentials.user, credentials.password


def parse_addresses(text: str, default_port: int = DEFAULT_PORT) -> list[str]:
    """Split "host:port,host" into addresses. A missing port is `default_port`."""
    addresses = []
    for part in text.rstrip("/").split(","):
        host, colon, port = part.rpartition(":")
        if not colon:
            host, port = part, str(default_port)
        if not host or not port.isdigit() or not 0 < int(port) < 65536:
            # In a URL that was cut before its "@", a password stands where the port would.
            shown = without_password(f"any://{part}").removeprefix("any://")
            raise InvalidRequest(
                f"invalid address {shown!r}: expected host:port, with a port from 1 to 65535"
            )
        addresses.append(f"{host}:{port}")
    return addresses
