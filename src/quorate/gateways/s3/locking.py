"""Reads and changes the object lock of a bucket, and the retention and legal hold of a version."""

from __future__ import annotations

from aiohttp import web

from quorate.files.client.tree import Stage
from quorate.files.client.versions import ENABLED, status_in
from quorate.gateways.s3 import locks
from quorate.gateways.s3.calls import Call, document, empty
from quorate.gateways.s3.documents import read_document, texts_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.reading import find
from quorate.gateways.s3.versions import bypass, need_bucket, set_notes
from quorate.kv.retention import COMPLIANCE, GOVERNANCE, LEGAL_HOLD, OBJECT_LOCK, RETENTION


async def get_configuration(call: Call) -> web.StreamResponse:
    """Return that the bucket has object lock, with its default retention."""
    if OBJECT_LOCK not in call.settings.attributes:
        raise S3Error("ObjectLockConfigurationNotFoundError", "the bucket has no object lock")
    return document("ObjectLockConfiguration", locks.write_configuration(call.settings.attributes))


async def put_configuration(call: Call) -> web.StreamResponse:
    """Switch object lock on for good, and set or remove the default retention."""
    given = read_document(await call.body.read(), "ObjectLockConfiguration")
    note = locks.read_configuration(given)
    call.need_new_nodes("object lock")

    async def change(stage: Stage) -> None:
        if status_in((await need_bucket(stage, call.bucket)).attributes) != ENABLED:
            raise S3Error("InvalidBucketState", "object lock needs versioning: enable that first")
        await set_notes(stage, call.bucket, {OBJECT_LOCK: note})

    await call.files.tree.change(change)
    return empty()


async def get_retention(call: Call) -> web.StreamResponse:
    """Return the retention of a version."""
    locks.need_lock(call.settings.attributes)
    said = locks.retention_headers((await find(call)).reader.info.attributes)
    if not said:
        raise S3Error("NoSuchObjectLockConfiguration", "this version has no retention")
    return document("Retention", {"Mode": said[locks.MODE], "RetainUntilDate": said[locks.UNTIL]})


async def put_retention(call: Call) -> web.StreamResponse:
    """Set or extend the retention of a version. Who may bypass it can shorten or remove it, too."""
    call = await call.admitted_with_body("PutObjectRetention", _read_retention)
    locks.need_lock(call.settings.attributes)
    await call.files.tree.read_time()
    new, bypasses = locks.retention_of(call.headers, call.files.tree.now_ms), await call.bypasses()

    async def change(stage: Stage) -> None:
        version = (await find(call, stage)).version
        notes = version.found.entry.attributes
        locks.check_retention(notes, new, stage.passed_ms, bypasses=bypasses)
        if bypasses:
            await bypass(stage, call.bucket)
        await call.versions.note(stage, version, {RETENTION: new.packed() if new else b""})

    await call.files.tree.change(change)
    return empty()


def _read_retention(body: bytes) -> dict[str, str]:
    root = read_document(body, "Retention", "ObjectLockRetention")
    given = texts_of(root, ("Mode", "RetainUntilDate"))
    mode, until = given.get("Mode", ""), given.get("RetainUntilDate", "")
    if not mode and not until:
        return {}
    if mode not in (GOVERNANCE, COMPLIANCE) or locks.milliseconds_in(until) is None:
        message = f"a Retention needs the Mode {GOVERNANCE} or {COMPLIANCE}, and a RetainUntilDate"
        raise S3Error("MalformedXML", message)
    return {locks.MODE: mode, locks.UNTIL: until}


async def get_hold(call: Call) -> web.StreamResponse:
    """Return whether a version is under a legal hold."""
    locks.need_lock(call.settings.attributes)
    status = locks.hold_in((await find(call)).reader.info.attributes)
    if not status:
        raise S3Error("NoSuchObjectLockConfiguration", "this version never had a legal hold")
    return document("LegalHold", {"Status": status})


async def put_hold(call: Call) -> web.StreamResponse:
    """Put a version under a legal hold, or release it."""
    call = await call.admitted_with_body("PutObjectLegalHold", _read_hold)
    locks.need_lock(call.settings.attributes)

    async def change(stage: Stage) -> None:
        version = (await find(call, stage)).version
        await bypass(stage, call.bucket)
        await call.versions.note(stage, version, {LEGAL_HOLD: call.headers[locks.HOLD].encode()})

    await call.files.tree.change(change)
    return empty()


def _read_hold(body: bytes) -> dict[str, str]:
    given = texts_of(read_document(body, "LegalHold", "ObjectLockLegalHold"), ["Status"])
    if given.get("Status") not in ("ON", "OFF"):
        raise S3Error("MalformedXML", "the Status of a LegalHold must be ON or OFF")
    return {locks.HOLD: given["Status"]}
