"""Which bucket and key stand for which path.

A bucket is a top-level directory, and a key is the path below it. A key with a slash at its end is
a directory.
"""

from __future__ import annotations

import re
from typing import Final

from quorate.errors import InvalidRequest
from quorate.files.entries import parse_path
from quorate.gateways.s3.errors import S3Error

UPLOADS: Final = "\0uploads"
"""The name in the hidden directory of a bucket that has its unfinished uploads. No key can have it.

The other names there have older versions of objects: see `versions`.
"""
KEY_BYTES_MAX: Final = 1024
_NEW_BUCKET: Final = re.compile(r"(?!\d+\.\d+\.\d+\.\d+$)[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_BUCKET: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,254}")
"""Directories that were made in another way may have more names, as far as clients allow them."""


class ImpossibleKeyError(S3Error):
    """No file can have this key, so there is no such object."""

    def __init__(self, message: str) -> None:
        super().__init__("InvalidArgument", message)


def is_bucket(name: str) -> bool:
    """Return whether a top-level directory is served as a bucket."""
    return _BUCKET.fullmatch(name) is not None


def check_new_bucket(name: str) -> None:
    """Raise S3Error if S3 does not allow this name."""
    if not _NEW_BUCKET.fullmatch(name) or ".." in name:
        raise S3Error(
            "InvalidBucketName",
            "a bucket name must have 3 to 63 characters: lowercase letters, digits, dots and "
            "hyphens",
        )


def no_bucket(name: str) -> S3Error:
    """Return the error for a bucket that does not exist."""
    return S3Error("NoSuchBucket", f"there is no bucket {name!r}")


def path_of(bucket: str, key: str) -> str:
    """Return the path of an object. Raises S3Error, and so for keys that are impossible."""
    if not is_bucket(bucket):
        raise no_bucket(bucket)
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise ImpossibleKeyError("a key must be valid UTF-8") from None
    if size > KEY_BYTES_MAX:
        raise S3Error("KeyTooLongError", f"a key has {size} bytes, the limit is {KEY_BYTES_MAX}")
    name = key.removesuffix("/")
    if name.endswith("/") or not name:
        raise ImpossibleKeyError(f"the key {key!r} has an empty name between slashes")
    path = f"{bucket}/{name}"
    try:
        parse_path(path)
    except InvalidRequest as error:
        raise ImpossibleKeyError(f"no object can have this key: {error}") from None
    return path


def is_directory(key: str) -> bool:
    """Return whether a key stands for a directory."""
    return key.endswith("/")
