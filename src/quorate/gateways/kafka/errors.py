"""Translates our errors into Kafka's codes, on which clients base their retries."""

from __future__ import annotations

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import (
    Alarmed,
    DiskFull,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    StorageError,
)
from quorate.runtime.monitoring import audit
from quorate.streams.commands import Code
from quorate.streams.coordinator.errors import RefusedError


class DisconnectError(Exception):
    """Closes the connection, for a fault that the protocol has no answer to."""


def partition_code(code: Code) -> int:
    """Return Kafka's number for a shard's code."""
    return code if code >= 0 else ErrorCode.NOT_LEADER_OR_FOLLOWER


def _record_denial(error: QuorateError) -> None:
    is_refused = isinstance(error, RefusedError) and error.code.name.endswith(
        "AUTHORIZATION_FAILED"
    )
    if is_refused or isinstance(error, PermissionDenied):
        audit.current().record("denied", reason=str(error))


def data_error(error: QuorateError) -> ErrorCode:
    """Return the code for a partition that could not be written or read."""
    code = admin_error(error)
    is_unsent = code is ErrorCode.REQUEST_TIMED_OUT and not isinstance(error, OutcomeUnknown)
    return ErrorCode.NOT_LEADER_OR_FOLLOWER if is_unsent else code


def admin_error(error: QuorateError) -> ErrorCode:
    """Return the code for a topic that could not be changed or described."""
    _record_denial(error)
    if isinstance(error, RefusedError):
        return error.code
    if isinstance(error, PermissionDenied):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if isinstance(error, StorageError | QuotaExceeded | Alarmed):
        return ErrorCode.KAFKA_STORAGE_ERROR
    if isinstance(error, LimitExceeded):
        return ErrorCode.POLICY_VIOLATION
    is_invalid = isinstance(error, InvalidRequest)
    return ErrorCode.INVALID_REQUEST if is_invalid else ErrorCode.REQUEST_TIMED_OUT


def coordinator_error(error: QuorateError) -> ErrorCode:
    """Return the code for a failed request about a group or a transaction."""
    _record_denial(error)
    if isinstance(error, RefusedError):
        return error.code
    if isinstance(error, PermissionDenied):
        return ErrorCode.GROUP_AUTHORIZATION_FAILED
    if isinstance(error, LimitExceeded):
        return ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    if isinstance(error, DiskFull):
        return ErrorCode.KAFKA_STORAGE_ERROR
    # After this one, every client finds the coordinator again, and keeps its generation.
    return ErrorCode.NOT_COORDINATOR
