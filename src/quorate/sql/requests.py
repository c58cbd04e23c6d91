"""Requests of clients about databases, and the nodes' responses."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from quorate.errors import InvalidRequest
from quorate.kv.commands import Refusal
from quorate.kv.requests import Failed, RecoverGroup
from quorate.sql.entry import Value
from quorate.store.types import ReadConsistency

ROW_BYTES_MAX: Final = 16 * 1024 * 1024
"""The most that the texts and blobs of a row may have: it has to fit into one message."""

SESSION_WINDOW: Final = 4_096
"""Nodes take no write whose number is so far above that of an unanswered call of its session."""

SERVICE: Final = "databases"

PREPARES: Final = 1
"""The version of the service that knows prepared transactions."""

LOADS: Final = 2
"""The version that loads files, pins states, and recovers databases."""

CHECKS: Final = 3
"""The version that has the current format of entries, and compares copies."""

VOTES: Final = 4
"""The version in which equal copies outvote the others in a comparison."""

ANY_GROUP: Final = -1
NO_GROUP: Final = -2
"""The group of a database that does not exist."""
NO_PIN: Final = -1
PLACE_BITS: Final = 32
"""The second number of a position has the place of a change, and above these bits its group."""

CORRUPT: Final = 11
"""SQLITE_CORRUPT. Its extended codes can come from statements, and be the same in all copies."""

BUSY: Final = 5
"""SQLITE_BUSY: others have the database."""
INTERRUPT: Final = 9
"""SQLITE_INTERRUPT"""
BUSY_SNAPSHOT: Final = 517
"""SQLITE_BUSY_SNAPSHOT: others have changed the database since the transaction began to read."""
ROLLED_BACK: Final = 516
"""SQLITE_ABORT_ROLLBACK: the transaction was rolled back, and can be run again."""
PRIVATE_GONE: Final = -1
"""In the place of a code of SQLite: the node does not have this private connection."""
NEEDS_WRITER: Final = -2
"""The same: the statement writes, and its transaction has only read so far."""
OTHER_GROUP: Final = -3
"""The same: the request names a group that the database does not have, and has not run."""
FORGOTTEN: Final = -4
"""The same: the transaction is not prepared, and may be among the commits that are forgotten."""
LOST: Final = b"lost"
"""The outcome of a write that was not committed and never will be."""
NEXT_PART: Final = "-- the next part"
"""In the place of a statement: more rows of the last one."""

STREAMS_ONLY_READ: Final = "a stream only reads: use execute() for this statement"
"""The refusal of a stream's statement that writes."""

Parameters: TypeAlias = tuple[Value, ...] | dict[str, Value]
"""The values for the placeholders of a statement, by place or by name."""


class Statement(msgspec.Struct, array_like=True, frozen=True):
    """One SQL statement. With several sets of parameters it runs once for each."""

    text: str
    parameters: tuple[Parameters, ...] = ((),)
    settings: dict[str, int] = {}
    """The client's own settings, by the names of their PRAGMAs."""
    last_row: int = 0
    """What `last_insert_rowid()` returns, until a row is inserted."""
    counters: tuple[int, int] | None = None
    """What `changes()` and `total_changes()` return, if it is a statement of a connection. Such a
    one has an `ConnectionState`, and keeps what SQLite keeps of a statement that fails."""


class ConnectionState(msgspec.Struct, array_like=True, frozen=True):
    """The state of a connection after a statement. Nodes before version 3 send none."""

    changes: int
    """What `changes()` returns."""
    in_transaction: bool
    error: Refusal | None = None
    """Why the statement has failed. The request's later ones have not run."""
    has_more: bool = False
    """Whether `NEXT_PART` gives more rows."""
    position: Value = None
    """Which state a private connection's transaction sees, once it has read."""
    changed_temporary: int = 0
    """The number of the private connection, if its temporary objects may have changed."""
    temporary: bytes | None = None
    """These objects as a SQLite file, if they are small, and the request commits by itself."""


class Rows(msgspec.Struct, array_like=True, frozen=True):
    """The result of one statement."""

    columns: tuple[tuple[str, str | None], ...]
    """The name and the declared type of each column; empty if the statement returns no rows."""
    rows: list[tuple[Value, ...]]
    changed: int
    """How many rows the statement inserted, updated or deleted, without those of triggers."""
    last_row: int
    """The rowid of the last row that it inserted, or else that of the `Statement`."""
    changed_in_all: int = 0
    """How many rows were changed together with those of triggers and foreign keys."""
    aftermath: ConnectionState | None = None
    is_joined: bool = False
    """Whether the rows are from several queries of one text."""


class PrivateConnectionId(msgspec.Struct, array_like=True, frozen=True):
    """Names a client's own connection of SQLite on the leader. See `statements/private`."""

    number: int
    opens: bool = False
    in_transaction: bool = False
    """Whether the client has left a transaction open in it."""
    temporary: bytes = b""
    """The temporary objects that it opens with, as a SQLite file."""
    begins: tuple[Statement, ...] | None = None
    """If it is there, a transaction begins with these statements, and stays open."""


class LogPosition(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """An entry of a database's log. Its time tells it from that of a cluster with the same id."""

    cluster: int
    group: int
    index: int
    time_ms: int


class EntryEffects(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What an entry has changed in the schema and the rows, as encoded `Effect`s."""

    index: int
    time_ms: int
    effects: list[bytes]


class LogTail(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a local replica lacks. See `server/reading/log_tail.py`."""

    position: LogPosition
    """The database's last entry, without its time."""
    entries: list[EntryEffects] | None
    """None if the replica needs a new copy."""
    is_complete: bool
    """Whether they reach that last entry."""
    size: int
    """About how many bytes a new copy has, if one is needed."""
    functions: tuple[str, ...]
    """The names of the node's functions from `--sql-function`, in small letters."""


class RunStatements(msgspec.Struct, array_like=True, frozen=True, tag=300):
    """Runs statements as one transaction: all take effect, or none does.

    The numbers of the session are those of `kv.sessions`. They make a retried request harmless.
    """

    id: int
    database: str
    statements: tuple[Statement, ...]
    consistency: ReadConsistency
    seconds: float
    """How long each statement may run."""
    session: int
    birth: int
    sequence: int
    acked_upto: int
    wait: float | None = None
    """How long it waits for other transactions. With this, `seconds` is no limit."""
    private: PrivateConnectionId | None = None
    """Where the statements run. Without statements, that connection is closed."""
    is_retry: bool = False
    stops: bool = False
    """Whether it only says that nobody waits any more for the request with these numbers."""
    group: int = 0
    """It may write only if the database has this group, as in `StatementsRan`. 0: in any."""
    queue_ms: int | None = None
    """Without a `wait`: when it gives up the write lock, so that its client learns that in time."""
    follows: LogPosition | None = None
    """In a request without statements: it asks for the `LogTail` after this position. Nodes of
    earlier releases ignore the field, while a new kind of request would end the connection."""


class End(enum.IntEnum):
    """How a request ends its transaction."""

    NOT = 0
    COMMIT = 1
    ROLL_BACK = 2
    PREPARE = 3
    """It stays prepared under a name, until one of the next two ends it, from any client."""
    COMMIT_PREPARED = 4
    ROLL_BACK_PREPARED = 5
    LIST_PREPARED = 6
    """Nothing: it only asks for the name of the prepared transaction."""


class RunInTransaction(msgspec.Struct, array_like=True, frozen=True, tag=301):
    """Runs statements in an open transaction. The first request with a new number begins it.

    The answer to a commit has no results. The numbers of the session matter only for a commit.
    """

    id: int
    database: str
    transaction: int
    """A random number that the client chooses, so that no two transactions share it."""
    begins: bool
    statements: tuple[Statement, ...]
    end: End
    seconds: float
    """How long each statement may run."""
    session: int
    birth: int
    sequence: int
    acked_upto: int
    name: str = ""
    """The name of the prepared transaction."""
    wait: float | None = None
    """As in `RunStatements`."""
    private: PrivateConnectionId | None = None
    """Where the transaction runs. If it has begun already, its connection becomes this one."""
    takes_provisional: bool = False
    """Whether the client takes provisional results. Nodes of earlier releases ignore the field."""
    group: int = 0
    """As in `RunStatements`. It matters only for the decision about a prepared transaction."""
    queue_ms: int | None = None
    keeps_lock: bool = False
    """Whether it is prepared even if it has changed nothing, so that what it read stays true."""


class OpenStream(msgspec.Struct, array_like=True, frozen=True, tag=302):
    """Asks for a result in parts, and for its first part. A connection has one stream at a time.

    The stream ends with its connection.
    """

    id: int
    database: str
    statement: Statement | None
    """A query, or None for the whole database as a SQLite file."""
    consistency: ReadConsistency
    seconds: float
    """After so long without a row the node answers with an empty part, so that clients know that
    it works."""
    keeps_position: bool = False
    """Whether the file is for a local replica, and keeps its position in the log."""


class ReadStream(msgspec.Struct, array_like=True, frozen=True, tag=303):
    """Asks for the next part of the connection's stream."""

    id: int
    database: str
    seconds: float


class ListDatabases(msgspec.Struct, array_like=True, frozen=True, tag=304):
    """Asks a node where a database is, and how large. An empty name asks for all databases."""

    id: int
    database: str


class DeleteDatabase(msgspec.Struct, array_like=True, frozen=True, tag=306):
    """Asks the store's leader to delete a database. The answer is `StatementsRan`.

    `group` is that of its `DatabaseAbout`, so that a retry never deletes a later one of that name.
    """

    id: int
    database: str
    group: int


class SetDatabaseCopies(msgspec.Struct, array_like=True, frozen=True, tag=307):
    """Asks the store's leader for a database's own number of copies; 0: that of the cluster."""

    id: int
    database: str
    copies: int


class AskChangedRows(msgspec.Struct, array_like=True, frozen=True, tag=305):
    """Asks which rows of a table ("": of all) changed after an entry of the database's log.

    With -1 the answer only says which entry is the last one. If nothing has changed, the node waits
    so many seconds for a change.
    """

    id: int
    database: str
    table: str
    after: int
    seconds: float


class Step(enum.IntEnum):
    """What a load asks for. See `hosting/groups/staging.py`."""

    STAGE = 0
    RENEW = 1
    PUBLISH = 2
    DISCARD = 3


class ControlLoad(msgspec.Struct, array_like=True, frozen=True, tag=308):
    """Asks the store's leader for a step of a load. The answer is `LoadStaged`."""

    id: int
    database: str
    step: Step
    token: int
    """A random number that names the load."""
    group: int
    replaces: int
    """The group that may be replaced, or `ANY_GROUP`."""


class WriteUpload(msgspec.Struct, array_like=True, frozen=True, tag=309):
    """Sends a part of a file to a node of a staged group. The answer is `Uploaded`."""

    id: int
    database: str
    group: int
    offset: int
    content: bytes


class FinishUpload(msgspec.Struct, array_like=True, frozen=True, tag=310):
    """Asks a node to check the file and make it durable. It answers within so many seconds."""

    id: int
    database: str
    group: int
    size: int
    is_copy: bool
    """Whether it is from `ExportCopy`, and keeps its prepared transaction and its sessions."""
    seconds: float


class PinState(msgspec.Struct, array_like=True, frozen=True, tag=311):
    """Asks a database's leader to hold the current state, while this connection lasts."""

    id: int
    database: str
    pin: int
    """A random number that names the state."""
    shows_life: bool = False
    """Whether the client sends signs of life, so that the node may let go if they stop.

    Clients of earlier releases send none, and nodes of earlier releases ignore the field.
    """


class SavePinned(msgspec.Struct, array_like=True, frozen=True, tag=312):
    """Opens a stream with a pinned state as a SQLite file, on any connection to its node."""

    id: int
    database: str
    pin: int
    seconds: float


class UnpinState(msgspec.Struct, array_like=True, frozen=True, tag=313):
    """Releases a pinned state. With `NO_PIN` it is a sign of life, which all releases answer."""

    id: int
    database: str
    pin: int


class RecoverDatabase(RecoverGroup, frozen=True, tag=317):
    """Asks any node to bring a database back from its best copy."""

    @property
    def database(self) -> str:
        """Its name, as in the other requests."""
        return self.name


class InspectCopy(msgspec.Struct, array_like=True, frozen=True, tag=314):
    """Asks a node how far its copy of a database is. The answer is `CopyInspected`.

    Only clients of earlier releases send this and `ExportCopy`.
    """

    id: int
    database: str
    seconds: float
    """How long it may look for a majority."""


class ExportCopy(msgspec.Struct, array_like=True, frozen=True, tag=315):
    """Opens a stream with a node's copy, including the entries that are only in its log."""

    id: int
    database: str
    group: int
    seconds: float


class CheckCopies(msgspec.Struct, array_like=True, frozen=True, tag=316):
    """Asks for the result of the check in the entry `index` on one node, as `CopyChecked`.

    With 0 it asks the leader to begin one. `StatementsRan` then has the index.
    """

    id: int
    database: str
    index: int


DatabaseRequest: TypeAlias = (
    RunStatements | RunInTransaction | OpenStream | ReadStream | AskChangedRows
)
"""The requests to one database."""
LoadRequest: TypeAlias = ControlLoad | WriteUpload | FinishUpload
PinRequest: TypeAlias = PinState | SavePinned | UnpinState
RecoveryRequest: TypeAlias = RecoverDatabase | InspectCopy | ExportCopy
SqlRequest: TypeAlias = (
    DatabaseRequest
    | ListDatabases
    | DeleteDatabase
    | SetDatabaseCopies
    | LoadRequest
    | PinRequest
    | RecoveryRequest
    | CheckCopies
)


class StatementsRan(msgspec.Struct, array_like=True, frozen=True, tag=300):
    """The statements took effect. `results` is an encoded list of `Rows`, one per statement."""

    id: int
    index: int
    """A later read with this index sees at least what these statements saw and did."""
    results: bytes
    is_provisional: bool = False
    """Whether they saw transactions that may still be lost. Any later answer in their transaction
    that is not provisional confirms them, also that to a rollback."""
    has_receipt: bool = False
    """Whether the log has the number of the request, so that no copy of it can run."""
    group: int = 0
    """In the answer to a query: the database's group, or `NO_GROUP`. 0 from earlier releases."""
    tail: LogTail | None = None
    """For a request that `follows`, if the database exists and has the current format."""


class StreamPart(msgspec.Struct, array_like=True, frozen=True, tag=301):
    """A part of a result or of a file. It is empty if the node needs more time."""

    id: int
    content: bytes
    """Encoded `Rows`, or bytes of the file."""
    ends: bool
    """Whether this is the last part."""
    size: int
    """How many bytes the whole file has; 0 for rows."""


class DatabaseAbout(msgspec.Struct, array_like=True, frozen=True):
    """What a node knows of one database."""

    name: str
    nodes: tuple[str, ...]
    """The addresses of the nodes that hold it."""
    leader: str
    """The address of the leader; empty if this node does not hold the database, or knows none."""
    size: int
    """What this node's copy takes on its disk, in bytes; -1 if it has none."""
    group: int = 0
    """Tells it from other databases that have had its name. 0 from releases that can't delete."""
    copies: int = 3
    """How many copies it should have, if there are so many nodes."""
    own_copies: int = 0
    """Its own number of copies; 0 if it follows the cluster."""
    version: int = 0
    """The lowest version of the service among the members; 0 from releases before `CHECKS`."""


class DatabasesListed(msgspec.Struct, array_like=True, frozen=True, tag=302):
    """All databases of the cluster."""

    id: int
    databases: tuple[DatabaseAbout, ...]
    can_load: bool = False
    """Whether all members have the version `LOADS`, as far as this node knows."""


class ChangedRow(msgspec.Struct, array_like=True, frozen=True):
    """One change of a row, with its values by column."""

    index: int
    """The entry of the log that made the change."""
    place: int
    """The position among the changes of that entry."""
    table: str
    before: dict[str, Value] | None
    """The row before the change; None if it was inserted."""
    after: dict[str, Value] | None
    """The row after the change; None if it was deleted."""
    group: int = 0
    """Tells its database from others that have had the same name; 0 if this is unknown."""

    @property
    def position(self) -> tuple[int, int]:
        """The position from which to resume after this change."""
        return self.index, self.group << PLACE_BITS | self.place


class RowsChanged(msgspec.Struct, array_like=True, frozen=True, tag=303):
    """All changes up to the entry `until`, in order."""

    id: int
    until: int
    changes: list[ChangedRow]
    group: int = 0
    """As in `StatementsRan`."""


class LoadStaged(msgspec.Struct, array_like=True, frozen=True, tag=304):
    """A step of a load was taken. It names the group that is staged now, if any."""

    id: int
    group: int
    nodes: tuple[str, ...]


class Uploaded(msgspec.Struct, array_like=True, frozen=True, tag=305):
    """A node has taken a part of a file, or is checking the whole."""

    id: int
    is_complete: bool
    """Whether the file is checked and durable."""


class CopyInspected(msgspec.Struct, array_like=True, frozen=True, tag=306):
    """How far the copy of the node at `address` is. `group` is 0 if it has no usable one."""

    id: int
    address: str
    group: int = 0
    has_majority: bool = False
    term: int = 0
    index: int = 0
    """The last entry of its log."""
    time_ms: int = 0
    """When the last write that it has was made; 0 if this is unknown."""
    is_damaged: bool = False


class CheckState(enum.IntEnum):
    """How far the check of a copy is."""

    UNKNOWN = 0
    """The copy takes no part in it."""
    RUNNING = 1
    EQUAL = 2
    DIFFERS = 3
    DAMAGED = 4


class CopyChecked(msgspec.Struct, array_like=True, frozen=True, tag=316):
    """What a check has found on one node so far."""

    id: int
    state: CheckState
    finding: str = ""
    leads: bool = False


SqlAnswer: TypeAlias = (
    StatementsRan
    | StreamPart
    | DatabasesListed
    | RowsChanged
    | LoadStaged
    | Uploaded
    | CopyInspected
    | CopyChecked
)
SqlResponse: TypeAlias = SqlAnswer | Failed
Reply: TypeAlias = Callable[[SqlResponse], None]
"""Sends a response to the client that has asked."""

encode_results: Final = msgspec.msgpack.Encoder().encode
decode_results: Final = msgspec.msgpack.Decoder(list[Rows]).decode
encode_rows: Final = msgspec.msgpack.Encoder().encode
decode_rows: Final = msgspec.msgpack.Decoder(Rows).decode


def streams_only_read() -> InvalidRequest:
    """Return the error for a stream whose statement writes."""
    error = InvalidRequest(STREAMS_ONLY_READ)
    error.detail = NEEDS_WRITER
    return error
