"""Finds and checks the signatures of requests: AWS signature version 4, in headers or in URLs.

Invariant: a signature covers every `x-amz-` header that has an effect. Otherwise the owner of a
signed URL could turn it into another request, such as a copy of an object that it does not name.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from multidict import CIMultiDictProxy

from quorate.gateways.s3.errors import S3Error

ALGORITHM: Final = "AWS4-HMAC-SHA256"
TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
CLOCKS_DIFFER_SECONDS: Final = 15 * 60
"""How much the clocks of client and node may differ: S3's limit."""
EXPIRES_MAX: Final = 7 * 24 * 3600
"""S3's limit for signed URLs, in seconds."""
UNSIGNED: Final = "UNSIGNED-PAYLOAD"
EMPTY: Final = sha256().hexdigest()
SCOPE: Final = re.compile(r"([^/]+)/(\d{8}/[^/]+/[^/]+/aws4_request)")
"""The access key may have slashes nowhere; the rest is date, region and service."""
TRACING: Final = ("x-amz-cf-", "x-amz-trace-", "x-amz-request-id", "x-amz-id-2")
"""How the headers begin that CDNs and proxies add on the way. They have no effect."""
_PLAIN: Final = re.compile(r"[A-Za-z0-9_.~/-]*")
"""Text in which at most the slashes need quoting, so that the slow `quote` can be left out."""


class Head(NamedTuple):
    """What a signature covers of a request."""

    method: str
    path: str
    """As it was sent, without the query."""
    query: Sequence[tuple[str, str]]
    headers: CIMultiDictProxy[str]
    bucket_path: str = ""
    """A slash and the bucket, if that is in the host name."""


class Signature(NamedTuple):
    """A signature as it stands in a request."""

    access_key: str
    scope: str
    signed_headers: tuple[str, ...]
    value: str
    time: str
    payload: str
    """The SHA-256 of the body, or how else it is signed."""
    expires: int | None
    """For how many seconds a URL is valid; None for a signature in a header."""

    @property
    def is_url(self) -> bool:
        """Whether the signature is in the address, so that others can get it from the user."""
        return self.expires is not None

    def check_time(self, now: datetime) -> None:
        """Raise S3Error if the signature is not valid at this time."""
        try:
            signed = _time_of(self.time)
        except ValueError:
            raise S3Error("AccessDenied", "the request has no valid X-Amz-Date") from None
        age = (now - signed).total_seconds()
        if self.expires is not None and age > self.expires:
            raise S3Error("AccessDenied", "Request has expired")
        if -age > CLOCKS_DIFFER_SECONDS or (self.expires is None and age > CLOCKS_DIFFER_SECONDS):
            raise S3Error(
                "RequestTimeTooSkewed", "clock skew between client and server is too large"
            )

    def check(self, head: Head, secret: str) -> SigningKey:
        """Return the key that signs the body's chunks.

        Raises S3Error if the secret does not make the signature of this request.
        """
        seal = SigningKey(self, secret)
        seal.check_request(head)
        return seal


def find_signature(head: Head) -> Signature | None:
    """Return the signature of a request, or None if it has none. Raises S3Error."""
    query = dict(head.query)
    given = head.headers.get("Authorization", "")
    if "X-Amz-Algorithm" in query:
        payload = head.headers.get("x-amz-content-sha256", UNSIGNED)
        fields = {name.removeprefix("X-Amz-"): value for name, value in query.items()}
        return _signature(fields, fields["Algorithm"], payload, expires=fields.get("Expires", ""))
    if given:
        algorithm, _, rest = given.partition(" ")
        fields = {}
        for field in rest.split(","):
            name, _, value = field.strip().partition("=")
            fields[name] = value
        fields["Date"] = head.headers.get("x-amz-date") or _from_date(head.headers.get("Date", ""))
        return _signature(fields, algorithm, head.headers.get("x-amz-content-sha256", ""))
    return None


def _from_date(header: str) -> str:
    """Return the time in a header Date as x-amz-date has it, or the header if that fails."""
    with suppress(ValueError, OverflowError):
        time = parsedate_to_datetime(header)
        return time.replace(tzinfo=time.tzinfo or UTC).astimezone(UTC).strftime(TIME_FORMAT)
    return header


def _signature(
    fields: Mapping[str, str], algorithm: str, payload: str, *, expires: str | None = None
) -> Signature:
    if algorithm != ALGORITHM:
        raise S3Error("InvalidRequest", f"requests must be signed with {ALGORITHM} (signature v4)")
    scope = SCOPE.fullmatch(fields.get("Credential", ""))
    headers, value = fields.get("SignedHeaders", ""), fields.get("Signature", "")
    if scope is None or not headers or not value:
        raise S3Error("InvalidRequest", "the signature lacks its credential, headers or value")
    if expires is not None and re.fullmatch(r"-[0-9]+", expires):
        raise S3Error("AccessDenied", "Request has expired")
    if expires is not None and not (expires.isdecimal() and int(expires) <= EXPIRES_MAX):
        raise S3Error("InvalidArgument", f"X-Amz-Expires must be a number up to {EXPIRES_MAX}")
    seconds = None if expires is None else int(expires)
    names = tuple(headers.lower().split(";"))
    time = fields.get("Date", "")
    return Signature(scope[1], scope[2], names, value, time, payload, seconds)


class SigningKey:
    """The key behind a checked signature. It also checks the parts of a body that follow."""

    def __init__(self, signature: Signature, secret: str) -> None:
        self._signature = signature
        self._key = _derived(secret, signature.scope)
        self._previous = signature.value

    def check_request(self, head: Head) -> None:
        """Raise S3Error if the secret does not make the signature of this request."""
        signature = self._signature
        missing = [
            name
            for name in map(str.lower, head.headers)
            if (name == "host" or name.startswith("x-amz-"))
            and name not in signature.signed_headers
            and not name.startswith(TRACING)
        ]
        if missing:
            raise S3Error("AccessDenied", f"the signature does not cover {', '.join(missing)}")
        if signature.scope[:8] != signature.time[:8]:
            raise S3Error(
                "SignatureDoesNotMatch", "the credential's date does not match the request's"
            )
        self._check(
            f"{ALGORITHM}\n{signature.time}\n{signature.scope}\n"
            + sha256(_canonical(head, signature).encode("utf-8", "surrogateescape")).hexdigest(),
            signature.value,
        )

    def check_policy(self, policy: str) -> None:
        """Raise S3Error if the secret does not make the signature of a form's policy."""
        self._check(policy, self._signature.value)

    def check_chunk(self, digest: str, value: str) -> None:
        """Raise S3Error unless this is the signature of the next chunk, with this SHA-256."""
        self._check_next("PAYLOAD", f"{EMPTY}\n{digest}", value)

    def check_trailer(self, lines: str, value: str) -> None:
        """Raise S3Error unless this is the signature of the headers after the body."""
        self._check_next("TRAILER", sha256(lines.encode()).hexdigest(), value)

    def _check_next(self, kind: str, rest: str, value: str) -> None:
        signature = self._signature
        head = f"{ALGORITHM}-{kind}\n{signature.time}\n{signature.scope}\n{self._previous}\n"
        self._check(head + rest, value)
        self._previous = value

    def _check(self, text: str, value: str) -> None:
        expected = self._key.copy()
        expected.update(text.encode())
        if not hmac.compare_digest(expected.hexdigest().encode(), value.encode()):
            raise S3Error(
                "SignatureDoesNotMatch", "the request's signature does not match the secret key"
            )


@lru_cache(maxsize=1024)
def _derived(secret: str, scope: str) -> hmac.HMAC:
    """Return what signs within a scope. It stays the same for a day, and takes four rounds."""
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return hmac.new(key, digestmod="sha256")


@lru_cache(maxsize=256)
def _time_of(text: str) -> datetime:
    """Return the time of a signature. Many requests have the same, and parsing is slow."""
    return datetime.strptime(text, TIME_FORMAT).replace(tzinfo=UTC)


def _quoted(text: str) -> str:
    return text.replace("/", "%2F") if _PLAIN.fullmatch(text) else quote(text, safe="")


def _quoted_path(path: str) -> str:
    if _PLAIN.fullmatch(path):
        return path
    return quote(unquote_to_bytes(path.replace("+", " ")), safe="/")


def _canonical(head: Head, signature: Signature) -> str:
    """Return the request in the form that is signed."""
    query = sorted(
        (_quoted(name), _quoted(value)) for name, value in head.query if name != "X-Amz-Signature"
    )
    headers = []
    for name in signature.signed_headers:
        # The JavaScript SDK 2 signs headers that it then moves to the query.
        values = head.headers.getall(name, []) or [v for n, v in head.query if n.lower() == name]
        headers.append(f"{name}:{','.join(' '.join(each.split()) for each in values)}\n")
    return "\n".join(
        (
            head.method,
            _quoted_path(head.path),
            "&".join(f"{name}={value}" for name, value in query),
            "".join(headers),
            ";".join(signature.signed_headers),
            signature.payload or EMPTY,
        )
    )
