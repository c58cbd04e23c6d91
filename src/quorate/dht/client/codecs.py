"""Codecs that turn the values of a map into bytes and back: MessagePack, JSON, plain bytes."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Any, Final, Protocol, TypeVar, cast

import msgspec

from quorate.dht.functions import ValueEncoding, check_finite
from quorate.dht.shapes import shape_of
from quorate.errors import InvalidRequest
from quorate.runtime.interpreter.callbacks import refuse_unless_plain
from quorate.store.models import decode_model, encode_model
from quorate.store.round_trip import is_preserved
from quorate.store.value_types import undefined_name

Value = TypeVar("Value")


SHOWN: Final = 60
PLAIN: Final = frozenset((str, bool, int, float))
_INVALID: Final = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError)


class Codec(Protocol[Value]):
    """Encodes and decodes values. Serial maps compare values by `==` if their bytes differ."""

    def encode(self, value: Value) -> bytes:
        """Return a value's bytes."""

    def decode(self, data: bytes) -> Value:
        """Return the value of these bytes."""


class _TypedCodec(Codec[Value]):
    """Encodes the values of a type that msgspec supports."""

    def __init__(self, kind: type[Value], wire: Any) -> None:
        self._kind = kind
        self._sorted: Callable[[Value], bytes] = wire.Encoder(
            enc_hook=encode_model, order="deterministic"
        ).encode
        self._unsorted: Callable[[Value], bytes] = wire.Encoder(enc_hook=encode_model).encode
        try:
            decoder = wire.Decoder(kind, dec_hook=decode_model)
        except NameError as error:
            raise undefined_name(kind, error) from error
        self._decode: Callable[[bytes], Value] = decoder.decode

    @cached_property
    def shape(self) -> bytes:
        """The structure of the type, for nodes."""
        return shape_of(self._kind)

    @property
    def is_canonical(self) -> bool:
        """Whether equal values have equal bytes, whoever wrote them."""
        return False

    def encode(self, value: Value) -> bytes:
        """Return a value's bytes. Raises InvalidRequest if they would decode to another value."""
        data = self._encode(value)
        if type(value) is self._kind and self._kind in PLAIN:
            return data
        try:
            read = self._decode(data)
        except _INVALID as error:
            raise self._refusal(value, str(error)) from error
        if not is_preserved(value, read):
            raise self._refusal(value, f"it would be read as {_shown(read)}")
        return data

    def decode(self, data: bytes) -> Value:
        """Return the value of these bytes. Raises InvalidRequest if they have another type."""
        try:
            return self._decode(data)
        except _INVALID as error:
            raise InvalidRequest(
                f"the map's value is not of type {_name(self._kind)}: {error}; was it written as "
                "another type, or as text by `quorate map put`?"
            ) from error

    def _encode(self, value: Value) -> bytes:
        try:
            try:
                return self._sorted(value)
            except TypeError:  # msgspec sorts only keys that are text, and sets of one type
                return self._unsorted(value)
        except _INVALID as error:
            raise InvalidRequest(f"a {type(value).__name__} can't be encoded: {error}") from error

    def _refusal(self, value: object, reason: str) -> InvalidRequest:
        return InvalidRequest(
            f"{_shown(value)} can't be written: the map's values are of type {_name(self._kind)} "
            f"({reason})"
        )


class PackedCodec(_TypedCodec[Value]):
    """Encodes any type that msgspec knows as MessagePack: dataclasses, structs, dicts, dates."""

    def __init__(self, kind: type[Value]) -> None:
        super().__init__(kind, msgspec.msgpack)

    @property
    def is_canonical(self) -> bool:
        """Whether equal values have equal bytes, whoever wrote them."""
        return self._kind in (str, bool, int)


class JsonCodec(_TypedCodec[Value]):
    """Encodes any type that msgspec supports as JSON, for values that other programs also read."""

    def __init__(self, kind: type[Value]) -> None:
        super().__init__(kind, msgspec.json)

    def _encode(self, value: Value) -> bytes:
        data = super()._encode(value)
        check_finite(value, data)
        return data


class RawCodec(Codec[bytes]):
    """Stores bytes unchanged."""

    def encode(self, value: bytes) -> bytes:
        """Return the bytes. Raises InvalidRequest for anything else."""
        if value is None:
            raise InvalidRequest("a value can't be None: delete the key instead")
        if not isinstance(value, bytes):
            raise InvalidRequest(
                f"the map's values are bytes, not {type(value).__name__}: pass the type, as in "
                f"client.map(..., values={type(value).__name__})"
            )
        return value

    def decode(self, data: bytes) -> bytes:
        """Return the bytes."""
        return data


def form_of(codec: Codec[Any]) -> ValueEncoding:
    """Return the form in which nodes can decode a codec's values for functions."""
    if isinstance(codec, PackedCodec):
        return ValueEncoding.PACKED
    return ValueEncoding.JSON if isinstance(codec, JsonCodec) else ValueEncoding.BYTES


def codec_for[Value](values: type[Value] | Codec[Value]) -> Codec[Value]:
    """Return the codec for a type (MessagePack, except for bytes), or the codec itself."""
    if values is bytes:
        return cast("Codec[Value]", RawCodec())
    if isinstance(values, str):
        raise InvalidRequest(f"values must be a type or a codec, not the text {values!r}")
    if not isinstance(values, type) and hasattr(values, "encode"):
        for method in ("encode", "decode"):
            refuse_unless_plain(getattr(values, method, None), f"a codec's {method}")
        return values
    try:
        return PackedCodec(cast("type[Value]", values))
    except TypeError as error:
        raise InvalidRequest(f"values can't be of type {values!r}: {error}") from error


def shape_for(codec: Codec[Any]) -> bytes:
    """Return what nodes know of a codec's type: nothing, unless it is one of msgspec."""
    return codec.shape if isinstance(codec, _TypedCodec) else b""


def is_canonical(codec: Codec[Any]) -> bool:
    """Return True if values with different bytes are surely different, and none of them is None."""
    return isinstance(codec, RawCodec) or (isinstance(codec, _TypedCodec) and codec.is_canonical)


def decodes_to(codec: Codec[Any], data: bytes, expected: bytes | None) -> bool:
    """Return whether stored bytes have the value of the `expected` ones; None stands for None.

    Bytes of equal values differ: 10 and 10.0, the order of keys, a field that the type got later.
    """
    try:
        value = codec.decode(data)
        if value is None or expected is None:
            return value is None and expected is None
        wanted = codec.decode(expected)
        # By their bytes, too: NaN and objects without `__eq__` don't equal their copies.
        return codec.encode(value) == codec.encode(wanted) or (value == wanted) is True
    except InvalidRequest:
        return False


def _shown(value: object) -> str:
    text = repr(value)
    return text if len(text) <= SHOWN else f"{text[:SHOWN]}..."


def _name(kind: Any) -> str:
    return kind.__name__ if isinstance(kind, type) else str(kind)
