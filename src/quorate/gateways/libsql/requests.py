"""What clients of Hrana send, over HTTP and over a WebSocket."""

from __future__ import annotations

import re
from typing import Annotated, Final, TypeAlias

import msgspec

from quorate.gateways.libsql.errors import ProtocolError
from quorate.gateways.libsql.values import LONE_SURROGATE, WireValue

REQUEST_BYTES_MAX: Final = 32 * 1024 * 1024
"""The largest body or message: enough for the largest row in base64."""
STEPS_MAX: Final = 50_000
"""How many steps a batch may have, and how many requests a pipeline."""
SURROGATES_MAX: Final = 50_000
"""With more lone surrogates than this, a message is refused as a whole."""
_UP_TO_SURROGATE: Final = re.compile(
    r"((?>[^\\]++|\\ud[89ab]..\\ud[c-f]..|\\(?!ud[89a-f]).)*+)(\\u.{4}|.*)",
    re.IGNORECASE | re.DOTALL,
)

Id: TypeAlias = Annotated[int, msgspec.Meta(ge=-(1 << 31), lt=1 << 31)]


class Tagged(msgspec.Struct, tag_field="type", kw_only=True):
    """An object whose field `type` says what it is."""


class NamedArgument(msgspec.Struct):
    """A value for a parameter. The name may lack its `:`, `@` or `$`."""

    name: str
    value: WireValue


class Statement(msgspec.Struct):
    """One statement, as a text or as the id of a stored text."""

    sql: str | None = None
    sql_id: Id | None = None
    args: list[WireValue] | None = None
    named_args: list[NamedArgument] | None = None
    want_rows: bool | None = None


class Succeeded(Tagged, tag="ok"):
    """True if an earlier step has run without an error."""

    step: int


class Failed(Tagged, tag="error"):
    """True if an earlier step has run and failed."""

    step: int


class Not(Tagged, tag="not"):
    """True if a condition is false."""

    cond: Condition


class And(Tagged, tag="and"):
    """True if all conditions are."""

    conds: list[Condition]


class Or(Tagged, tag="or"):
    """True if any condition is."""

    conds: list[Condition]


class IsAutocommit(Tagged, tag="is_autocommit"):
    """True outside a transaction."""


Condition: TypeAlias = Succeeded | Failed | Not | And | Or | IsAutocommit


class Step(msgspec.Struct):
    """A statement of a batch, which is skipped if its condition is false."""

    stmt: Statement
    condition: Condition | None = None


class Batch(msgspec.Struct):
    """Statements that run one after the other."""

    steps: Annotated[list[Step], msgspec.Meta(max_length=STEPS_MAX)]


class OnStream(Tagged, kw_only=True):
    """A request for a stream. Over HTTP, the baton names the stream instead."""

    stream_id: Id | None = None


class Execute(OnStream, tag="execute"):
    """Runs a statement."""

    stmt: Statement


class RunBatch(OnStream, tag="batch"):
    """Runs a batch."""

    batch: Batch


class RunScript(OnStream, tag="sequence"):
    """Runs the statements of a text until one fails, and returns no rows."""

    sql: str | None = None
    sql_id: Id | None = None


class Describe(OnStream, tag="describe"):
    """Asks for a statement's parameters and columns, without running it."""

    sql: str | None = None
    sql_id: Id | None = None


class GetAutocommit(OnStream, tag="get_autocommit"):
    """Asks whether the stream is outside a transaction."""


class StoreSql(Tagged, tag="store_sql"):
    """Stores a text for later requests."""

    sql_id: Id
    sql: str


class CloseSql(Tagged, tag="close_sql"):
    """Forgets a stored text."""

    sql_id: Id


StreamRequest: TypeAlias = Execute | RunBatch | RunScript | Describe | GetAutocommit


# Only over HTTP.


class Close(Tagged, tag="close"):
    """Closes the stream, and rolls its transaction back."""


PipelineRequest: TypeAlias = StreamRequest | StoreSql | CloseSql | Close


class Pipeline(msgspec.Struct):
    """Requests for one stream. Without a baton it is a new one."""

    requests: Annotated[list[PipelineRequest], msgspec.Meta(max_length=STEPS_MAX)]
    baton: str | None = None


class Cursor(msgspec.Struct):
    """A batch whose results are wanted as lines."""

    batch: Batch
    baton: str | None = None


# Only over a WebSocket.


class OpenStream(Tagged, tag="open_stream"):
    """Opens a stream."""

    stream_id: Id


class CloseStream(Tagged, tag="close_stream"):
    """Closes a stream, and rolls its transaction back."""

    stream_id: Id


class OpenCursor(OnStream, tag="open_cursor"):
    """Runs a batch whose results are fetched in parts."""

    cursor_id: Id
    batch: Batch


class FetchCursor(Tagged, tag="fetch_cursor"):
    """Asks for the next entries of a cursor."""

    cursor_id: Id
    max_count: Annotated[int, msgspec.Meta(ge=0)]


class CloseCursor(Tagged, tag="close_cursor"):
    """Forgets a cursor."""

    cursor_id: Id


CursorRequest: TypeAlias = OpenCursor | FetchCursor | CloseCursor
SocketRequest: TypeAlias = (
    StreamRequest | CursorRequest | StoreSql | CloseSql | OpenStream | CloseStream
)


class Hello(Tagged, tag="hello"):
    """Logs in. It is the first message, and may be repeated with a newer token."""

    jwt: str | None = None


class Numbered(Tagged, tag="request"):
    """A request, with the number that its response will have."""

    request_id: Id
    request: SocketRequest


PIPELINE: Final = msgspec.json.Decoder(Pipeline)
CURSOR: Final = msgspec.json.Decoder(Cursor)
SOCKET_MESSAGE: Final[msgspec.json.Decoder[Hello | Numbered]] = msgspec.json.Decoder(
    Hello | Numbered
)


def decode[Message](
    decoder: msgspec.json.Decoder[Message], content: bytes | bytearray | str
) -> Message:
    """Return the message that some JSON stands for. Raises ProtocolError."""
    try:
        try:
            return decoder.decode(content)
        except msgspec.DecodeError:
            # JavaScript writes lone surrogates. They fail their statement, and not the message.
            text = content if isinstance(content, str) else content.decode()
            return decoder.decode(_UP_TO_SURROGATE.sub(_mark_surrogate, text, SURROGATES_MAX))
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise ProtocolError(f"invalid Hrana message: {error}") from None


def _mark_surrogate(found: re.Match[str]) -> str:
    return found[1] + LONE_SURROGATE if found[2].startswith("\\u") else found[0]
