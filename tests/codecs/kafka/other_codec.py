"""kafka-python's codec, which shares the schemas with ours and nothing else, on plain dicts."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from kafka.protocol import admin, consumer, metadata, producer, sasl


def class_of(name: str) -> Any:
    modules = (admin, consumer, metadata, producer, sasl)
    return next(getattr(each, name) for each in modules if hasattr(each, name))


def _built(kind: Any, version: int, values: dict[str, Any]) -> Any:
    names = {name.replace("v3_and_below_", ""): name for name in reversed(kind.fields)}
    names |= {name.replace("v3_and_below_", ""): name for name in kind.fields if "v3_" in name}
    fields = {}
    for name, value in values.items():
        field = kind.fields[names[name]]
        is_nested = field.is_struct_array() and value is not None
        is_id = name == "topic_id" and isinstance(value, bytes)
        fields[field.name] = (
            UUID(bytes=value)
            if is_id
            else (
                [_built(field.data_class, version, each) for each in value] if is_nested else value
            )
        )
    return kind(version=version, **fields)


def encode_request(api: str, version: int, correlation: int, values: dict[str, Any]) -> bytes:
    """Return a frame with its size."""
    request = _built(class_of(f"{api}Request"), version, values)
    request.with_header(correlation, "test")
    return bytes(request.encode(header=True, framed=True))


def decode_response(api: str, version: int, frame: bytes) -> Any:
    """Return the response in a frame without its size."""
    return class_of(f"{api}Response").decode(frame, version=version, header=True)
