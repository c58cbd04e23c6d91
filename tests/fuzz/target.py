"""What a fuzz target consists of, and what the targets share. Nothing here needs the fuzzer."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from itertools import cycle
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect

SEPARATOR: Final = b"\xfe|\xfe"
"""Divides an input into parts, so that a part can grow without a length that must follow it."""

Read = Callable[[bytes], object]
Seeds = Callable[[], Iterable[bytes]]
Refusals = tuple[type[Exception], ...]


class Parser(NamedTuple):
    """A function that reads bytes, inputs that it accepts, and the errors that it may raise."""

    read: Read
    seeds: Seeds
    refusals: Refusals


class Target:
    """Parsers that are fuzzed together. The first byte of an input chooses one of them.

    The fuzzer follows the branches of the modules whose names begin with one of `modules`.
    """

    def __init__(self, *modules: str) -> None:
        self.modules = modules
        self.parsers: list[Parser] = []

    def parser(self, seeds: Seeds, *refusals: type[Exception]) -> Callable[[Read], Read]:
        def add(read: Read) -> Read:
            self.parsers.append(Parser(read, seeds, refusals))
            return read

        return add

    def seeds(self) -> list[list[bytes]]:
        """Return the first inputs of each parser."""
        return [
            [bytes([number]) + seed for seed in parser.seeds()]
            for number, parser in enumerate(self.parsers)
        ]

    def run(self, data: bytes) -> None:
        """Whatever this raises is a finding."""
        if data:
            parser = self.parsers[data[0] % len(self.parsers)]
            with suppress(*parser.refusals):
                parser.read(data[1:])


def pieces_of(data: bytes) -> list[bytes]:
    """Cut an input into small pieces. Its own bytes give their sizes, so a finding repeats."""
    pieces, at, sizes = [], 0, cycle(data[::-1])
    while at < len(data):
        size = 1 + next(sizes) % 23 + at // 8
        pieces.append(data[at : at + size])
        at += size
    return pieces


def however_cut(read: Callable[[list[bytes]], Any], data: bytes, *refusals: type[Exception]) -> Any:
    """Read an input whole and in pieces. Both must give the same result, or both refuse."""
    try:
        whole = read([data] if data else [])
    except refusals:
        read(pieces_of(data))
        raise AssertionError("it is refused whole, and accepted in pieces") from None
    with accepted(*refusals):
        assert read(pieces_of(data)) == whole
    return whole


class accepted:  # noqa: N801  it is used like `suppress`
    """Makes a refusal a finding, where the input is known to be good."""

    def __init__(self, *refusals: type[Exception]) -> None:
        self._refusals = refusals

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, self._refusals):
            raise AssertionError("a good input is refused") from error  # noqa: TRY004  a finding


def samples_of(kind: Any) -> list[bytes]:
    """Encode one value for each member of a union, with all of its fields filled in."""
    return [msgspec.msgpack.encode(each) for each in _samples(inspect.type_info(kind), ())]


def _samples(kind: Any, above: tuple[type, ...]) -> list[Any]:
    def first(inner: Any) -> Any:
        return _samples(inner, above)[0]

    match kind:
        case inspect.UnionType():
            found = [each for member in kind.types for each in _samples(member, above)]
        case inspect.StructType() if kind.cls in above:
            found = []
        case inspect.StructType():
            above = (*above, kind.cls)
            found = [kind.cls(**{each.name: first(each.type) for each in kind.fields})]
        case inspect.TupleType():
            found = [tuple(map(first, kind.item_types))]
        case inspect.NamedTupleType():
            found = [tuple(first(each.type) for each in kind.fields)]
        case inspect.CollectionType():
            found = [tuple(_samples(kind.item_type, above))]
        case inspect.DictType():
            found = [{first(kind.key_type): first(kind.value_type)}]
        case inspect.EnumType(cls=choices) | inspect.LiteralType(values=choices):
            found = list(choices)
        case _:
            found = [_PLAIN[type(kind)]]
    return found


_PLAIN: Final = {
    inspect.AnyType: 1,
    inspect.BoolType: True,
    inspect.BytesType: b"key",
    inspect.FloatType: 1.5,
    inspect.IntType: 1,
    inspect.MemoryViewType: b"view",
    inspect.NoneType: None,
    inspect.RawType: msgspec.Raw(b"\x90"),
    inspect.StrType: "name",
}


class _Loop(asyncio.BaseEventLoop):
    """A loop without sockets, whose time jumps to the next timer."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self._now = 0.0

    def time(self) -> float:
        return self._now

    def select(self, timeout: float | None) -> None:
        assert timeout is not None, "it waits for something that never happens"
        self._now += timeout

    def _process_events(self, _events: object) -> None:
        pass

    def _write_to_self(self) -> None:
        pass


class _Errors(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.records: list[logging.LogRecord] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.records.append(record)


def run(main: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine. An error that a server or the loop only logs is a finding, too."""
    loop, errors = _Loop(), _Errors()
    logging.root.addHandler(errors)
    try:
        return loop.run_until_complete(main)
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()
        logging.root.removeHandler(errors)
        for record in errors.records:
            raise AssertionError(record.getMessage()) from (record.exc_info or (None, None))[1]
