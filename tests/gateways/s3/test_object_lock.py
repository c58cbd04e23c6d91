"""A locked version stays, whichever door a deletion comes through."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.test_objects import code_of
from tests.gateways.s3.test_versions import keep_versions, versions_of

from quorate.errors import PermissionDenied
from quorate.files.client.files import Files
from quorate.files.client.tree import Stage
from quorate.gateways.s3.access import Caller
from quorate.gateways.s3.expiry import expire
from quorate.gateways.s3.lifecycle import DAY_MS

DENIED = "AccessDenied"
UNTIL = datetime(2200, 1, 1, tzinfo=UTC)
UNTIL_MS = int(UNTIL.timestamp() * 1000)
DAY = timedelta(days=1)
KEY = "backups/monday"


def configure(s3: Any, bucket: str, **default: Any) -> None:
    rule = {"Rule": {"DefaultRetention": default}} if default else {}
    configuration = {"ObjectLockEnabled": "Enabled", **rule}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)


@pytest.fixture
def vault(s3: Any, bucket: str) -> str:
    keep_versions(s3, bucket)
    configure(s3, bucket)
    return bucket


def put(s3: Any, bucket: str, mode: str = "", **more: Any) -> dict[str, str]:
    """Write a version, and return what names it."""
    lock = {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": UNTIL} if mode else {}
    done = s3.put_object(Bucket=bucket, Key=KEY, Body=b"kept", **lock, **more)
    return {"Bucket": bucket, "Key": KEY, "VersionId": done["VersionId"]}


def test_a_lock_needs_versioning_and_then_keeps_it_on(s3: Any, bucket: str) -> None:
    assert code_of(partial(configure, s3, bucket)) == "InvalidBucketState"
    assert code_of(partial(put, s3, bucket, "GOVERNANCE")) == "InvalidRequest"
    keep_versions(s3, bucket)
    configure(s3, bucket)
    assert code_of(partial(keep_versions, s3, bucket, "Suspended")) == "InvalidBucketState"


def test_a_lock_waits_for_the_upgrade_of_all_nodes(
    s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keep_versions(s3, bucket)
    monkeypatch.setattr(
        "tests.gateways.s3.gateway.Caller", partial(Caller, older_nodes=lambda: ["b"])
    )
    assert code_of(partial(configure, s3, bucket)) == "InvalidRequest"
    assert (
        code_of(s3.create_bucket, Bucket="soon", ObjectLockEnabledForBucket=True)
        == "InvalidRequest"
    )


def test_compliance_can_only_be_extended(s3: Any, vault: str) -> None:
    version = put(s3, vault, "COMPLIANCE")
    retain = partial(s3.put_object_retention, **version, BypassGovernanceRetention=True)
    for weaker in (
        {},
        {"Mode": "GOVERNANCE", "RetainUntilDate": UNTIL + DAY},
        {"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL - DAY},
    ):
        assert code_of(retain, Retention=weaker) == DENIED
    retain(Retention={"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL + DAY})
    assert s3.head_object(**version)["ObjectLockRetainUntilDate"] == UNTIL + DAY
    assert code_of(s3.delete_object, **version, BypassGovernanceRetention=True) == DENIED


def test_governance_gives_way_only_to_a_bypass(s3: Any, vault: str) -> None:
    version = put(s3, vault, "GOVERNANCE")
    assert code_of(s3.delete_object, **version) == DENIED
    assert code_of(s3.put_object_retention, **version, Retention={}) == DENIED
    s3.delete_object(**version, BypassGovernanceRetention=True)
    s3.delete_bucket(Bucket=vault)


def test_a_legal_hold_gives_way_to_nothing_but_its_release(s3: Any, vault: str) -> None:
    version = put(s3, vault, ObjectLockLegalHoldStatus="ON")
    assert code_of(s3.delete_object, **version, BypassGovernanceRetention=True) == DENIED
    s3.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
    s3.delete_object(**version)
    assert versions_of(s3, vault) == []


def test_a_retention_ends_at_its_time(s3: Any, vault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    version = put(s3, vault, "COMPLIANCE")
    monkeypatch.setattr(Stage, "passed_ms", UNTIL_MS - 1)
    assert code_of(s3.delete_object, **version) == DENIED
    monkeypatch.setattr(Stage, "passed_ms", UNTIL_MS)
    s3.delete_object(**version)
    assert versions_of(s3, vault) == []


def test_a_locked_version_outlives_its_object_and_keeps_the_bucket(s3: Any, vault: str) -> None:
    version = put(s3, vault, "COMPLIANCE")
    s3.delete_object(**put(s3, vault))
    s3.delete_object(Bucket=vault, Key=KEY)
    listed = [{"Key": KEY, "VersionId": each.id} for each in versions_of(s3, vault)]
    done = s3.delete_objects(Bucket=vault, Delete={"Objects": listed})
    assert [(e["VersionId"], e["Code"]) for e in done["Errors"]] == [(version["VersionId"], DENIED)]
    assert code_of(s3.delete_bucket, Bucket=vault) == "BucketNotEmpty"
    assert s3.get_object(**version)["Body"].read() == b"kept"


def test_the_default_locks_puts_copies_and_uploads_in_parts(s3: Any, vault: str) -> None:
    put(s3, vault, "GOVERNANCE", ObjectLockLegalHoldStatus="ON")
    place = {"Bucket": vault, "Key": "parts"}
    place["UploadId"] = s3.create_multipart_upload(**place)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**place, PartNumber=1, Body=b"1")["ETag"]}
    configure(s3, vault, Mode="COMPLIANCE", Days=30)
    s3.complete_multipart_upload(**place, MultipartUpload={"Parts": [part]})
    s3.put_object(Bucket=vault, Key="put")
    s3.copy_object(Bucket=vault, Key="copy", CopySource=f"{vault}/{KEY}")
    for key in ("put", "copy", "parts"):
        found = s3.head_object(Bucket=vault, Key=key)
        assert found["ObjectLockMode"] == "COMPLIANCE"
        assert round((found["ObjectLockRetainUntilDate"] - found["LastModified"]) / DAY) == 30
        assert "ObjectLockLegalHoldStatus" not in found
    assert s3.head_object(Bucket=vault, Key=KEY)["ObjectLockMode"] == "GOVERNANCE"


def test_lifecycle_rules_wait_for_the_end_of_a_lock(served: Served, s3: Any, vault: str) -> None:
    def left_at(now_ms: int) -> list[str]:
        for _ in range(2):  # the first pass makes the current version a noncurrent one
            served.run(expire(served.files.tree, vault, now_ms, DAY_MS))
        return [each.id for each in versions_of(s3, vault) if not each.is_marker]

    held = put(s3, vault, ObjectLockLegalHoldStatus="ON")["VersionId"]
    put(s3, vault)
    retained = put(s3, vault, "GOVERNANCE")["VersionId"]
    actions = {"Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    rules = {"Rules": [{"Status": "Enabled", "Filter": {}, **actions}]}
    s3.put_bucket_lifecycle_configuration(Bucket=vault, LifecycleConfiguration=rules)
    assert left_at(UNTIL_MS - 1) == [retained, held]
    assert left_at(UNTIL_MS) == [held]


def test_python_can_neither_move_nor_remove_a_bucket_with_object_lock(
    served: Served, s3: Any, vault: str
) -> None:
    files, version = served.files, put(s3, vault, "GOVERNANCE")
    for change in (
        partial(files.remove, vault, recursive=True),
        partial(files.drop, vault),
        partial(files.rename, vault, f"{vault}-renamed"),
    ):
        with pytest.raises(PermissionDenied, match="object lock"):
            served.run(change())
    assert s3.get_object(**version)["Body"].read() == b"kept"


async def edit(files: Files, path: str) -> None:
    async with await files.editor(path) as editor:
        await editor.write(b"lost", 0)


CHANGES = {
    "write": lambda files, top: files.write(f"{top}/{KEY}", b"lost"),
    "edit": lambda files, top: edit(files, f"{top}/{KEY}"),
    "remove": lambda files, top: files.remove(f"{top}/{KEY}", for_good=True),
    "rename": lambda files, top: files.rename(f"{top}/{KEY}", f"{top}/moved"),
    "rename over": lambda files, top: files.rename(f"{top}/other", f"{top}/{KEY}"),
    "copy over": lambda files, top: files.copy(f"{top}/other", f"{top}/{KEY}"),
    "describe": lambda files, top: files.copy(f"{top}/{KEY}", f"{top}/{KEY}", attributes={}),
    "move directory": lambda files, top: files.rename(f"{top}/backups", f"{top}-other/backups"),
    "remove directory": lambda files, top: files.remove(f"{top}/backups", recursive=True),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_by_python_makes_a_locked_version_noncurrent_as_a_put_does(
    served: Served, s3: Any, vault: str, change: str
) -> None:
    version = put(s3, vault, "GOVERNANCE")
    served.run(served.files.write(f"{vault}/other", b"lost"))
    served.run(CHANGES[change](served.files, vault))
    assert s3.get_object(**version)["Body"].read() == b"kept"
    assert code_of(s3.delete_object, **version) == DENIED
    for each in versions_of(s3, vault):
        if each.id != version["VersionId"]:
            s3.delete_object(Bucket=vault, Key=each.key, VersionId=each.id)  # it has no lock


def test_python_can_do_all_else(served: Served, s3: Any, vault: str) -> None:
    files, outside = served.files, f"{vault}-outside/copy"
    put(s3, vault, "COMPLIANCE")
    served.run(files.copy(f"{vault}/{KEY}", outside))
    assert served.run(files.read(outside)) == b"kept"
    served.run(files.remove(outside))
    served.run(files.write(f"{vault}/notes/a", b"1"))
    served.run(files.rename(f"{vault}/notes/a", f"{vault}/b"))
    served.run(files.remove_directory(f"{vault}/notes"))
    served.run(files.remove(f"{vault}/b"))
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=vault)["Contents"]] == [KEY]


def test_a_folder_cannot_be_locked(s3: Any, vault: str) -> None:
    lock = {"ObjectLockLegalHoldStatus": "ON"}
    assert code_of(s3.put_object, Bucket=vault, Key="folder/", **lock) == "InvalidRequest"


def test_a_copy_by_python_has_the_metadata_but_no_lock(served: Served, s3: Any, vault: str) -> None:
    files, copy = served.files, {"Bucket": vault, "Key": "copy"}
    source = put(s3, vault, "COMPLIANCE", ObjectLockLegalHoldStatus="ON", Metadata={"day": "1"})
    served.run(files.copy(f"{vault}/{KEY}", f"{vault}/copy"))
    found = s3.head_object(**copy)
    assert not [name for name in found if name.startswith("ObjectLock")]
    assert (found["Metadata"], found["ETag"]) == ({"day": "1"}, s3.head_object(**source)["ETag"])
    served.run(files.remove(f"{vault}/copy"))
    assert code_of(s3.delete_object, **source) == DENIED
