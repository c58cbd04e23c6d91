"""Turns ZooKeeper's write requests into operations of the tree, and their results into replies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.codecs.zookeeper import server as jute
from quorate.codecs.zookeeper.records import Code, RecordError, text
from quorate.codecs.zookeeper.server import RequestReader
from quorate.tree.acl import OPEN, Identities, resolved
from quorate.tree.commands import Answer, Check, Create, Delete, Multi, SetAcl, SetData, Step
from quorate.tree.data_tree import Result
from quorate.tree.znodes import CONTAINER, Acl, Znode, is_valid

CREATES: Final = frozenset((jute.CREATE, jute.CREATE2, jute.CREATE_CONTAINER, jute.CREATE_TTL))
IN_MULTI: Final = CREATES | {jute.DELETE, jute.SET_DATA, jute.CHECK}
STEPS: Final = IN_MULTI | {jute.SET_ACL}
TTL_MS_MAX: Final = 2**40 - 1
_OPEN: Final = jute.acl(OPEN)
_NULL: Final = jute.nullable(None)
_CONTAINER_FLAGS: Final = 4


class Mode(NamedTuple):
    """What the flags of a create ask for."""

    is_ephemeral: bool = False
    is_sequential: bool = False
    has_ttl: bool = False


MODES: Final = {
    0: Mode(),
    1: Mode(is_ephemeral=True),
    2: Mode(is_sequential=True),
    3: Mode(is_ephemeral=True, is_sequential=True),
    _CONTAINER_FLAGS: Mode(),
    5: Mode(has_ttl=True),
    6: Mode(is_sequential=True, has_ttl=True),
}


def read_step(opcode: int, reader: RequestReader, identities: Identities) -> Step:
    """Decode a request whose opcode is one of `STEPS`. Raises RecordError."""
    path = reader.text()
    if opcode == jute.SET_DATA:
        return SetData(path, reader.buffer(), reader.integer())
    if opcode == jute.DELETE:
        return Delete(path, reader.integer())
    if opcode == jute.CHECK:
        return Check(path, reader.integer())
    if opcode != jute.SET_ACL:
        return _read_create(opcode, path, reader, identities)
    acl, version = _read_acl(reader, identities), reader.integer()
    if not is_valid(path):
        return Answer(Code.BAD_ARGUMENTS)
    return Answer(Code.INVALID_ACL) if acl is None else SetAcl(path, acl, version)


def read_multi(reader: RequestReader, identities: Identities) -> tuple[Multi | Answer, list[int]]:
    """Decode a multi, and the opcodes of its steps. Raises RecordError."""
    steps, opcodes, is_refused = [], [], False
    while (opcode := reader.part()) is not None:
        if opcode not in IN_MULTI:
            raise RecordError(f"a multi has a step with the opcode {opcode}")
        if opcode in CREATES:
            path, data, has_acl = reader.text(), reader.buffer(), not reader.skip(_NULL)
            acl, flags = _read_acl(reader, identities) if has_acl else None, reader.integer()
            ttl = reader.long() if opcode == jute.CREATE_TTL else 0
            # Here ZooKeeper lets the flags choose the opcode, and checks them while it decodes.
            if opcode != jute.CREATE_TTL:
                is_refused |= not has_acl or flags not in MODES or MODES[flags].has_ttl
            elif flags not in MODES or not MODES[flags].has_ttl:
                opcode = jute.CREATE
            opcode = jute.CREATE_CONTAINER if flags == _CONTAINER_FLAGS else opcode
            steps.append(_create(opcode, path, data, acl, flags, ttl))
        else:
            steps.append(read_step(opcode, reader, identities))
        opcodes.append(opcode)
    return Answer(Code.MARSHALLING) if is_refused else Multi(steps), opcodes


def without_growth(step: Step) -> Step:
    """Return what a step becomes while the disks or the tree are full."""
    return Answer(Code.QUOTA_EXCEEDED) if isinstance(step, Create | SetData) else step


def stat_of(znode: Znode) -> bytes:
    """Encode the metadata of a znode."""
    return jute.stat(
        znode.czxid,
        znode.mzxid,
        znode.ctime,
        znode.mtime,
        znode.version,
        znode.cversion,
        znode.aversion,
        znode.owner,
        len(znode.data or b""),
        znode.children,
        znode.pzxid,
    )


def body_of(opcode: int, path: str, znode: Znode) -> bytes:
    """Encode the reply to a step that has written a znode."""
    if opcode == jute.CREATE:
        return text(path)
    return text(path) + stat_of(znode) if opcode in CREATES else stat_of(znode)


def multi_body(opcodes: Sequence[int], results: Sequence[Result]) -> bytes:
    """Encode the reply to a multi. Its header says OK, also if it has failed."""
    if results and isinstance(code := results[-1], int) and code:
        skipped = [Code.RUNTIME_INCONSISTENCY] * (len(opcodes) - len(results))
        return jute.failed_parts([*[0] * (len(results) - 1), code, *skipped]) + jute.END_OF_MULTI
    parts = []
    for opcode, result in zip(opcodes, results, strict=True):
        kind = jute.CREATE2 if opcode in (jute.CREATE_CONTAINER, jute.CREATE_TTL) else opcode
        parts.append(jute.part(kind, b"" if isinstance(result, int) else body_of(opcode, *result)))
    return b"".join(parts) + jute.END_OF_MULTI


def _read_create(opcode: int, path: str, reader: RequestReader, identities: Identities) -> Step:
    data, acl, flags = reader.buffer(), _read_acl(reader, identities), reader.integer()
    ttl = reader.long() if opcode == jute.CREATE_TTL else 0
    return _create(opcode, path, data, acl, flags, ttl)


def _create(
    opcode: int, path: str, data: bytes | None, acl: Acl | None, flags: int, ttl: int
) -> Step:
    mode = MODES.get(flags)
    if mode is None or "/" not in path or "\0" in path:
        return Answer(Code.BAD_ARGUMENTS)
    if (mode.has_ttl or opcode == jute.CREATE_TTL) and not (mode.has_ttl and 0 < ttl <= TTL_MS_MAX):
        return Answer(Code.BAD_ARGUMENTS)
    if acl is None:
        return Answer(Code.INVALID_ACL)
    if opcode == jute.CREATE_CONTAINER:  # the opcode decides, not the flags
        return Create(path, data, acl, is_sequential=mode.is_sequential, ttl=CONTAINER)
    return Create(path, data, acl, mode.is_ephemeral, mode.is_sequential, ttl * mode.has_ttl)


def _read_acl(reader: RequestReader, identities: Identities) -> Acl | None:
    return () if reader.skip(_OPEN) else resolved(reader.acl(), identities)
