"""Runs user functions on map entries, in a thread of the node.

A node runs only the functions that its configuration allows, each named by its import path. They
run one after the other, and take turns: the calls of one function don't hold up another. Python
can't stop a thread: when a function takes too long, the node abandons the call and its thread.
"""

from __future__ import annotations

import asyncio
import enum
import math
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from quorate.dht.shapes import type_of
from quorate.errors import InvalidRequest, LimitExceeded, QuorateError
from quorate.runtime.interpreter.named_functions import load_function
from quorate.runtime.ports import Background

SECONDS: Final = 1.0
"""How long a function may take."""
ABANDONED_MAX: Final = 4
"""After so many abandoned threads of one function, the node runs it no more."""
RESULT_BYTES_MAX: Final = 1024
"""The largest result of a function. It is stored with the entry until the caller's next change."""


class ValueEncoding(enum.IntEnum):
    """How the values of a map are encoded, so that functions can be given plain Python values."""

    BYTES = 0
    PACKED = 1
    JSON = 2


def plain_value(value: bytes, form: ValueEncoding) -> Any:
    """Decode a value to plain Python."""
    return _TO_PLAIN[form](value)


class EditableEntry:
    """A map entry that a function may change: the key, and its value (None if there is none)."""

    def __init__(self, key: Any, value: Any) -> None:
        self.key: Any = key
        self.value: Any = value


class FunctionResult(msgspec.Struct, frozen=True):
    """An entry's new value (None deletes it), and the result that the function returned."""

    value: bytes | None
    result: bytes


Thing = TypeVar("Thing")
Done: TypeAlias = Callable[[Thing | QuorateError], None]
Function: TypeAlias = Callable[..., Any]

_sorted_pack = msgspec.msgpack.Encoder(order="deterministic").encode
_sorted_json = msgspec.json.Encoder(order="deterministic").encode


def _pack(value: object) -> bytes:
    try:
        return _sorted_pack(value)
    except TypeError:  # msgspec sorts only keys that are text, and sets of one type
        return msgspec.msgpack.encode(value)


def _json(value: object) -> bytes:
    try:
        data = _sorted_json(value)
    except TypeError:
        data = msgspec.json.encode(value)
    check_finite(value, data)
    return data


def check_finite(value: object, data: bytes) -> None:
    """Raise InvalidRequest if a value has NaN or infinity, which became null in its JSON."""
    parts = [msgspec.to_builtins(value)] if b"null" in data else []
    while parts:
        part = parts.pop()
        if isinstance(part, float) and not math.isfinite(part):
            raise InvalidRequest(f"{part} can't be written: JSON has only finite numbers")
        if isinstance(part, dict | list | tuple):
            parts += part.values() if isinstance(part, dict) else part


_unpack = msgspec.msgpack.Decoder().decode
_TO_PLAIN: Final[Mapping[ValueEncoding, Callable[[bytes], Any]]] = {
    ValueEncoding.BYTES: bytes,
    ValueEncoding.PACKED: _unpack,
    ValueEncoding.JSON: msgspec.json.Decoder().decode,
}
_TO_BYTES: Final[Mapping[ValueEncoding, Callable[[Any], bytes]]] = {
    ValueEncoding.BYTES: lambda value: memoryview(value).tobytes(),
    ValueEncoding.PACKED: _pack,
    ValueEncoding.JSON: _json,
}


def path_of(function: Function) -> str:
    """Return the import path of a function, as nodes expect it."""
    return f"{function.__module__}:{function.__qualname__}"


def encode_arguments(arguments: tuple[object, ...]) -> bytes:
    """Encode the arguments of a function call. Raises `InvalidRequest`."""
    try:
        return _pack(arguments)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidRequest(f"{arguments!r:.200} can't be sent: {error}") from error


class FunctionAllowlist:
    """The functions that a node may run. Raises ConfigurationError if a path has no function."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._functions = {path: load_function(path) for path in paths}

    def find(self, path: str) -> Function:
        """Return a function by its path. Raises `InvalidRequest` if the node may not run it."""
        found = self._functions.get(path)
        if found is None:
            raise InvalidRequest(
                f"this node does not run {path!r}: start all nodes with --map-function {path}"
            )
        return found


class Functions:
    """Runs functions in threads. `find` returns one by its path, or raises a QuorateError."""

    def __init__(
        self, find: Callable[[str], Function], background: Callable[[str], Background]
    ) -> None:
        self._find = find
        self._new_thread = background
        self._thread: Background | None = None
        self._waiting: dict[str, deque[tuple[Callable[[], Any], Callable[[Any], None]]]] = {}
        """The calls of each function, in the order of their turns. The very first one runs."""
        self._abandoned: Counter[str] = Counter()

    def why_not(self, path: str) -> QuorateError | None:
        """Return the error if this node can't run a function, else None."""
        try:
            self._find(path)
        except QuorateError as error:
            return error
        return None

    def run[Thing](self, path: str, work: Callable[[Function], Thing], done: Done[Thing]) -> None:
        """Run `work(function)` in the thread, then call `done` with its result or the error."""
        try:
            function = self._find(path)
        except QuorateError as error:
            done(error)
            return
        if self._abandoned[path] >= ABANDONED_MAX:
            done(_never_ends(path))
            return
        is_idle = not self._waiting
        self._waiting.setdefault(path, deque()).append((partial(work, function), done))
        if is_idle:
            self._next()

    def close(self) -> None:
        """Stop the thread, unless a function is still running."""
        if self._thread is not None and not self._waiting:
            self._thread.close()

    def _next(self) -> None:
        path, calls = next(iter(self._waiting.items()))
        is_abandoned = False
        thread = self._thread = self._thread or self._new_thread("quorate-map-functions")

        def give_up() -> None:
            nonlocal is_abandoned
            self._thread, is_abandoned = None, True
            self._abandoned[path] += 1
            self._end(path, InvalidRequest(f"{path} ran for over {SECONDS:g} s and was abandoned"))

        def ended(outcome: object, error: BaseException | None) -> None:
            if is_abandoned:
                self._abandoned[path] -= 1
                thread.close()
                return
            timer.cancel()
            if error is None or isinstance(error, QuorateError):
                self._end(path, error or outcome)
            else:
                self._end(path, InvalidRequest(f"{path} raised {type(error).__name__}: {error}"))

        timer = asyncio.get_running_loop().call_later(SECONDS, give_up)
        thread.start(ended, calls[0][0])

    def _end(self, path: str, outcome: object) -> None:
        calls = self._waiting.pop(path)
        done = calls.popleft()[1]
        is_refused = self._abandoned[path] >= ABANDONED_MAX
        if calls and not is_refused:
            self._waiting[path] = calls
        # In this order, because `done` may queue the next function at once.
        if self._waiting:
            self._next()
        for _, refused in calls if is_refused else ():
            refused(_never_ends(path))
        done(outcome)


def _never_ends(path: str) -> InvalidRequest:
    return InvalidRequest(
        f"{ABANDONED_MAX} calls of {path} never returned: fix it, then restart the node"
    )


def edit(
    function: Function,
    key: Any,
    value: bytes | None,
    arguments: bytes,
    form: ValueEncoding,
    *,
    shape: bytes = b"",
) -> FunctionResult:
    """Call a function with an entry and its arguments; return the new value and the result.

    Raises an error if the caller could not read the result, or the new value by its `shape`.
    """
    entry = EditableEntry(key, None if value is None else plain_value(value, form))
    result = _pack(function(entry, *_unpack(arguments)))
    if len(result) > RESULT_BYTES_MAX:
        raise LimitExceeded(
            f"the function's result is {len(result)} bytes, but the limit is {RESULT_BYTES_MAX}"
        )
    _unpack(result)
    new = None if entry.value is None else _TO_BYTES[form](entry.value)
    if shape and new is not None and new != value:
        decode = msgspec.json.decode if form is ValueEncoding.JSON else msgspec.msgpack.decode
        try:
            decode(new, type=type_of(shape))
        except msgspec.ValidationError as error:
            raise InvalidRequest(
                f"the function's value does not have the map's type, so it was not written: {error}"
            ) from error
    return FunctionResult(new, result)
