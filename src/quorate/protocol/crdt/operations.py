"""The operations on CRDT values, and how `apply` turns one into a delta that replicas merge.

A delta contains the new changes, and the earlier ones that they replace or undo.

Invariant: a delta has seen nothing but its own changes and those that it replaces, so it never
undoes another client's change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import InvalidRequest
from quorate.protocol.crdt.state import (
    Actor,
    Cell,
    Dot,
    Kind,
    Path,
    State,
    decode_state,
    encode_state,
    has_seen,
    last_number,
    seen_in,
)
from quorate.protocol.placement.keys import encode_key

DEPTH_MAX: Final = 16
"""How deep maps may be nested."""
SUM_MAX: Final = (1 << 63) - 1


class Increment(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Add a number to a counter; it may be negative."""

    by: int = 1


class AddElements(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Add elements to a set: text, bytes, integers, and tuples of them."""

    elements: tuple[Any, ...]


class RemoveElements(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Remove elements from a set. An element that is added at the same time stays."""

    elements: tuple[Any, ...]


class Assign(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Set a register that keeps siblings: all values that were assigned at the same time.

    It replaces only the values that the writer has read, which `context` says (see `context_of`).
    Without a context it replaces all values that the coordinator knows.
    """

    value: Any
    context: bytes | None = None


class Replace(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Set a register that keeps only the last value."""

    value: Any


class RemoveField(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Remove a field from a map. Changes of the field at the same time stay."""

    field: str


class Update(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Change a field of a map; the field is created if it does not exist."""

    field: str
    operation: Operation


Operation: TypeAlias = (
    "Increment | AddElements | RemoveElements | Assign | Replace | RemoveField | Update"
)

encode_operation = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(
    Increment | AddElements | RemoveElements | Assign | Replace | RemoveField | Update
).decode


def decode_operation(encoded: bytes) -> Operation:
    """Return what `encode_operation` encoded; raises `InvalidRequest` for any other bytes."""
    try:
        operation: Operation = _decode(encoded)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"the bytes are not an operation on a CRDT: {error}") from error
    return operation


# From operations to deltas.

_encode_value = msgspec.msgpack.Encoder(order="deterministic").encode

_KINDS: Final[Mapping[type, Kind]] = {
    Increment: Kind.COUNTER,
    AddElements: Kind.SET,
    RemoveElements: Kind.SET,
    Assign: Kind.SIBLINGS,
    Replace: Kind.REGISTER,
    RemoveField: Kind.MAP,
    Update: Kind.MAP,
}


def apply(state: bytes | None, operation: Operation, actor: Actor, stamp: int = 0) -> bytes:
    """Return the delta of an operation, which every replica has to join.

    `state` must include all earlier changes that `actor` made to this value; it is None if there is
    no value yet. `stamp` is the time
    that decides between writes of last-writer-wins registers. Raises `InvalidRequest` for an
    invalid operation, or one for another kind of value.
    """
    kind = _KINDS[type(operation)]
    before = State(kind, {}, {}) if state is None else decode_state(state)
    if before.kind is not kind:
        raise InvalidRequest(
            f"{type(operation).__name__} is for a {kind.name.lower()}, and this value is a "
            f"{before.kind.name.lower()}"
        )
    return encode_state(_Change(before, actor, stamp).made_by(operation))


class _Change:
    """Builds one delta."""

    def __init__(self, before: State, actor: Actor, stamp: int) -> None:
        self._before = before
        self._actor = actor
        self._stamp = stamp
        self._next = last_number(before.seen, actor) + 1
        self._cells: dict[Dot, Cell] = {}
        self._replaced: list[Dot] = []

    def made_by(self, operation: Operation) -> State:
        """Return the delta of an operation."""
        path: Path = ()
        while isinstance(operation, Update):
            if len(path) >= 2 * DEPTH_MAX:
                raise InvalidRequest(f"maps can be nested at most {DEPTH_MAX} deep")
            path = (*path, operation.field.encode(), self._kind_of_field(path, operation))
            operation = operation.operation
        _HANDLERS[type(operation)](self, path, operation)
        return State(self._before.kind, self._cells, seen_in([*self._cells, *self._replaced]))

    def _kind_of_field(self, path: Path, update: Update) -> Kind:
        """Return the kind that an update needs; raises InvalidRequest if the field has another."""
        kind = _KINDS[type(update.operation)]
        there = {
            cell.path[len(path) + 1]
            for cell in self._within((*path, update.field.encode())).values()
        }
        if there and kind not in there:
            known = Kind(min(int(each) for each in there))
            raise InvalidRequest(
                f"{type(update.operation).__name__} is for a {kind.name.lower()}, and the field "
                f"{update.field[:64]!r} is a {known.name.lower()}"
            )
        return kind

    def _within(self, path: Path) -> dict[Dot, Cell]:
        size = len(path)
        return {dot: cell for dot, cell in self._before.cells.items() if cell.path[:size] == path}

    def _elements(self, path: Path) -> dict[object, list[Dot]]:
        elements: dict[object, list[Dot]] = {}
        for dot, cell in self._within(path).items():
            elements.setdefault(cell.path[-1], []).append(dot)
        return elements

    def _put(self, cell: Cell, replaced: Iterable[Dot]) -> None:
        self._cells[Dot(self._actor, self._next)] = cell
        self._next += 1
        self._replaced += replaced

    def increment(self, path: Path, operation: Increment) -> None:
        """Replace the actor's last sum by a new one; every actor has its own sum."""
        own = {
            dot: cell.payload
            for dot, cell in self._within(path).items()
            if dot.actor == self._actor and isinstance(cell.payload, int)
        }
        total = (own[max(own)] if own else 0) + operation.by
        if abs(total) > SUM_MAX:
            raise InvalidRequest(f"a counter can't exceed {SUM_MAX}")
        self._put(Cell(path, total), own)

    def add(self, path: Path, operation: AddElements) -> None:
        """Add each element, even if it exists: a removal at the same time then keeps it."""
        there = self._elements(path)
        for element in dict.fromkeys(map(_encode_element, operation.elements)):
            self._put(Cell((*path, element)), there.get(element, ()))

    def remove(self, path: Path, operation: RemoveElements) -> None:
        """Undo the known additions of each element."""
        there = self._elements(path)
        for element in operation.elements:
            self._replaced += there.get(_encode_element(element), ())

    def assign(self, path: Path, operation: Assign) -> None:
        """Add a value, and replace those that the writer has read."""
        known = self._within(path)
        if operation.context is not None:
            read = decode_state(operation.context).seen
            known = {dot: cell for dot, cell in known.items() if has_seen(read, dot)}
        self._put(Cell(path, _encode_plain(operation.value)), known)

    def replace(self, path: Path, operation: Replace) -> None:
        """Replace all known values; the new stamp is always above theirs."""
        known = self._within(path)
        stamp = max((self._stamp, *(cell.stamp + 1 for cell in known.values())))
        self._put(Cell(path, _encode_plain(operation.value), stamp), known)

    def remove_field(self, path: Path, operation: RemoveField) -> None:
        """Undo all known changes in a field."""
        self._replaced += self._within((*path, operation.field.encode()))


_HANDLERS: Final[Mapping[type, Callable[[_Change, Path, Any], None]]] = {
    Increment: _Change.increment,
    AddElements: _Change.add,
    RemoveElements: _Change.remove,
    Assign: _Change.assign,
    Replace: _Change.replace,
    RemoveField: _Change.remove_field,
}


def _encode_element(element: object) -> bytes:
    try:
        return encode_key(_as_tuple(element))
    except RecursionError as error:
        raise InvalidRequest("the tuples of an element are nested too deeply") from error


def _as_tuple(element: Any) -> Any:
    """Turn lists back into tuples: MessagePack has only one type for both."""
    return tuple(map(_as_tuple, element)) if isinstance(element, list | tuple) else element


def _encode_plain(value: object) -> bytes:
    try:
        try:
            return _encode_value(value)
        except TypeError:  # msgspec sorts only keys that are text
            return encode_operation(value)
    except (TypeError, OverflowError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"{value!r:.100} can't be stored in a register: {error}") from error
