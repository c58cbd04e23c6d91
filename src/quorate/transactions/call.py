"""What a function or a service is notified about the call by which a transaction reaches it."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

TRANSACTION: Final = "Quorate-Transaction"
PART: Final = "Quorate-Part"
OPERATION: Final = "Quorate-Operation"
MESSAGE: Final = "Quorate-Message"
REQUEST: Final = "Quorate-Request"
ONLY_REQUEST: Final = "only"
"""Its value for a step that is a URL: there are no other requests."""
SENT: Final = "Quorate-Sent"
"""When a try was sent, in Unix microseconds. It tells a late copy from a retry."""
REPEATED: Final = "Quorate-Repeated"
"""Set if an equal request has already succeeded in the same attempt, so that it is no retry."""
IDEMPOTENCY_KEY: Final = "Idempotency-Key"


class Operation(StrEnum):
    """The purpose of a call."""

    ACT = "act"
    CONFIRM = "confirm"
    UNDO = "undo"


class Call(NamedTuple):
    """A call made on behalf of a transaction."""

    transaction: str
    """The transaction's id."""
    part: int
    operation: Operation

    @property
    def key(self) -> str:
        """An idempotency key: the same for each retry of this call, and unique to it."""
        return f"{self.transaction}/{self.part}/{self.operation}"

    @property
    def headers(self) -> dict[str, str]:
        """The HTTP headers that identify the call to a service."""
        return {
            TRANSACTION: self.transaction,
            PART: str(self.part),
            OPERATION: self.operation,
            IDEMPOTENCY_KEY: self.key,
        }


class DetailedCall(Call):
    """A call that is a message, or one of the requests of a step. It equals the plain call."""

    request_key: str = ""
    is_message: bool = False

    @classmethod
    def of(cls, call: Call, *, request_key: str = "", is_message: bool = False) -> DetailedCall:
        """Return a call with these details."""
        detailed = cls(*call)
        detailed.request_key, detailed.is_message = request_key, is_message
        return detailed

    @property
    def key(self) -> str:
        """The same text for each retry of the request, and for no other request."""
        return self.request_key or Call(*self).key

    @property
    def headers(self) -> dict[str, str]:
        """What tells a service about the call."""
        message = {MESSAGE: "1"} if self.is_message else {}
        return {**Call(*self).headers, IDEMPOTENCY_KEY: self.key, **message}
