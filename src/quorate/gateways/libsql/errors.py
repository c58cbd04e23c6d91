"""The errors that clients of Hrana get: a message and a code."""

from __future__ import annotations

from typing import Final

import apsw

from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    StatementFailed,
    StorageError,
    Unauthenticated,
)
from quorate.runtime.monitoring import audit

OUTCOME_UNKNOWN: Final = "OUTCOME_UNKNOWN"
TRANSACTION_LOST: Final = "TRANSACTION_LOST"
_KINDS: Final = (
    (OutcomeUnknown, OUTCOME_UNKNOWN, 503),
    (Unauthenticated, "UNAUTHORIZED", 401),
    (PermissionDenied, "PERMISSION_DENIED", 403),
    (LimitExceeded, "LIMIT_EXCEEDED", 413),
    (InvalidRequest, "INVALID_REQUEST", 400),
    (QuotaExceeded | StorageError, "STORAGE_FAILED", 507),
    (QuorateError, "UNAVAILABLE", 503),
)


class HranaError(QuorateError):
    """An error with its code. `status` is for HTTP, if it refuses a whole request."""

    def __init__(self, code: str, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.code = code
        self.status = status


class ProtocolError(HranaError):
    """The client has broken the protocol: its stream or its WebSocket ends."""

    def __init__(self, message: str) -> None:
        super().__init__("PROTOCOL_ERROR", message)


def overloaded(what: str) -> HranaError:
    """Return the error for a limit that other requests have used up."""
    return HranaError("OVERLOADED", f"{what}: close some, or try again later", 429)


def translate(error: QuorateError) -> HranaError:
    """Return any error as one of Hrana."""
    if isinstance(error, HranaError):
        return error
    if isinstance(error, StatementFailed):
        if error.code == apsw.SQLITE_ABORT_ROLLBACK:
            return HranaError(TRANSACTION_LOST, str(error))
        name = apsw.mapping_result_codes.get(error.code & 0xFF, "SQLITE_ERROR")
        return HranaError(str(name), str(error))
    code, status = next((code, status) for kind, code, status in _KINDS if isinstance(error, kind))
    return HranaError(code, str(error), status)


def encode_error(error: QuorateError) -> dict[str, str]:
    """Return an error as the protocol has it. A denial also goes to the audit log."""
    if isinstance(error, PermissionDenied):
        audit.current().record("denied", reason=str(error))
    code, message = translate(error).code, str(error)
    if code in (OUTCOME_UNKNOWN, TRANSACTION_LOST):
        message = f"{message} ({code})"  # some clients show only the message
    return {"message": message, "code": code}
