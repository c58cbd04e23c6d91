"""The result of a whole transaction: what its body has set, or what its plan's steps returned."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from quorate.errors import LimitExceeded
from quorate.ledger.records import Part, encode
from quorate.ledger.redaction import is_url
from quorate.transactions.encoding import values
from quorate.transactions.steps.functions import result_of

BYTES_MAX: Final = 512 * 1024
"""One commit may write it twice, and every engine takes that."""
_TOO_LARGE: Final = encode(None)
_steps: Final = msgspec.msgpack.Decoder(dict[int, Part] | None)


class Step(NamedTuple):
    """A step of a plan. As an argument of a later step, it stands for its result."""

    number: int


def encode_body(result: object) -> bytes:
    """Return the result of a body as it is stored. Raises InvalidRequest and LimitExceeded."""
    encoded = values.encode(result, "the result of the transaction")
    if len(encoded) > BYTES_MAX:
        raise LimitExceeded(
            f"the result of a transaction can be at most {BYTES_MAX:,} bytes, not "
            f"{len(encoded):,}: use an id or a file name instead"
        )
    return encoded


def encode_steps(parts: Mapping[int, Part]) -> bytes:
    """Return the results of a plan as they are stored. Their size does not fail the plan."""
    kept = {
        number: Part(part.kind, part.state, result=part.result, exact=True)
        if part.exact or is_url(part.action)
        # The action's annotation has the type of what an earlier release has recorded.
        else Part(part.kind, part.state, action=part.action, result=part.result)
        for number, part in parts.items()
    }
    encoded = encode(kept)
    return encoded if len(encoded) <= BYTES_MAX else _TOO_LARGE


def step_results(parts: Mapping[int, Part]) -> dict[Step, Any]:
    """Return what the steps of a plan have returned. Raises InvalidRequest."""
    return {Step(number): result_of(part) for number, part in parts.items()}


def decode_outcome(encoded: bytes, *, planned: bool) -> Any:
    """Return a transaction's result, or None if it has none. Raises InvalidRequest."""
    if not encoded:
        return None
    if not planned:
        return values.decode(encoded)
    parts = _steps.decode(encoded)
    if parts is None:
        raise LimitExceeded(
            f"the plan was committed, but results of more than {BYTES_MAX:,} bytes are not kept: "
            "let its steps return ids or file names"
        )
    return step_results(parts)
