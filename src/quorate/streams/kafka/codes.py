"""Turns Kafka's error codes into ours."""

from __future__ import annotations

from typing import Final

from aiokafka import errors

from quorate.errors import InvalidRequest, PermissionDenied, QuorateError
from quorate.streams.commands import Code

NO_TOPIC: Final = 3
BAD_NAME: Final = 17
TOPIC_DENIED: Final = 29
DENIED: Final = (TOPIC_DENIED, 30, 31)
EXISTS: Final = 36
BAD_PARTITIONS: Final = 37
TOO_FEW_BROKERS: Final = 38
DUPLICATE: Final = 46
UNKNOWN_HERE: Final = (NO_TOPIC, 100, 103)
"""The topic was deleted, or this broker has not learned of it yet."""
MAY_HAVE_HAPPENED: Final = (-1, 6, 7, 13, 20, 56)
"""A leader also says these after it has appended: if it loses its role, its copies or its disk."""
PASSING: Final = (*MAY_HAVE_HAPPENED, 5, 8, 9, 14, 15, 16, 19, 41, 74, 75, 78, 89)
"""A leader changes, or a broker is busy."""
_KNOWN: Final = {
    18: Code.TOO_LARGE,
    59: Code.OUT_OF_SEQUENCE,  # it has forgotten the producer, which may begin anew
    **{each.value: each for each in Code if each >= 0},
}


def text_of(code: int, message: str | None = None) -> str:
    """Return what Kafka says."""
    name = getattr(errors.for_code(code), "message", "") or "an error"
    return f"Kafka says {name} ({code})" + (f": {message}" if message else "")


def code_of(code: int) -> Code:
    """Return the nearest of our codes."""
    return _KNOWN.get(code, Code.INVALID_RECORD)


def refusal(code: int, topic: str = "", message: str | None = None) -> QuorateError:
    """Return the error for a request about a topic that Kafka has refused."""
    kind = PermissionDenied if code in DENIED else InvalidRequest
    return kind(f"the topic {topic!r}: " * bool(topic) + text_of(code, message))
