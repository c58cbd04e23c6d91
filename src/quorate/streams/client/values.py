"""Codecs of messages' values. Programs in other languages read them too, so types become JSON."""

from __future__ import annotations

from typing import Any, Final, Protocol, TypeVar

import msgspec

from quorate.errors import InvalidRequest
from quorate.runtime.interpreter.callbacks import refuse_unless_plain
from quorate.store.models import decode_model, encode_model
from quorate.store.round_trip import is_preserved
from quorate.store.value_types import undefined_name

Value = TypeVar("Value")
SHOWN: Final = 60
_INVALID: Final = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError)


class ValueCodec(Protocol[Value]):
    """Encodes and decodes the values of a topic."""

    def encode(self, value: Value) -> bytes:
        """Return a value's bytes."""

    def decode(self, data: bytes) -> Value:
        """Return the value of these bytes."""


class _Bytes:
    def encode(self, value: object) -> bytes:
        if type(value) is bytes:
            return value
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
        kind = type(value).__name__
        raise InvalidRequest(
            f"the topic's values are bytes, not {kind}: pass the type, as in client.topic(..., "
            f"values={kind})"
        )

    decode = bytes  # `Message.value` knows it, and makes no call


class _Text(ValueCodec[str]):
    def encode(self, value: object) -> bytes:
        if not isinstance(value, str):
            raise InvalidRequest(f"the topic's values are text, not {type(value).__name__}")
        return utf8(value)

    def decode(self, data: bytes) -> str:
        return data.decode()


class _Json(ValueCodec[Any]):
    def __init__(self, kind: Any) -> None:
        self._name = kind.__name__ if isinstance(kind, type) else str(kind)
        self._encode = msgspec.json.Encoder(enc_hook=encode_model).encode
        self._decode = msgspec.json.Decoder(kind, dec_hook=decode_model).decode

    def encode(self, value: Any) -> bytes:
        # A message that nobody can read would stay, and stop every consumer.
        try:
            data = self._encode(value)
            read = self._decode(data)
        except _INVALID as error:
            raise self._refusal(value, str(error)) from error
        if not is_preserved(value, read):
            raise self._refusal(value, f"it would be read as {read!r:.{SHOWN}}")
        return data

    def decode(self, data: bytes) -> Any:
        return self._decode(data)

    def _refusal(self, value: object, reason: str) -> InvalidRequest:
        return InvalidRequest(
            f"{value!r:.{SHOWN}} can't be sent: the topic's values are JSON of type {self._name} "
            f"({reason})"
        )


def utf8(text: str) -> bytes:
    """Return a text's bytes. Raises InvalidRequest if it has lone surrogates."""
    try:
        return text.encode()
    except UnicodeError as error:
        raise InvalidRequest(f"{text!r:.{SHOWN}} is not valid Unicode: {error}") from error


def codec_for(values: Any) -> ValueCodec[Any]:
    """Return the codec for a type, or the codec itself. Raises InvalidRequest."""
    if values is bytes or values is str:
        return _Bytes() if values is bytes else _Text()
    if isinstance(values, str):
        raise InvalidRequest(f"values must be a type or a codec, not the text {values!r}")
    if not isinstance(values, type) and hasattr(values, "encode") and hasattr(values, "decode"):
        for method in ("encode", "decode"):
            refuse_unless_plain(getattr(values, method), f"a codec's {method}")
        codec: ValueCodec[Any] = values
        return codec
    try:
        return _Json(values)
    except NameError as error:
        raise undefined_name(values, error) from error
    except TypeError as error:
        raise InvalidRequest(f"values can't be of type {values!r}: {error}") from error
