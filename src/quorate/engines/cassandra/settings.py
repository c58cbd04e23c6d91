"""Reads the login and the options in the URL of a Cassandra."""

from __future__ import annotations

import re
import ssl
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl, unquote

from quorate.engines.maps.address import MapsAddress
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.runtime.transport.tls import load_key

PORT: Final = 9042
BUCKETS_MAX: Final = 65_536
OPTIONS: Final = ("datacenter", "buckets")
TLS_OPTIONS: Final = ("authority", "certificate", "key", "check_hostname")


@dataclass(frozen=True)
class Settings:
    """How to reach a keyspace. `buckets` is 0 if the URL does not say how many."""

    url: str
    hosts: tuple[tuple[str, int], ...]
    keyspace: str
    user: str
    password: str = field(repr=False)
    datacenter: str
    buckets: int
    tls: dict[str, str] | None

    def tls_context(self) -> ssl.SSLContext | None:
        """Load the files for TLS. Raises ConfigurationError."""
        if self.tls is None:
            return None
        try:
            context = ssl.create_default_context(cafile=self.tls.get("authority"))
            if "certificate" in self.tls:
                load_key(context, self.tls["certificate"], self.tls.get("key"))
        except OSError as error:
            raise ConfigurationError(f"can't load the TLS files of {self.url}: {error}") from None
        context.check_hostname = self.tls.get("check_hostname") != "no"
        return context


def settings_of(address: MapsAddress) -> Settings:
    """Return the settings in a URL. Raises InvalidRequest."""
    options = dict(parse_qsl(address.query, keep_blank_values=True))
    has_tls = address.scheme == "cassandra+tls"
    if not options.keys() <= {*OPTIONS, *(TLS_OPTIONS if has_tls else ())}:
        raise InvalidRequest(
            f"cassandra:// takes only the options {' and '.join(OPTIONS)}; cassandra+tls:// "
            f"also takes {', '.join(TLS_OPTIONS)}"
        )
    buckets = options.get("buckets", "1")
    if not re.fullmatch(r"[0-9]{1,5}", buckets) or not 1 <= int(buckets) <= BUCKETS_MAX:
        raise InvalidRequest(f"the option buckets must be a number from 1 to {BUCKETS_MAX}")
    if options.get("check_hostname", "yes") not in ("yes", "no"):
        raise InvalidRequest("the option check_hostname must be yes or no")
    if "key" in options and "certificate" not in options:
        raise InvalidRequest("the option key needs the option certificate")
    user, _, password = address.login.partition(":")
    return Settings(
        address.url,
        tuple(map(_host_and_port, address.hosts)),
        address.name,
        unquote(user),
        unquote(password),
        options.get("datacenter", ""),
        int(options.get("buckets", 0)),
        options if has_tls else None,
    )


def _host_and_port(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":") if re.search(r":\d+$", text) else (text, "", "")
    return host.strip("[]"), int(port or PORT)
