"""What a client hands to an engine beside the URL."""

from __future__ import annotations

from typing import NamedTuple

from quorate.runtime.ports import Ports
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials


class EngineOptions(NamedTuple):
    """The arguments of a client. `timeout` is the most seconds that a call may take.

    `ports` has the clock, the network and the random numbers, which a simulation replaces.
    """

    tls: TlsConfig | None
    credentials: Credentials | None
    timeout: float
    ports: Ports
