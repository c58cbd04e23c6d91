"""Computes the digest of a copy's content, for each table. The pages of equal copies differ."""

from __future__ import annotations

from hashlib import sha256
from typing import Final

import apsw

from quorate.sql.server.capture.capture import HEADER
from quorate.sql.server.capture.schema_diff import read_schema, tables_of
from quorate.sql.server.capture.tables import RELOAD_SCHEMA, Layout, ask, encode_row
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.statements.functions import add_functions
from quorate.sql.server.statements.rules import STATE_TABLE

SCHEMA: Final = ""
"""In the place of a table's name: the schema, and the numbers in the file's header."""
DIGEST_BYTES: Final = 16


def pin(path: str) -> apsw.Connection:
    """Return a connection that goes on seeing the current state of a file. Raises apsw.Error."""
    connection = connect(path, apsw.SQLITE_OPEN_READONLY)
    try:
        add_functions(connection)
        ask(connection, f"BEGIN; {RELOAD_SCHEMA}")
    except BaseException:
        connection.close()
        raise
    return connection


def digests_of(connection: apsw.Connection) -> dict[str, bytes]:
    """Return the digests of all that a connection sees. Raises apsw.Error."""
    schema = read_schema(connection)
    header = [ask(connection, f"PRAGMA main.{pragma}") for pragma in HEADER]
    digests = {}
    for name in tables_of(schema).keys() - {STATE_TABLE}:
        layout = Layout(connection, name)
        try:
            digests[name] = _digest_of(layout)
        except UnicodeDecodeError:
            digests[name] = _digest_of(layout.escape())
    whole = encode_row((schema, header, digests.get(SCHEMA)))  # a table may have that name
    digests[SCHEMA] = sha256(whole).digest()[:DIGEST_BYTES]
    return dict(sorted(digests.items()))


def _digest_of(layout: Layout) -> bytes:
    digest = sha256(b"escaped" if layout.escaped else b"")
    for row in layout.scan():
        digest.update(encode_row(row))
    return digest.digest()[:DIGEST_BYTES]
