"""The messages at the start of a connection, and the rules for accepting it.

The client sends `MAGIC` and a `Hello` in a frame. The node answers with a `Welcome` in a frame, or
with a `Refusal` and closes the connection. If the hello wants another member, the answer may be
`Forwarded`: all further bytes go to that member, and the client begins anew, with TLS if it is on.

Invariant: the magic bytes, the position of `Hello.version` and the whole `Refusal` never change, so
that any two versions can send each other that they don't match.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Annotated, TypeAlias

import msgspec

from quorate.errors import FrameInvalid

MAGIC = b"QUORATE1"
PROTOCOL_VERSION = 1
HELLO_LIMIT = 64 * 1024
"""The maximum size of a handshake's frame in bytes. Later frames have another limit."""

FOR_OTHERS = 1
"""A feature of clients: they send requests for other users, whom their certificate does not
name."""
ANY_NODE_LOGIN = 2
"""A feature of clients: any node may log them in, not only the leader."""
FOR_MAPS = ANY_NODE_LOGIN
RESENDS_IN_DOUBT = 4
"""A feature of clients: they send a write to a database again after OUTCOME_UNKNOWN."""
ATTACHES_LINES = 32
"""A feature of nodes, told to clients: they attach a direct line to a client's connection."""

Natural: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]


class Role(enum.IntEnum):
    """The purpose of a connection. Each has its own queue, so that bulk data never delays Raft."""

    CLIENT = 0
    PEER = 1
    BULK = 2


class Origin(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Which history of its cluster a node has. Nodes of older releases don't send it."""

    disk: Natural
    """The id of the node's disk."""
    founders: tuple[Natural, ...]
    """The ids of the disks that founded its history; none while it waits for its admission."""
    is_empty: bool
    """Whether its log has no entries."""


class Hello(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The client's first message. Only clients may send the `cluster_id` 0, for unknown."""

    version: int
    role: Role = Role.CLIENT
    cluster_id: Natural = 0
    node_id: Natural = 0
    features: Natural = 0
    address: str = ""
    credential: bytes = b""
    origin: Origin | None = None
    wanted: str = ""
    """The address of the member that a client wants. If no member has it, any node will do."""

    def __repr__(self) -> str:
        # Without the credential, which must not appear in logs and tracebacks.
        return (
            f"Hello(version={self.version}, role={self.role.name}, cluster_id={self.cluster_id}, "
            f"node_id={self.node_id}, features={self.features}, address={self.address!r})"
        )


class Welcome(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """The node's answer. If `leader_address` is empty, no leader is known."""

    version: int
    cluster_id: Natural
    node_id: Natural
    features: Natural
    commit_index: Natural
    leader_address: str
    members: tuple[str, ...] = ()
    """The addresses of all members that this node knows."""
    origin: Origin | None = None
    """Only other nodes get it."""
    services: dict[str, int] = {}
    """The version of each service that the node hosts. Empty from older releases."""
    address: str = ""
    """This node's own address among the members. Empty from older releases."""


class Forwarded(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """Says that the connection now leads to the wanted member."""


class RefusalCode(enum.IntEnum):
    """Why a handshake was refused."""

    VERSION = 1
    CLUSTER = 2
    MEMBERSHIP = 3
    CREDENTIAL = 4
    BUSY = 5
    """Too many connections. This refusal may go away by itself."""
    UNREACHED = 6
    """The node does not reach the wanted member. That may go away too."""


class Refusal(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """Says why the node closes the connection.

    `code` is a plain number, since newer versions may add codes.
    """

    code: int
    message: str


Answer: TypeAlias = Welcome | Refusal | Forwarded


class _Version(msgspec.Struct, array_like=True):
    version: int


_encoder = msgspec.msgpack.Encoder()
_hello_decoder = msgspec.msgpack.Decoder(Hello)
_version_decoder = msgspec.msgpack.Decoder(_Version)
_answer_decoder: msgspec.msgpack.Decoder[Answer] = msgspec.msgpack.Decoder(Answer)

# All errors that msgspec raises for invalid bytes, deep nesting included.
_DECODE_ERRORS = (msgspec.MsgspecError, ValueError, RecursionError)


def encode_hello(hello: Hello) -> bytes:
    """Encode the client's first message."""
    return _encoder.encode(hello)


def decode_hello(payload: bytes) -> Hello:
    """Decode the client's first message. Raises FrameInvalid.

    If the version is different, only `version` is read, so that the refusal can name it.
    """
    try:
        version = _version_decoder.decode(payload).version
        if version != PROTOCOL_VERSION:
            return Hello(version)
        return _hello_decoder.decode(payload)
    except _DECODE_ERRORS as error:
        raise FrameInvalid(f"the first frame is not a valid hello: {error}") from error


def encode_answer(answer: Answer) -> bytes:
    """Encode the node's answer."""
    return _encoder.encode(answer)


def decode_answer(payload: bytes) -> Answer:
    """Decode the node's answer. Raises FrameInvalid."""
    try:
        return _answer_decoder.decode(payload)
    except _DECODE_ERRORS as error:
        raise FrameInvalid(
            f"the answer to a hello is neither welcome nor refusal: {error}"
        ) from error


def check_hello(
    hello: Hello, *, cluster_id: int, is_member: Callable[[int], bool]
) -> Refusal | None:
    """Return why the client is refused, or None if it is accepted.

    `is_member` says whether a node id belongs to the cluster. It is called for peers only.
    """
    if hello.version != PROTOCOL_VERSION:
        return Refusal(
            RefusalCode.VERSION,
            f"protocol version {hello.version} was offered, but this node speaks version "
            f"{PROTOCOL_VERSION}: install matching releases of quorate",
        )
    is_client = hello.role is Role.CLIENT
    if hello.cluster_id != cluster_id and not (is_client and hello.cluster_id == 0):
        reason = "" if is_client else ", and that both nodes started with the same peers and token"
        return Refusal(
            RefusalCode.CLUSTER,
            f"cluster {hello.cluster_id:x} was asked for, but this node belongs to cluster "
            f"{cluster_id:x}: check the address{reason}",
        )
    if not is_client and not is_member(hello.node_id):
        return Refusal(
            RefusalCode.MEMBERSHIP,
            f"node {hello.node_id} is not a member of cluster {cluster_id:x}: add it to the "
            "membership first",
        )
    return None


class ConnectionLimits(msgspec.Struct, frozen=True):
    """The limits of one connection."""

    frame_bytes: int = 16 * 1024 * 1024
    handshake_seconds: float = 5.0
    high_water_bytes: int = 4 * 1024 * 1024
    overflow_bytes: int = 64 * 1024 * 1024
