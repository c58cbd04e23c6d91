"""How the attributes of files and top directories say what is under S3's object lock."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

OBJECT_LOCK: Final = "s3-object-lock"
"""The attribute of a top directory whose files can be locked. It has the default retention."""
RETENTION: Final = "s3-retention"
"""The attribute of a file with its mode, and the Unix millisecond until which it stays."""
LEGAL_HOLD: Final = "s3-legal-hold"
"""The attribute of a file that is ON or OFF."""
VERSIONING: Final = "s3-versioning"
"""The attribute of a top directory in which S3 keeps versions, or has kept some."""
VERSIONED: Final = "s3-version"
"""The attribute of a file that is not S3's version `null`. It may have the beginning of its id."""
MARKER: Final = "s3-delete-marker"
"""What has this is no object, but says that there is none any more."""
BYPASS_NAME: Final = "\0bypass"
"""A commit reads this name in a bucket to say that it overrides GOVERNANCE or a legal hold."""
GOVERNANCE, COMPLIANCE = "GOVERNANCE", "COMPLIANCE"
_RETENTION: Final = re.compile(rb"(GOVERNANCE|COMPLIANCE) ([0-9]{1,15})")


class Retention(NamedTuple):
    """How long a file stays, and whether anybody may shorten that."""

    mode: str
    until_ms: int

    def packed(self) -> bytes:
        """Return the attribute."""
        return f"{self.mode} {self.until_ms}".encode()


def retention_in(attributes: Mapping[str, bytes]) -> Retention | None:
    """Return the retention of a file, also if it has ended; or None."""
    found = _RETENTION.fullmatch(attributes.get(RETENTION, b""))
    return None if found is None else Retention(found[1].decode(), int(found[2]))


def is_held(attributes: Mapping[str, bytes]) -> bool:
    """Return whether a file is under a legal hold."""
    return attributes.get(LEGAL_HOLD) == b"ON"


def is_locked(attributes: Mapping[str, bytes], now_ms: int) -> bool:
    """Return whether a file must stay, if its top directory has object lock."""
    retention = retention_in(attributes)
    return is_held(attributes) or (retention is not None and now_ms < retention.until_ms)
