"""S3's errors, and which of them stands for an error of the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from quorate.errors import (
    DirectoryNotEmpty,
    DirectoryQuotaExceeded,
    DiskFull,
    FileChanged,
    FileRefused,
    InvalidRequest,
    PathExists,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    TransportError,
    Unauthenticated,
    Unavailable,
)

STATUSES: Final = {
    "AccessDenied": 403,
    "AccessForbidden": 403,
    "BadDigest": 400,
    "BadRequest": 400,
    "BucketAlreadyOwnedByYou": 409,
    "BucketNotEmpty": 409,
    "EntityTooLarge": 400,
    "EntityTooSmall": 400,
    "IncompleteBody": 400,
    "InsufficientStorage": 507,
    "InternalError": 500,
    "InvalidAccessKeyId": 403,
    "InvalidArgument": 400,
    "InvalidBucketName": 400,
    "InvalidBucketState": 409,
    "InvalidDigest": 400,
    "InvalidPart": 400,
    "InvalidPartOrder": 400,
    "InvalidPolicyDocument": 400,
    "InvalidRange": 416,
    "InvalidRequest": 400,
    "InvalidRetentionPeriod": 400,
    "InvalidTag": 400,
    "KeyTooLongError": 400,
    "MalformedPOSTRequest": 400,
    "MalformedPolicy": 400,
    "MalformedXML": 400,
    "MaxPostPreDataLengthExceededError": 400,
    "MetadataTooLarge": 400,
    "MethodNotAllowed": 405,
    "MissingContentLength": 411,
    "NoSuchBucket": 404,
    "NoSuchKey": 404,
    "NoSuchTagSet": 404,
    "NoSuchUpload": 404,
    "NoSuchVersion": 404,
    "NotImplemented": 501,
    "OperationAborted": 409,
    "PreconditionFailed": 412,
    "QuotaExceeded": 403,
    "RequestTimeout": 400,
    "RequestTimeTooSkewed": 403,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
    "XAmzContentSHA256Mismatch": 400,
}
"""The HTTP status of each error that the gateway raises."""


class S3Error(FileRefused):
    """An error that S3's clients know by its code.

    As with all refusals, a change that raises it after reading from the cache is made again.
    """

    def __init__(self, code: str, message: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.headers: Mapping[str, str] = headers or {}
        """What else the response tells."""

    @property
    def status(self) -> int:
        """The status of the response."""
        return STATUSES.get(self.code, 404)


def unsupported(what: str) -> S3Error:
    """Return the refusal of something that S3 has and the gateway has not."""
    return S3Error("NotImplemented", f"{what} is not supported")


_CODES: Final = (
    (PathMissing, "NoSuchKey"),
    (PathExists, "PreconditionFailed"),
    (FileChanged, "PreconditionFailed"),
    (DirectoryNotEmpty, "BucketNotEmpty"),
    (DirectoryQuotaExceeded, "QuotaExceeded"),
    (Unauthenticated, "ServiceUnavailable"),  # the gateway logs in itself: accounts have changed
    (QuotaExceeded, "InsufficientStorage"),
    (DiskFull, "InsufficientStorage"),
    (InvalidRequest, "InvalidRequest"),
    (Unavailable, "ServiceUnavailable"),
    (TransportError, "ServiceUnavailable"),
)


def error_of(error: QuorateError) -> S3Error:
    """Return S3's error for one of the cluster."""
    if isinstance(error, S3Error):
        return error
    if isinstance(error, PathNotDirectory):
        return S3Error(
            "InvalidRequest",
            f"{error}: a key can't begin with another object's key followed by a slash",
        )
    if isinstance(error, PathIsDirectory):
        return S3Error("InvalidRequest", f"{error}: other objects have keys below this one")
    if isinstance(error, PermissionDenied) and not isinstance(error, Unauthenticated):
        # The cluster's own message names keys of the store, which mean nothing to S3's clients.
        return S3Error("AccessDenied", "no role of this user allows this request")
    for kind, code in _CODES:
        if isinstance(error, kind):
            return S3Error(code, str(error))
    # Clients try these again.
    return S3Error("ServiceUnavailable" if error.may_have_happened else "InternalError", str(error))
