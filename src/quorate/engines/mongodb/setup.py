"""The collections in a database, and their creation by the first client."""

from __future__ import annotations

import secrets
from datetime import UTC
from functools import partial
from typing import Any, Final

from pymongo import ReadPreference, ReturnDocument, WriteConcern
from pymongo.asynchronous.database import AsyncDatabase
from pymongo.read_concern import ReadConcern

from quorate.engines.maps.calls import Call
from quorate.engines.mongodb.connection import Connection
from quorate.errors import ConfigurationError, PermissionDenied

FORMAT: Final = 1
ENTRIES: Final = "quorate_maps"
ABOUT: Final = "quorate_maps_format"
MAJORITY: Final = WriteConcern("majority", j=True)
ANY_SERVER: Final = ReadPreference.PRIMARY_PREFERRED
ROUTER: Final = "isdbgrid"
"""How `mongos` introduces itself."""


async def server_time_us(connection: Connection, call: Call, database: AsyncDatabase[Any]) -> int:
    """Return the time of a server, in Unix microseconds."""
    hello = await _hello(connection, call, database)
    return int(hello["localTime"].replace(tzinfo=UTC).timestamp() * 1e6)


async def _hello(connection: Connection, call: Call, database: AsyncDatabase[Any]) -> Any:
    return await connection.run(
        call, partial(database.command, "hello", read_preference=ANY_SERVER)
    )


async def open_collections(connection: Connection, call: Call, database: AsyncDatabase[Any]) -> str:
    """Return the id of the maps in a database, and create the collections if they are missing.

    Raises ConfigurationError, and PermissionDenied if the user may not create them.
    """
    # The document never changes, so any copy will do: maps can be read at ONE without a primary.
    about = database.get_collection(ABOUT, None, ANY_SERVER, MAJORITY, ReadConcern("majority"))
    hello = await _hello(connection, call, database)
    is_sharded = hello.get("msg") == ROUTER
    if not is_sharded and "setName" not in hello:
        raise ConfigurationError(
            f"{connection.url} is a standalone server, which can't retry a write safely: start it "
            "with --replSet and run rs.initiate(). A replica set with one server is enough"
        )
    found = await connection.run(call, partial(about.find_one, {"_id": "maps"}))
    if found is None:
        await _create(connection, call, database, is_sharded=is_sharded)
        own = {"$setOnInsert": {"format": FORMAT, "id": secrets.token_hex(8)}}
        first_wins = partial(
            about.find_one_and_update,
            {"_id": "maps"},
            own,
            upsert=True,
            return_document=ReturnDocument.AFTER,
        )
        found = await connection.run(call, first_wins)
    assert found is not None
    if found["format"] != FORMAT:
        raise ConfigurationError(
            f"the maps in {connection.url} use format {found['format']}: upgrade Quorate"
        )
    return f"{found['id']}/{database.name}"


async def _create(
    connection: Connection, call: Call, database: AsyncDatabase[Any], *, is_sharded: bool
) -> None:
    """Each step may be repeated, also by several clients at once."""
    entries = database.get_collection(ENTRIES, write_concern=MAJORITY)
    try:
        if is_sharded:
            admin, key = database.client.admin, {"_id": "hashed"}
            shard = partial(admin.command, "shardCollection", entries.full_name, key=key)
            await connection.run(call, shard)
            call.renew()
        index = partial(entries.create_index, "purge", expireAfterSeconds=0, sparse=True)
        await connection.run(call, index)
        call.renew()
    except PermissionDenied as error:
        rights = "createIndex and enableSharding" if is_sharded else "createIndex"
        raise PermissionDenied(
            f"{error}. To create the collections, run `quorate map list` once as a user who has "
            f"{rights}"
        ) from None
