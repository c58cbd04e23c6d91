"""The retention that a bucket with object lock gives the new versions of every client."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from quorate.kv.retention import OBJECT_LOCK, RETENTION, Retention, retention_in

DAY_MS: Final = 24 * 3600 * 1000
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DEFAULT: Final = re.compile(r"(GOVERNANCE|COMPLIANCE) ([0-9]{1,5}) (Days|Years)")


class Default(NamedTuple):
    """The retention that a bucket gives new versions."""

    mode: str
    number: int
    unit: str

    def from_now(self, now_ms: int) -> Retention:
        """Return the retention of a version that is written now."""
        if self.unit == "Days":
            return Retention(self.mode, now_ms + self.number * DAY_MS)
        # From the first of the month, since not every year has a 29th of February.
        month = (EPOCH + timedelta(milliseconds=now_ms)).replace(day=1)
        days = (month.replace(year=month.year + self.number) - month).days
        return Retention(self.mode, now_ms + days * DAY_MS)


def default_in(bucket: Mapping[str, bytes]) -> Default | None:
    """Return the default retention of a bucket with these notes, or None."""
    found = _DEFAULT.fullmatch(bucket.get(OBJECT_LOCK, b"").decode(errors="replace"))
    return None if found is None else Default(found[1], int(found[2]), found[3])


def default_retention(
    bucket: Mapping[str, bytes], given: Mapping[str, bytes], now_ms: int
) -> dict[str, bytes]:
    """Return what a bucket adds to the `given` attributes of a new version."""
    own = retention_in(given)
    default = None if own is not None and own.until_ms > now_ms else default_in(bucket)
    return {} if default is None else {RETENTION: default.from_now(now_ms).packed()}
