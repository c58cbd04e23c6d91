"""The URL of a Kafka: `kafka[+tls]://[user:password@]host:port,...[?mechanism=SCRAM-SHA-512]`."""

from __future__ import annotations

from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Final
from urllib.parse import unquote

from quorate.errors import ConfigurationError, InvalidRequest

PORT: Final = 9092
MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")


@dataclass(frozen=True)
class KafkaAddress:
    """Where a Kafka is, and how to log in."""

    hosts: tuple[tuple[str, int], ...]
    tls: bool
    mechanism: str
    user: str
    password: str = field(repr=False)

    @property
    def shown(self) -> str:
        """The URL without a login."""
        return "kafka://" + ",".join(f"{host}:{port}" for host, port in self.hosts)


def parse_address(url: str) -> KafkaAddress:
    """Return what a URL says. Raises InvalidRequest, and ConfigurationError without aiokafka."""
    scheme, _, rest = url.partition("://")
    login, _, rest = rest.rpartition("@")
    names, _, option = rest.partition("?")
    mechanism = option.removeprefix("mechanism=").upper() or MECHANISMS[0]
    hosts = []
    for name in names.rstrip("/").split(","):
        host, colon, port = name.rpartition(":")
        host, port = (host, port) if colon and not name.endswith("]") else (name, str(PORT))
        hosts.append((host.strip("[]"), int(port) if port.isdecimal() else 0))
    is_valid = all(host and 0 < port < 65536 for host, port in hosts) and mechanism in MECHANISMS
    if scheme not in ("kafka", "kafka+tls") or not is_valid:
        # Not quoted, since a mistake may have put the password anywhere.
        raise InvalidRequest(
            "invalid streams URL: expected kafka://host:port,... or "
            "kafka+tls://user:password@host:port, optionally with ?mechanism= and one of "
            f"{', '.join(MECHANISMS)}"
        )
    if find_spec("aiokafka") is None:
        raise ConfigurationError("kafka:// needs aiokafka: pip install aiokafka")
    user, _, password = login.partition(":")
    tls = scheme == "kafka+tls"
    return KafkaAddress(tuple(hosts), tls, mechanism, unquote(user), unquote(password))
