"""Python's values as JSON, the way pydantic and FastAPI read them."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from quorate.errors import InvalidRequest


def to_json(value: object, what: str) -> str:
    """Return a value as JSON. Times and decimals become text, models and dataclasses objects.

    Raises InvalidRequest, which says `what` it is, if JSON has no form for it.
    """
    try:
        return json.dumps(value, default=_plain, allow_nan=False)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidRequest(
            f"{what} can't be sent as JSON ({error}): use plain data, times, decimals, dataclasses "
            "or pydantic models"
        ) from error


def from_json(text: str, kind: Any) -> object:
    """Return JSON as a value of a type, or as plain data if the type does not fit."""
    try:
        return msgspec.json.decode(text, type=kind, dec_hook=_model)
    except msgspec.DecodeError, TypeError, NameError:
        return json.loads(text)


def _plain(value: Any) -> object:
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    return msgspec.to_builtins(value, str_keys=True, enc_hook=_dumped)


def _dumped(value: Any) -> object:
    if not hasattr(value, "model_dump"):
        raise TypeError(f"{type(value).__name__} is not supported")
    return _plain(value)


def _model(kind: Any, value: object) -> object:
    if not hasattr(kind, "model_validate_json"):
        raise TypeError(f"{kind} is not supported")
    return kind.model_validate_json(json.dumps(value))
