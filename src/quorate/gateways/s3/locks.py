"""Object lock: what a bucket and a request say about it, and which changes it allows.

Invariant: a lock is a note of its version. So the commit that would delete or weaken it depends on
it, and the commit that writes a version locks it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final
from xml.etree.ElementTree import Element

from quorate.files.retention import EPOCH, default_in, default_retention
from quorate.gateways.s3.documents import Content, texts_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.object_metadata import LAST_MS, Notes, iso_time_at
from quorate.kv.retention import (
    COMPLIANCE,
    GOVERNANCE,
    LEGAL_HOLD,
    OBJECT_LOCK,
    RETENTION,
    Retention,
    is_held,
    retention_in,
)

MODE: Final = "x-amz-object-lock-mode"
UNTIL: Final = "x-amz-object-lock-retain-until-date"
HOLD: Final = "x-amz-object-lock-legal-hold"
BYPASS: Final = "x-amz-bypass-governance-retention"
OF_THE_LOCK: Final = (RETENTION, LEGAL_HOLD)
ENABLED: Final = b"Enabled"
"""The note of a bucket with object lock, but without a default retention."""
YEARS_MAX: Final = 100
"""S3's limit of a default retention."""
_DAYS: Final = {"Days": 1, "Years": 365}


def need_lock(bucket: Mapping[str, bytes]) -> None:
    """Raise S3Error unless a bucket with these notes has object lock."""
    if OBJECT_LOCK not in bucket:
        raise S3Error("InvalidRequest", "Bucket is missing ObjectLockConfiguration")


def read_configuration(configuration: Element) -> bytes:
    """Return the note for an ObjectLockConfiguration. Raises S3Error."""
    if texts_of(configuration, ("ObjectLockEnabled", "Rule")).get("ObjectLockEnabled") != "Enabled":
        raise S3Error("MalformedXML", "ObjectLockEnabled can only be Enabled")
    rule = configuration.find("Rule")
    if rule is None:
        return ENABLED
    texts_of(rule, ["DefaultRetention"])
    given = next((texts_of(each, ("Mode", *_DAYS)) for each in rule), {})
    mode = given.pop("Mode", "")
    if mode not in (GOVERNANCE, COMPLIANCE) or len(given) != 1:
        message = (
            f"a DefaultRetention needs the Mode {GOVERNANCE} or {COMPLIANCE}, and Days or Years"
        )
        raise S3Error("MalformedXML", message)
    ((unit, number),) = given.items()
    if not re.fullmatch(r"-?[0-9]{1,10}", number.strip()):
        raise S3Error("MalformedXML", f"{unit} must be a number")
    if not 0 < int(number) * _DAYS[unit] <= YEARS_MAX * _DAYS["Years"]:
        raise S3Error(
            "InvalidRetentionPeriod", f"a default retention must be from 1 day to {YEARS_MAX} years"
        )
    return f"{mode} {int(number)} {unit}".encode()


def write_configuration(bucket: Mapping[str, bytes]) -> Content:
    """Return the content of a bucket's ObjectLockConfiguration."""
    default = default_in(bucket)
    if default is None:
        return {"ObjectLockEnabled": "Enabled"}
    retention: Content = {"Mode": default.mode, default.unit: default.number}
    return {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": retention}}


def milliseconds_in(text: str) -> int | None:
    """Return a time that is written as in ISO 8601, or None. Without a zone, it is in UTC."""
    try:
        time = datetime.fromisoformat(text.strip())
        return (time.replace(tzinfo=time.tzinfo or UTC) - EPOCH) // timedelta(milliseconds=1)
    except ValueError, OverflowError:
        return None


def retention_of(headers: Mapping[str, str], now_ms: int) -> Retention | None:
    """Return the retention that a request asks for, or None. Raises S3Error."""
    if MODE not in headers and UNTIL not in headers:
        return None
    mode, until_ms = headers.get(MODE), milliseconds_in(headers.get(UNTIL, ""))
    if mode not in (GOVERNANCE, COMPLIANCE) or until_ms is None:
        message = f"a retention needs the mode {GOVERNANCE} or {COMPLIANCE}, and a time in ISO 8601"
        raise S3Error("InvalidArgument", message)
    if not now_ms < until_ms <= LAST_MS:
        raise S3Error("InvalidArgument", "the end of a retention must be in the future")
    return Retention(mode, until_ms)


def notes_for(headers: Mapping[str, str], bucket: Mapping[str, bytes], now_ms: int) -> Notes:
    """Return the notes of the lock that a request gives a new version. Raises S3Error."""
    if not any(name in headers for name in (MODE, UNTIL, HOLD)):
        return {}
    need_lock(bucket)
    retention = retention_of(headers, now_ms)
    notes = {} if retention is None else {RETENTION: retention.packed()}
    if HOLD in headers:
        if headers[HOLD] not in ("ON", "OFF"):
            raise S3Error("InvalidArgument", f"{HOLD} must be ON or OFF")
        notes[LEGAL_HOLD] = headers[HOLD].encode()
    return notes


def default_notes(bucket: Mapping[str, bytes], given: Mapping[str, bytes], now_ms: int) -> Notes:
    """Return what a bucket adds to the notes of a new version. Raises S3Error."""
    if OBJECT_LOCK not in bucket:
        if RETENTION in given or LEGAL_HOLD in given:
            need_lock(bucket)  # it was deleted and created again since the request came
        return {}
    return default_retention(bucket, given, now_ms)


def retention_headers(notes: Mapping[str, bytes]) -> dict[str, str]:
    """Return the headers about the retention of a version."""
    found = retention_in(notes)
    return {} if found is None else {MODE: found.mode, UNTIL: iso_time_at(found.until_ms)}


def hold_in(notes: Mapping[str, bytes]) -> str:
    """Return ON or OFF; "" if a version never had a legal hold."""
    return "ON" if is_held(notes) else "OFF" if LEGAL_HOLD in notes else ""


def check_retention(
    notes: Mapping[str, bytes], new: Retention | None, now_ms: int, *, bypasses: bool
) -> None:
    """Raise S3Error unless a version may get another retention, or none."""
    old = retention_in(notes)
    if old is None or old.until_ms <= now_ms or (bypasses and old.mode == GOVERNANCE):
        return
    if new is None or new.mode != old.mode or new.until_ms < old.until_ms:
        way_out = f", unless an allowed request has {BYPASS}" if old.mode == GOVERNANCE else ""
        until = iso_time_at(old.until_ms)
        message = f"object lock protects this version in the mode {old.mode} until {until}"
        raise S3Error("AccessDenied", message + way_out)


def check_removal(notes: Mapping[str, bytes], now_ms: int, *, bypasses: bool) -> None:
    """Raise S3Error unless a version may be deleted."""
    if is_held(notes):
        raise S3Error("AccessDenied", "object lock protects this version with a legal hold")
    check_retention(notes, None, now_ms, bypasses=bypasses)
