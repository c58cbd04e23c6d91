"""Signature version 2, which boto3 still puts in URLs unless it is told another version.

Source: `HmacV1QueryAuth` and `HmacV1Auth` in `botocore.auth`.
"""

from __future__ import annotations

import hmac
from base64 import b64encode
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Final, NamedTuple

from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.signatures import CLOCKS_DIFFER_SECONDS, TRACING, UNSIGNED, Head

PARAMETERS: Final = ("AWSAccessKeyId", "Signature", "Expires")
_STANDARD: Final = ("content-md5", "content-type")
_COVERED: Final = (
    "acl",
    "cors",
    "delete",
    "lifecycle",
    "location",
    "object-lock",
    "partNumber",
    "policy",
    "tagging",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
)
"""The parameters that such a signature covers, as far as the gateway knows them."""


class SignatureV2(NamedTuple):
    """A signature as it stands in a request."""

    access_key: str
    value: str
    time: str
    """When a URL expires, or else when the request was signed."""
    payload: str = UNSIGNED
    is_url: bool = True

    def check_time(self, now: datetime) -> None:
        """Raise S3Error if the signature is not valid at this time."""
        if not self.is_url:
            try:
                signed = parsedate_to_datetime(self.time)
            except ValueError, OverflowError:
                raise S3Error("AccessDenied", "the request has no valid Date") from None
            if signed.year < 1970:
                raise S3Error("AccessDenied", "the request has no valid Date")
            age = now - signed.replace(tzinfo=signed.tzinfo or UTC)
            if abs(age.total_seconds()) > CLOCKS_DIFFER_SECONDS:
                raise S3Error(
                    "RequestTimeTooSkewed", "clock skew between client and server is too large"
                )
        elif not self.time.isdecimal() or now.timestamp() > int(self.time[:20]):
            raise S3Error("AccessDenied", "Request has expired")

    def check(self, head: Head, secret: str) -> None:
        """Raise S3Error if the secret does not make the signature of this request."""
        said: dict[str, str] = {}
        for name, value in head.query:
            if said.setdefault(name.lower(), value) != value:
                raise S3Error("InvalidArgument", f"the parameter {name} has two values")
        said |= {name.lower(): ",".join(head.headers.getall(name)) for name in head.headers}
        amazon = sorted(n for n in said if n.startswith("x-amz-") and not n.startswith(TRACING))
        covered = sorted((name, value) for name, value in head.query if name in _COVERED)
        resource = "&".join(f"{name}={value}" if value else name for name, value in covered)
        lines = [
            head.method,
            *(said.get(name, "").strip() for name in _STANDARD),
            "" if "x-amz-date" in said and not self.is_url else self.time,
            *(f"{name}:{said[name].strip()}" for name in amazon),
        ]
        path = head.bucket_path + head.path
        # Clients differ in whether the path of a bucket ends with a slash.
        for each in (path, f"{path}/") if path.count("/") == 1 else (path,):
            text = "\n".join((*lines, each + (f"?{resource}" if resource else "")))
            expected = hmac.digest(secret.encode(), text.encode(), "sha1")
            if hmac.compare_digest(b64encode(expected), self.value.encode()):
                return
        raise S3Error("SignatureDoesNotMatch", "the signature does not match the secret key")


def find_old_signature(head: Head) -> SignatureV2 | None:
    """Return the signature of a request, or None if it has none of this version."""
    kind, _, given = head.headers.get("Authorization", "").partition(" ")
    if kind == "AWS":
        access_key, _, value = given.rpartition(":")
        time = head.headers.get("x-amz-date", head.headers.get("Date", ""))
        return SignatureV2(access_key, value, time, is_url=False)
    query = dict(head.query)
    if not all(name in query for name in PARAMETERS):
        return None
    access_key, value, expires = (query[name] for name in PARAMETERS)
    return SignatureV2(access_key, value, expires)
