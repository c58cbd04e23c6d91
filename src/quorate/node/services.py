"""The kinds of data that a node hosts. No other module of the node knows them by name."""

from __future__ import annotations

from typing import Final

from quorate.dht.server.hosted import Maps
from quorate.dht.server.service import MapTuning
from quorate.files.server.hosted import Files
from quorate.hosting.service import Service
from quorate.sql.server.hosted import Databases
from quorate.streams.server.hosted import Streams
from quorate.tree.server.hosted import Znodes

SERVICES: Final[tuple[type[Service], ...]] = (Maps, Databases, Files, Streams, Znodes)

__all__ = ["SERVICES", "MapTuning"]
