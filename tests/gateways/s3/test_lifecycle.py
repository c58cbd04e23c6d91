"""Lifecycle rules delete what has expired, and nothing else."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.gateways.s3.gateway import Served, client_of
from tests.gateways.s3.test_listing import pages_of
from tests.gateways.s3.test_objects import code_of
from tests.waiting import until

import quorate
from quorate.drivers.mount.metadata import Owner, after_rename, with_posix, with_time
from quorate.files.client.tree import Stage, Tree
from quorate.gateways.s3.expiry import expire
from quorate.gateways.s3.lifecycle import DAY_MS
from quorate.local_cluster import LocalCluster

TAG = {"Key": "keep", "Value": "no"}
IN_A_DAY = {"Expiration": {"Days": 1}}


def set_rules(s3: Any, bucket: str, *rules: dict[str, Any]) -> list[dict[str, Any]]:
    whole = [
        {"ID": f"rule-{number}", "Status": "Enabled", "Filter": {}, **rule}
        for number, rule in enumerate(rules)
    ]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": whole})
    return whole


def sweep(served: Served, bucket: str, days: int, nodes: int = 1) -> None:
    """Carry out the rules as if some days had passed, on several nodes at once."""
    tree = served.files.tree

    async def run() -> None:
        now_ms = tree.now_ms + days * DAY_MS
        await asyncio.gather(*(expire(tree, bucket, now_ms, DAY_MS) for _ in range(nodes)))

    served.run(run())


def before_a_commit(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    """Let something happen once, just before the next change of files begins."""
    waiting, change = [action], Tree.change

    async def late(*arguments: Any) -> int:
        if waiting:
            await asyncio.to_thread(waiting.pop())
        return await change(*arguments)

    monkeypatch.setattr(Tree, "change", late)


def history(s3: Any, bucket: str) -> tuple[list[int], int]:
    """Return the sizes of all versions, and the number of delete markers."""
    page = s3.list_object_versions(Bucket=bucket)
    return [each["Size"] for each in page.get("Versions", [])], len(page.get("DeleteMarkers", []))


def test_rules_come_back_as_they_were_sent(s3: Any, bucket: str) -> None:
    rules = set_rules(
        s3,
        bucket,
        {"Filter": {"And": {"Prefix": "a", "Tags": [TAG], "ObjectSizeLessThan": 5}}, **IN_A_DAY},
        {"Filter": {"Tag": TAG}, "Expiration": {"Date": datetime(2099, 1, 1, tzinfo=UTC)}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 2, "NewerNoncurrentVersions": 3}},
        {"Status": "Disabled", "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 4}},
    )
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    moves = {**IN_A_DAY, "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}
    assert code_of(lambda: set_rules(s3, bucket, moves)) == "NotImplemented"
    s3.delete_bucket_lifecycle(Bucket=bucket)
    missing = code_of(s3.get_bucket_lifecycle_configuration, Bucket=bucket)
    assert missing == "NoSuchLifecycleConfiguration"


def test_objects_expire_by_prefix_tag_and_size(served: Served, s3: Any, bucket: str) -> None:
    set_rules(
        s3,
        bucket,
        {"Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 3}},
        {"Filter": {"And": {"Tags": [TAG], "ObjectSizeGreaterThan": 1}}, "Expiration": {"Days": 6}},
        {"Status": "Disabled", **IN_A_DAY},
    )
    for key in ("logs/", "logs/2026/a", "other"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else b"12")
    for key, body in {"large": b"12", "small": b"1"}.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body, Tagging="keep=no")
    head = s3.head_object(Bucket=bucket, Key="logs/2026/a")
    _, date, _, rule, _ = head["Expiration"].split('"')
    expires = parsedate_to_datetime(date)
    assert (rule, expires.hour, expires.toordinal() - head["LastModified"].toordinal()) == (
        "rule-0",
        0,
        4,
    )
    assert "Expiration" not in s3.head_object(Bucket=bucket, Key="other")
    for days, left in {
        2: ["large", "logs/", "logs/2026/a"],
        4: ["large", "logs/"],
        7: ["logs/"],
    }.items():
        sweep(served, bucket, days)
        assert pages_of(s3, bucket)[0] == [*left, "other", "small"]


@pytest.mark.slow
def test_versions_expire_once_however_many_nodes_run(served: Served, s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for size in range(5):
        s3.put_object(Bucket=bucket, Key="a", Body=bytes(size))
    older = {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}
    set_rules(s3, bucket, {"NoncurrentVersionExpiration": older, "Expiration": {"Days": 5}})
    for days, left in {0: ([4, 3, 2, 1, 0], 0), 2: ([4, 3, 2], 0)}.items():
        sweep(served, bucket, days, nodes=3)
        assert history(s3, bucket) == left
    set_rules(s3, bucket, IN_A_DAY)
    sweep(served, bucket, 2, nodes=3)
    assert history(s3, bucket) == ([4, 3, 2], 1)
    markers = {"Expiration": {"ExpiredObjectDeleteMarker": True}}
    set_rules(s3, bucket, markers)
    sweep(served, bucket, 9)
    assert history(s3, bucket) == ([4, 3, 2], 1)
    set_rules(s3, bucket, markers, {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    sweep(served, bucket, 2)
    assert history(s3, bucket) == ([], 0)


def test_abandoned_uploads_expire(served: Served, s3: Any, bucket: str) -> None:
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}}
    set_rules(s3, bucket, {"Filter": {"Prefix": "a"}, **abort})
    assert s3.create_multipart_upload(Bucket=bucket, Key="a")["AbortRuleId"] == "rule-0"
    s3.create_multipart_upload(Bucket=bucket, Key="b")
    for days, left in {1: ["a", "b"], 3: ["b"]}.items():
        sweep(served, bucket, days)
        assert [each["Key"] for each in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == left


@pytest.mark.parametrize("change", ["put_object", "delete_object_tagging", "rules"])
def test_what_changes_after_it_was_found_stays(
    served: Served, s3: Any, bucket: str, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_rules(s3, bucket, {"Filter": {"Tag": TAG}, **IN_A_DAY})
    s3.put_object(Bucket=bucket, Key="a", Tagging="keep=no")
    if change == "rules":
        before_a_commit(monkeypatch, lambda: s3.delete_bucket_lifecycle(Bucket=bucket))
    else:
        before_a_commit(monkeypatch, lambda: getattr(s3, change)(Bucket=bucket, Key="a"))
    sweep(served, bucket, 2)
    assert pages_of(s3, bucket)[0] == ["a"]


def test_old_versions_expire_while_the_object_is_written(
    served: Served, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    set_rules(s3, bucket, {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    for size in range(2):
        s3.put_object(Bucket=bucket, Key="a", Body=bytes(size))
    before_a_commit(monkeypatch, lambda: s3.put_object(Bucket=bucket, Key="a", Body=b"22"))
    sweep(served, bucket, 2)
    assert history(s3, bucket) == ([2, 1], 0)


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.mark.slow
@pytest.mark.system
def test_a_node_carries_out_rules_without_a_client_of_s3(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 1, 0, None, 0)
    cluster.start()
    try:
        until(lambda: is_listening(cluster.nodes[0].s3))
        s3 = client_of(f"http://{cluster.nodes[0].s3}")
        s3.create_bucket(Bucket="logs")
        s3.put_object(Bucket="logs", Key="old")
        s3.put_object(Bucket="logs", Key="stays")
        set_rules(s3, "logs", {"Filter": {"Prefix": "old"}, **IN_A_DAY})
        s3.close()
        cluster.nodes[0].kill()
        cluster.nodes[0].start("--s3-day-seconds", "1")
        with quorate.Client(cluster.url, timeout=60) as client:
            until(lambda: not client.files.exists("logs/old"))
            assert client.files.exists("logs/stays")
    finally:
        cluster.stop()


@pytest.mark.parametrize("status", ["Enabled", "Suspended"])
@pytest.mark.usefixtures("older_clients")
def test_versions_of_a_removed_file_expire(
    served: Served, s3: Any, bucket: str, status: str
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"1")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="a", Body=b"22")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
    served.run(served.files.remove(f"{bucket}/a"))
    set_rules(s3, bucket, IN_A_DAY | {"NoncurrentVersionExpiration": {"NoncurrentDays": 5}})
    sweep(served, bucket, 0, nodes=2)
    assert history(s3, bucket) == ([1], 1)
    sweep(served, bucket, 7)
    assert history(s3, bucket) == ([], 0)


@pytest.mark.parametrize(("key", "other"), [("a", "a/b"), ("a/b", "a")])
def test_a_marker_stays_until_the_version_whose_key_is_taken_is_deleted(
    s3: Any, bucket: str, key: str, other: str
) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    place = {"Bucket": bucket, "Key": key}
    version = s3.put_object(**place, Body=b"1")["VersionId"]
    marker = s3.delete_object(**place)["VersionId"]
    s3.put_object(Bucket=bucket, Key=other, Body=b"22")
    assert code_of(s3.delete_object, **place, VersionId=marker) == "OperationAborted"
    assert s3.get_object(**place, VersionId=version)["Body"].read() == b"1"
    s3.delete_object(**place, VersionId=version)
    s3.delete_object(**place, VersionId=marker)
    assert history(s3, bucket) == ([2], 0)


def test_a_mount_restarts_the_days_of_a_file_by_renaming_it_or_setting_its_time(
    served: Served, s3: Any, bucket: str
) -> None:
    later = served.files.tree.now_ms + 10 * DAY_MS
    rename, chmod = partial(after_rename, now_ms=later), with_posix(Owner(0, 0), later, mode=0o600)
    set_old_time = with_time(Owner(0, 0), later, 0)
    calls = {"renamed": [rename], "chmod": [chmod], "touched": [chmod, set_old_time]}

    async def call_all(stage: Stage) -> None:
        for key, changes in calls.items():
            for change in changes:
                found = await stage.find((bucket, key))
                assert found is not None
                await stage.change((bucket, key), change(found.entry))

    for key in calls:
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    served.run(served.files.tree.change(call_all))
    set_rules(s3, bucket, {"Expiration": {"Days": 8}})
    sweep(served, bucket, 14)
    left = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert [each["Key"] for each in left] == ["renamed", "touched"]
