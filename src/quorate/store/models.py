"""Lets msgspec encode and decode pydantic's models, for the values of maps and topics.

A model is stored as the object of its JSON form, so programs without pydantic can read it too.
"""

from __future__ import annotations

import sys
from typing import Any

import msgspec


def _is_model(kind: Any) -> bool:
    # A program that has a model has imported pydantic. Others must not pay for that import.
    base = getattr(sys.modules.get("pydantic"), "BaseModel", None)
    return base is not None and isinstance(kind, type) and issubclass(kind, base)


def encode_model(value: Any) -> Any:
    """Return a model as plain data: msgspec's `enc_hook`. Raises TypeError and ValueError."""
    if not _is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return value.model_dump(mode="json", by_alias=True, round_trip=True, warnings="error")


def decode_model(kind: Any, data: Any) -> Any:
    """Return the model for plain data: msgspec's `dec_hook`. Raises ValueError if it is invalid."""
    if not _is_model(kind):
        return data  # msgspec refuses it, unless it has this type
    # By way of JSON, since a strict model takes a date as text only from there.
    return kind.model_validate_json(msgspec.json.encode(data))
