"""The tables in a keyspace, and their creation by the first client.

A map is spread over a fixed number of partitions, its buckets. So a scan reads only its own map,
and a new map needs no new table. Plain and serial maps have a table each, because Cassandra's
lightweight transactions are not safe beside plain writes to the same rows.
"""

from __future__ import annotations

import secrets
from typing import Any, Final, NamedTuple
from uuid import UUID, uuid4
from zlib import crc32

from cassandra import ConsistencyLevel
from cassandra.query import SimpleStatement

from quorate.engines.cassandra.session import BY_NAME, Session
from quorate.engines.cassandra.settings import Settings
from quorate.engines.maps.calls import Call
from quorate.engines.maps.port import KEPT_SECONDS
from quorate.errors import ConfigurationError, InvalidRequest, PermissionDenied

FORMAT: Final = 1
BUCKETS: Final = 1_024
PLAIN: Final = "quorate_plain_maps"
SERIAL: Final = "quorate_serial_maps"
ABOUT: Final = "quorate_maps_format"
_KEY: Final = "map blob, bucket int, key blob, PRIMARY KEY ((map, bucket), key)"
TABLES: Final = {
    PLAIN: f"entry blob, size int, {_KEY}",
    SERIAL: f"version blob, expires bigint, value blob, size int, receipts map<int, blob>, {_KEY}",
    ABOUT: "part text PRIMARY KEY, format int, id text, buckets int",
}
YEAR_SECONDS: Final = 365 * 24 * 3_600
LONGEST_TTL_SECONDS: Final = 20 * YEAR_SECONDS
YEAR_2038: Final = 2**31 - 24 * 3_600
"""By default, Cassandra refuses a TTL that ends later."""


class Layout(NamedTuple):
    """What all clients of a keyspace agree on."""

    id: str
    buckets: int
    keyspace: str

    def table(self, name: str) -> str:
        """Return the full name of a table."""
        return f'"{self.keyspace}".{name}'

    def bucket_of(self, key: bytes) -> int:
        """Return the bucket of a key."""
        return crc32(key) % self.buckets


def row_ttl(value: bytes | None, ttl_ms: int, now_ms: int) -> int:
    """Return the seconds after which Cassandra may forget a row; 0 for never.

    Its TTL counts whole seconds and has limits, so it only frees the space. A row itself says when
    its value expires.
    """
    if value is None:
        return KEPT_SECONDS
    seconds = ttl_ms // 1_000 + KEPT_SECONDS
    longest = min(LONGEST_TTL_SECONDS, max(YEAR_2038 - now_ms // 1_000, YEAR_SECONDS))
    return seconds if ttl_ms and seconds <= longest else 0


async def open_layout(session: Session, call: Call, settings: Settings) -> Layout:
    """Return the layout of a keyspace, and create the tables if they are missing.

    Raises ConfigurationError, and PermissionDenied if the user may not create them.
    """
    keyspace = settings.keyspace
    query = f"SELECT table_name FROM system_schema.tables WHERE keyspace_name = '{keyspace}'"
    present = {name for (name,) in await session.execute(call, _at_one(query))}
    try:
        if missing := [name for name in TABLES if name not in present]:
            await _create(session, call, settings, missing)
        number, identifier, buckets = await _agree(session, call, settings)
    except PermissionDenied as error:
        raise PermissionDenied(
            f"{error}. A user needs SELECT and MODIFY on the keyspace. To create the tables, run "
            "`quorate map list` once as a user who also has CREATE"
        ) from None
    if number != FORMAT:
        raise ConfigurationError(f"the maps in {settings.url} use format {number}: upgrade Quorate")
    if settings.buckets not in (0, buckets):
        raise ConfigurationError(
            f"the maps in {settings.url} were created with buckets={buckets}, which can't be "
            "changed: leave out the option, or move them with `quorate migrate`"
        )
    return Layout(f"{identifier}/{keyspace}", buckets, keyspace)


async def _create(session: Session, call: Call, settings: Settings, missing: list[str]) -> None:
    keyspace = settings.keyspace
    query = f"SELECT keyspace_name FROM system_schema.keyspaces WHERE keyspace_name = '{keyspace}'"
    # A node that has just started may not know the keyspace yet.
    nodes = [node for node in session.nodes() if await session.ask_node(node, query, call.timeout)]
    if not nodes:
        if await session.execute(call, _at_one(query)):
            raise call.failure()
        raise ConfigurationError(
            f"{settings.url} has no keyspace {keyspace}: create it with the number of copies that "
            f'you want, such as CREATE KEYSPACE "{keyspace}" WITH replication = '
            "{'class': 'NetworkTopologyStrategy', 'replication_factor': 3}"
        )
    for name in missing:
        call.renew()
        create = f'CREATE TABLE IF NOT EXISTS "{keyspace}".{name} ({TABLES[name]}) WITH ID = '
        # Nodes that each draw an id for one table disagree afterwards. An id that follows from the
        # name would bring back the rows of a dropped table, from a node that was down. So all
        # clients let the same node choose among their random ids.
        while not (identifier := await _table_id(session, call, nodes, keyspace, name)):
            await session.execute(call, f"{create}{uuid4()}", host=nodes[0])
        # Cassandra tells the other nodes only once, and one that misses it may not ask for minutes.
        for node in session.nodes():
            await session.ask_node(node, f"{create}{identifier}", call.timeout)
    call.renew()


async def _table_id(
    session: Session, call: Call, nodes: list[Any], keyspace: str, name: str
) -> UUID | None:
    """Return the id of a table on the first node that has it."""
    where = f"keyspace_name = '{keyspace}' AND table_name = '{name}'"
    query = _at_one(f"SELECT id FROM system_schema.tables WHERE {where}")
    for node in nodes:
        for row in await session.execute(call, query, host=node):
            identifier: UUID = row[0]
            return identifier
    return None


async def _agree(session: Session, call: Call, settings: Settings) -> tuple[int, str, int]:
    """Return the format, the id and the number of buckets, which the first client has written."""
    table = f'"{settings.keyspace}".{ABOUT}'
    # The row never changes, so any copy will do: maps can be used at ONE without a majority.
    select = _at_one(f"SELECT format, id, buckets FROM {table} WHERE part = 'maps'")
    own = FORMAT, secrets.token_hex(8), settings.buckets or BUCKETS
    insert = f"INSERT INTO {table} (part, format, id, buckets) VALUES ('maps', %s, %s, %s)"
    while True:
        try:
            for row in await session.execute(call, select):
                return row[0], row[1], row[2]
            (row,) = await session.execute(
                call, f"{insert} IF NOT EXISTS", parameters=own, execution_profile=BY_NAME
            )
        except InvalidRequest:
            await call.pause()  # this node does not know the new table yet
        else:
            return own if row["[applied]"] else (row["format"], row["id"], row["buckets"])


def _at_one(query: str) -> SimpleStatement:
    return SimpleStatement(query, consistency_level=ConsistencyLevel.ONE)
