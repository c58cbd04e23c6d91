"""A condition in a policy holds when it would on AWS, or the policy is refused."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

import pytest
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_object_lock import UNTIL, configure, put
from tests.gateways.s3.test_objects import code_of
from tests.gateways.s3.test_public import DENIED, Site, set_policy, site, statement  # noqa: F401  a fixture
from tests.gateways.s3.test_versions import keep_versions

from quorate.gateways.s3.access import Authorizer
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.policies import read_policy

KEYS = "s3:RequestObjectTagKeys"


def deny_if(s3: Any, bucket: str, action: str, **condition: Any) -> None:
    resource = bucket if "Bucket" in action else f"{bucket}/*"
    set_policy(s3, bucket, statement(action, resource, "Deny") | {"Condition": condition})


def read(operator: str, key: str, value: Any, action: str = "s3:*") -> Any:
    given = statement(action, "*") | {"Condition": {operator: {key: value}}}
    return read_policy(json.dumps({"Statement": given}).encode(), None)


@pytest.mark.parametrize(
    ("operator", "key", "value", "holding", "failing"),
    [
        ("StringEquals", "aws:Referer", ["a", "b"], [["a"], ["b"]], [["A"], [""], []]),
        ("StringNotEquals", "aws:Referer", ["a", "b"], [["c"], []], [["a"], ["b"]]),
        ("StringEqualsIgnoreCase", "AWS:REFERER", "a", [["A"]], [["b"], []]),
        ("StringLike", "aws:Referer", "[a]?/*", [["[a]1/"], ["[a]1/b\n/c"]], [["a1/"], []]),
        ("StringLikeIfExists", "aws:Referer", "a*", [["ab"], []], [["b"]]),
        ("StringNotLike", "aws:Referer", "a*", [["b"], []], [["ab"]]),
        ("NumericLessThanEquals", "aws:EpochTime", 10, [["9"], ["10"]], [["11"], ["x"], []]),
        ("DateGreaterThan", "aws:CurrentTime", "1970-01-01T00:01:00Z", [["61"]], [["60"]]),
        ("Bool", "aws:SecureTransport", False, [["false"]], [["true"]]),
        (
            "IpAddress",
            "aws:SourceIp",
            "10.1.0.0/16",
            [["10.1.2.3"], ["::ffff:10.1.0.1"]],
            [["::1"]],
        ),
        ("NotIpAddress", "aws:SourceIp", ["10.0.0.1", "fd00::/8"], [["10.0.0.2"]], [["fd00::1"]]),
        ("Null", "aws:Referer", "true", [[]], [[""], ["a"]]),
        ("ForAllValues:StringEquals", KEYS, ["a", "b"], [[], ["a"], ["b", "a"]], [["a", "c"]]),
        ("ForAnyValue:StringEquals", KEYS, ["a", "b"], [["c", "a"]], [[], ["c"]]),
        ("ForAnyValue:StringNotEquals", KEYS, "a", [["a", "c"]], [[], ["a"]]),
    ],
)
def test_operators_mean_what_they_mean_in_iam(
    operator: str, key: str, value: Any, holding: list[list[str]], failing: list[list[str]]
) -> None:
    policy = read(operator, key, value)
    for given in (*holding, *failing):
        verdict = policy.verdict("", "PutObject", "bucket", "key", {key.lower(): given})
        assert verdict is (True if given in holding else None), given


@pytest.mark.parametrize(
    ("operator", "key", "value", "named"),
    [
        ("ArnLike", "aws:Referer", "a", "ArnLike"),
        ("ForSomeValues:StringEquals", KEYS, "a", "ForSomeValues"),
        ("StringEquals", "aws:SourceVpc", "a", "aws:SourceVpc"),
        ("StringEquals", "s3:ExistingObjectTag/", "a", "s3:ExistingObjectTag/"),
        ("StringLike", "aws:Referer", "${aws:username}", "variable"),
        ("StringEquals", "s3:prefix", "a", "s3:prefix applies to no Action"),
        ("StringEquals", KEYS, "a", "ForAllValues"),
        ("IpAddress", "aws:SourceIp", "10.0.0.0/33", "aws:SourceIp"),
        ("NumericEquals", "aws:Referer", "1", "NumericEquals"),
        ("StringEquals", "aws:Referer", [], "aws:Referer"),
    ],
)
def test_what_cannot_be_kept_is_refused_by_name(operator, key, value, named) -> None:
    with pytest.raises(S3Error, match=named):
        read(operator, key, value, "s3:*Object*")


@pytest.mark.slow
@pytest.mark.system
def test_a_user_lists_only_its_own_prefix(site: Site) -> None:  # noqa: F811  a fixture
    (name, s3), (guest, other) = site.team(), site.team()
    for key in ("home/ann/a", "home/bob/b"):
        s3.put_object(Bucket=name, Key=key)
    only = {"Condition": {"StringLike": {"s3:prefix": "home/ann/*"}}}
    set_policy(s3, name, statement("s3:ListBucket*", name, user=guest) | only)
    for listing in (other.list_objects, other.list_objects_v2, other.list_object_versions):
        page = listing(Bucket=name, Prefix="home/ann/")
        assert [each["Key"] for each in page.get("Contents") or page["Versions"]] == ["home/ann/a"]
        for wider in ({}, {"Prefix": "home/ann"}, {"Prefix": "home/bob/"}):
            assert code_of(listing, Bucket=name, **wider) == DENIED
    assert code_of(other.get_object, Bucket=name, Key="home/ann/missing") == "NoSuchKey"
    assert code_of(other.get_object, Bucket=name, Key="home/bob/missing") == DENIED


@pytest.mark.slow
@pytest.mark.system
def test_a_backup_program_without_a_role_cannot_bypass_a_lock(site: Site) -> None:  # noqa: F811  a fixture
    (name, s3), (guest, program) = site.team(), site.team()
    keep_versions(s3, name)
    configure(s3, name)
    actions = ["s3:PutObject", "s3:PutObjectRetention", "s3:DeleteObjectVersion"]
    set_policy(s3, name, statement("", f"{name}/*", user=guest) | {"Action": actions})
    version = put(program, name, "GOVERNANCE") | {"BypassGovernanceRetention": True}
    assert code_of(program.delete_object, **version) == DENIED
    assert code_of(program.put_object_retention, **version, Retention={}) == DENIED
    assert code_of(partial(put, program, name, ObjectLockLegalHoldStatus="ON")) == DENIED
    s3.delete_object(**version)


@pytest.mark.slow
def test_the_connection_decides_about_address_and_tls(address: str, s3: Any, bucket: str) -> None:
    claims = {"X-Forwarded-For": "10.0.0.1", "X-Forwarded-Proto": "https"}
    for condition, status in (
        ({"Bool": {"aws:SecureTransport": "false"}}, 403),
        ({"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, 403),
        ({"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}, 200),
    ):
        deny_if(s3, bucket, "s3:ListBucket", **condition)
        assert send("GET", f"{address}/{bucket}", b"", claims)[0] == status


def test_tags_count_in_a_header_and_in_a_body(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    deny_if(s3, bucket, "s3:PutObject*", StringEquals={"s3:RequestObjectTag/Class": "open"})
    assert code_of(s3.put_object, **place, Tagging="Class=%6Fpen") == DENIED
    s3.put_object(**place, Tagging="class=open")
    tags = {"TagSet": [{"Key": "Class", "Value": "open"}]}
    assert code_of(s3.put_object_tagging, **place, Tagging=tags) == DENIED


def test_a_retention_counts_in_a_header_and_in_a_body(s3: Any, bucket: str) -> None:
    keep_versions(s3, bucket)
    configure(s3, bucket)
    days = {"s3:object-lock-remaining-retention-days": 100}
    deny_if(s3, bucket, "s3:PutObjectRetention", NumericGreaterThan=days)
    assert code_of(partial(put, s3, bucket, "COMPLIANCE")) == DENIED
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL}
    assert code_of(s3.put_object_retention, **put(s3, bucket), Retention=retention) == DENIED


def test_the_source_of_a_copy_counts_however_it_is_written(
    address: str, s3: Any, bucket: str
) -> None:
    s3.put_object(Bucket=bucket, Key="secret/a")
    deny_if(s3, bucket, "s3:PutObject", StringLike={"s3:x-amz-copy-source": f"{bucket}/secret/*"})
    for source in (f"{bucket}/secret/a", f"/{bucket}/%73ecret%2Fa"):
        assert send("PUT", f"{address}/{bucket}/b", b"", {"x-amz-copy-source": source})[0] == 403


def test_an_object_is_judged_by_the_tags_of_the_version_that_is_sent(
    served: Served, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"open")
    deny_if(s3, bucket, "s3:GetObject", StringEquals={"s3:ExistingObjectTag/class": "secret"})
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"open"
    admit = Authorizer.admit

    async def replace_after_admission(*arguments: Any) -> Any:
        permit = await admit(*arguments)
        tags = {"x-amz-tagging": b"class=secret"}
        await served.files.write(f"{bucket}/a", b"secret", attributes=tags)
        return permit

    monkeypatch.setattr(Authorizer, "admit", replace_after_admission)
    assert code_of(s3.get_object, Bucket=bucket, Key="a") == DENIED
