"""Objects in a bucket of S3, or of a server with its API.

The library is botocore, which finds credentials, regions and endpoints as the AWS CLI does. Those
with a runtime of their own, such as obstore, hang in the fork of a process that has used them.
"""

from __future__ import annotations

import base64
import hashlib
import io
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import botocore.session
from botocore import exceptions
from botocore.config import Config

from quorate.engines.objects.address import FilesAddress, encryption_in
from quorate.engines.objects.port import ObjectStore
from quorate.engines.objects.threads import THREADS, Threads
from quorate.errors import (
    ConfigurationError,
    DiskFull,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    Refused,
    Unauthenticated,
    Unavailable,
)

DELETED_AT_ONCE: Final = 1_000
ATTEMPTS: Final = 3
PIECE_BYTES: Final = 128 * 1024
STUCK_SECONDS: Final = 60.0
"""How long one request may be silent while others move, which botocore allows by default."""
BAD_LOGIN: Final = ("InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken")
OVER_QUOTA: Final = ("QuotaExceeded", "XMinioAdminBucketQuotaExceeded")
"""AWS has no quotas. These are the codes of Ceph and MinIO."""
PASSING: Final = (
    *("400", "BadDigest", "IncompleteBody", "RequestTimeout", "XAmzContentSHA256Mismatch"),
    *("SlowDown", "RequestLimitExceeded"),
)
"""Another try may help, though the status blames the client. The answer to HEAD has no code."""
NO_LOGIN: Final = (exceptions.NoCredentialsError, exceptions.PartialCredentialsError)
BAD_SETTINGS: Final = (
    exceptions.ProfileNotFound,
    exceptions.ConfigParseError,
    exceptions.ParamValidationError,
    ValueError,
)


class _Upload(io.BytesIO):
    """The body of a request, which reports that it is being sent."""

    def __init__(self, data: bytes, moved: Callable[[], None]) -> None:
        super().__init__(data)
        self._moved = moved

    def read(self, size: int | None = -1, /) -> bytes:
        self._moved()
        return super().read(size)


class S3Objects(ObjectStore):
    """The objects with a prefix in an existing bucket. `timeout` (seconds) limits a silence."""

    def __init__(self, address: FilesAddress, timeout: float) -> None:
        self._address = address
        self._bucket = address.host
        self._prefix = f"{address.path}/".lstrip("/")
        self._timeout = timeout
        self._encryption = encryption_in(address.options)
        self._threads = Threads(address.url, timeout, self._error)
        self._client: Any = None
        self._needs_md5 = False
        self._is_stale = False
        """Whether to look for credentials again, since they may have been rotated."""

    @property
    def url(self) -> str:
        """Where the objects are."""
        return self._address.url

    async def put(self, name: str, data: bytes) -> None:
        """Write an object."""

        def write() -> None:
            named = self._at(name) | ({"ContentMD5": _md5(data)} if self._needs_md5 else {})
            try:
                body = _Upload(data, self._threads.moved)
                answer = self._s3().put_object(**named, **self._encryption, Body=body)
            except exceptions.ClientError as error:
                if _code(error) != "InvalidRequest" or "ContentMD5" in named:
                    raise
                self._needs_md5 = True  # the bucket locks new objects, so the next try has one
                raise Unavailable(f"{self.url} demands a checksum") from None
            self._threads.moved()
            if self._encryption and not answer.get("ServerSideEncryption"):
                raise ConfigurationError(f"{self.url} ignores the option sse, and encrypts nothing")

        await self._patiently(write, sent=len(data))

    async def get(self, name: str, start: int, end: int) -> bytes | None:
        """Return some bytes of an object, or None if it does not exist."""

        def read() -> bytes | None:
            try:
                found = self._s3().get_object(**self._at(name), Range=f"bytes={start}-{end - 1}")
            except exceptions.ClientError as error:
                if _code(error) not in ("NoSuchKey", "InvalidRange"):
                    raise
                return None if _code(error) == "NoSuchKey" else b""
            return b"".join(self._received(found["Body"]))

        return await self._patiently(read)

    async def size(self, name: str) -> int | None:
        """Return the number of bytes of an object, or None if it does not exist."""

        def look() -> int | None:
            try:
                return int(self._s3().head_object(**self._at(name))["ContentLength"])
            except exceptions.ClientError as error:
                if _status(error) != 404:
                    raise
                return None

        return await self._patiently(look)

    async def names(self, directory: str) -> AsyncIterator[list[str]]:
        """Iterate over the names of all objects below a directory."""

        def read_page(position: dict[str, str]) -> Any:
            return self._s3().list_objects_v2(Bucket=self._bucket, **position)

        position = {"Prefix": f"{self._prefix}{directory}/"}
        while True:
            page = await self._patiently(partial(read_page, position))
            if found := page.get("Contents"):
                yield [each["Key"].removeprefix(self._prefix) for each in found]
            if not page.get("IsTruncated"):
                return
            position = position | {"ContinuationToken": page["NextContinuationToken"]}

    async def delete(self, names: Sequence[str]) -> None:
        """Delete objects. In a bucket with versions, their bytes stay as old versions."""

        def remove(left: list[str]) -> None:
            keys = {"Objects": [{"Key": key} for key in left], "Quiet": True}
            answer = self._s3().delete_objects(Bucket=self._bucket, Delete=keys)
            if failures := [x for x in answer.get("Errors", ()) if x["Code"] != "NoSuchKey"]:
                left[:] = [each["Key"] for each in failures]
                raise self._refusal(failures[0]["Code"], 0, "DeleteObjects")

        for start in range(0, len(names), DELETED_AT_ONCE):
            some = [self._prefix + name for name in names[start : start + DELETED_AT_ONCE]]
            await self._patiently(partial(remove, some))

    async def space(self) -> None:
        """Return None: a bucket has no size."""

    async def close(self) -> None:
        """End the threads and the connections."""
        await self._threads.close()
        if self._client is not None:
            self._client.close()

    async def _patiently[Result](self, call: Callable[[], Result], sent: int = 0) -> Result:
        try:
            return await self._threads.patiently(call, sent=sent)
        except Unavailable:
            if self._client is not None:
                self._client.close()  # a NAT may have forgotten its idle connections, too
            raise

    def _received(self, body: Any) -> Iterator[bytes]:
        for piece in body.iter_chunks(PIECE_BYTES):
            self._threads.moved()
            yield piece

    def _at(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    def _s3(self) -> Any:
        """Return the library's client. Making it reads files, and may ask for credentials."""
        with self._threads.setup:
            if self._client is None or self._is_stale:
                if self._client is not None:
                    self._client.close()
                self._is_stale = False
                options = self._address.options
                config = Config(
                    connect_timeout=self._timeout,  # also of each piece that is sent
                    read_timeout=max(self._timeout, STUCK_SECONDS),
                    retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
                    max_pool_connections=THREADS,
                    # The objects have checksums of their own, and many servers lack these.
                    request_checksum_calculation="when_required",
                    response_checksum_validation="when_required",
                )
                self._client = botocore.session.Session(
                    profile=options.get("profile")
                ).create_client(
                    "s3",
                    options.get("region") or os.environ.get("AWS_REGION") or None,
                    endpoint_url=options.get("endpoint"),
                    config=config,
                )
                self._client.meta.events.register("before-sign.s3.DeleteObjects", _add_md5)
                self._client.meta.events.register("before-sign.s3.PutObject", _send_at_once)
            return self._client

    def _error(self, error: Exception) -> QuorateError:
        if isinstance(error, exceptions.ClientError):
            return self._refusal(_code(error), _status(error), error.operation_name)
        if isinstance(error, NO_LOGIN):
            return Unauthenticated(
                f"there are no credentials for {self.url}: set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
            )
        kind = type(error).__name__
        if isinstance(error, BAD_SETTINGS):
            return ConfigurationError(
                f"the settings for {self.url} are wrong ({kind}): check the bucket's name, the "
                "profile, the region and the endpoint"
            )
        where = f" at {self._client.meta.endpoint_url.rpartition('@')[2]}" if self._client else ""
        return Unavailable(f"can't reach {self.url}{where} ({kind})")

    def _refusal(self, code: str, status: int, operation: str) -> QuorateError:
        if code == "NoSuchBucket":
            return ConfigurationError(f"bucket {self._bucket} does not exist: create it")
        if code in BAD_LOGIN:
            self._is_stale = True
            return Unauthenticated(f"{self.url} rejected the access key or its secret ({code})")
        if code in OVER_QUOTA:
            return QuotaExceeded(f"{self.url} is over its quota ({code}): remove files or raise it")
        if code == "AccessDenied" or status == 403:
            return PermissionDenied(f"{self.url} does not allow {operation} ({code})")
        is_about_key = code.lower().startswith("kms") and status < 500 and "Throttl" not in code
        if self._encryption and (is_about_key or code in ("NotImplemented", "InvalidArgument")):
            return ConfigurationError(f"{self.url} can't encrypt as the option sse asks ({code})")
        may_pass = status in (408, 409, 429, 499) or code in PASSING or "Throttl" in code
        is_final = 300 <= status < 500 and not may_pass
        kind = DiskFull if status == 507 else Refused if is_final else Unavailable
        return kind(f"{self.url} answered {operation} with {code}")


def _send_at_once(request: Any, **_: object) -> None:
    """Don't ask the server first whether it wants the bytes: that costs a round trip."""
    del request.headers["Expect"]


def _add_md5(request: Any, **_: object) -> None:
    """Add the checksum that S3 demanded until 2025, and that many other servers still do."""
    del request.headers["Content-MD5"]
    request.headers["Content-MD5"] = _md5(request.body)


def _md5(data: bytes) -> str:
    return base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()


def _code(error: Any) -> str:
    return str(error.response.get("Error", {}).get("Code", ""))


def _status(error: Any) -> int:
    return int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))
