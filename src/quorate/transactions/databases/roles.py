"""Writes to Quorate's own tables in PostgreSQL after the program has taken a tenant's role."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def as_role(role: str, value_of: Callable[[str], Any]) -> Iterator[None]:
    """Have a role in the body, and the former one afterwards: deferred triggers run with that.

    `value_of` runs a query, and returns its first value.
    """
    own = value_of("SELECT current_user::text")
    if own != role:
        value_of(_taking(role))
    yield
    if own != role:
        value_of(_taking(own))


def _taking(role: str) -> str:
    # In hexadecimal, since drivers differ in what they do with a percent sign.
    name = f"convert_from(decode('{role.encode().hex()}', 'hex'), 'UTF8')"
    return f"SELECT set_config('role', {name}, true)"
