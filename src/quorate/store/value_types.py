"""Explains why values of a class can't be decoded."""

from __future__ import annotations

from quorate.errors import InvalidRequest


def undefined_name(kind: object, error: NameError) -> InvalidRequest:
    """Return the error for a class with a field whose type only type checkers import."""
    name = kind.__name__ if isinstance(kind, type) else kind
    return InvalidRequest(
        f"can't decode values of type {name}, because the type of a field is unknown ({error}): "
        "import it at the top level of the module, outside of `if TYPE_CHECKING`"
    )
