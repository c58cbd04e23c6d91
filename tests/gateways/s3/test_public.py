"""Others get exactly what ACLs and policies give, and never more than their author has."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any

import pytest
from botocore import UNSIGNED
from botocore.exceptions import ClientError
from tests.gateways.s3.gateway import client_of
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_listing import pages_of
from tests.gateways.s3.test_objects import code_of
from tests.teams.teams import ROOT, run_as

import quorate
from quorate import Access, Permission
from quorate.gateways.s3.access import Caller
from quorate.gateways.s3.access_keys import add_key, list_keys
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.system]
DENIED = "AccessDenied"
PUBLIC = "public-read"
_numbers = count()


class Site:
    """A node with accounts."""

    def __init__(self, cluster: LocalCluster, root: quorate.Client) -> None:
        self.url = cluster.url
        self.address = f"http://{cluster.nodes[0].s3}"
        self.root = root
        self.anybody = client_of(self.address, signature_version=UNSIGNED)

    def team(self) -> tuple[str, Any]:
        """Return the name of a new user, its role and its bucket; and its client."""
        name, accounts = f"team-{next(_numbers)}", self.root.accounts
        accounts.add_user(name, None)
        accounts.add_role(name)
        accounts.grant_role(name, name)
        accounts.grant_permission(name, Permission.on_directory(name, Access.READ_WRITE))
        key = run_as(self.url, ROOT, lambda root: add_key(root, name))
        s3 = client_of(self.address, access_key=key.id, secret=key.secret)
        s3.create_bucket(Bucket=name)
        return name, s3

    def status(self, path: str, method: str = "GET") -> int:
        """Return the status of an anonymous request."""
        return send(method, f"{self.address}/{path}")[0]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    cluster = LocalCluster(tmp_path_factory.mktemp("site"), 1, 0, None, 0)
    cluster.start()
    try:
        with quorate.Client(cluster.url, timeout=60) as client:
            client.accounts.add_user("root", ROOT.password)
            client.accounts.grant_role("root", "root")
            client.accounts.enable()
        with quorate.Client(cluster.url, credentials=ROOT, timeout=60) as root:
            yield Site(cluster, root)
    finally:
        cluster.stop()


def statement(action: str, resource: str, effect: str = "Allow", user: str = "") -> dict[str, Any]:
    return {
        "Effect": effect,
        "Principal": {"AWS": f"arn:aws:iam:::user/{user}"} if user else "*",
        "Action": action,
        "Resource": f"arn:aws:s3:::{resource}",
    }


def set_policy(s3: Any, bucket: str, *statements: dict[str, Any]) -> None:
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    s3.put_bucket_policy(Bucket=bucket, Policy=policy)


def test_the_acl_of_an_object_lets_others_read_only_that(site: Site) -> None:
    (name, s3), (_, other) = site.team(), site.team()
    for acl in ("public-read", "authenticated-read", "private"):
        s3.put_object(Bucket=name, Key=acl, Body=b"1", ACL=acl)
    assert send("GET", f"{site.address}/{name}/public-read") == (200, b"1")
    assert other.get_object(Bucket=name, Key="authenticated-read")["Body"].read() == b"1"
    s3.copy_object(Bucket=name, Key="copy", CopySource=f"{name}/public-read")
    site.root.files.copy(f"{name}/public-read", f"{name}/native")
    for rest in ("private", "authenticated-read", "missing", "copy", "native", "", "?acl"):
        assert site.status(f"{name}/{rest}") == 403
    for method, rest in (("PUT", ""), ("DELETE", ""), ("GET", "?acl"), ("GET", "?tagging")):
        assert site.status(f"{name}/public-read{rest}", method) == 403
    assert site.status(f"{name}/public-read?response-content-type=text/html") == 400
    assert site.status("") == site.status("new-bucket", "PUT") == 403
    public = s3.get_object_acl(Bucket=name, Key="public-read")
    same = {"Owner": public["Owner"], "Grants": public["Grants"]}
    s3.put_object_acl(Bucket=name, Key="private", AccessControlPolicy=same)
    s3.put_object(Bucket=name, Key="public-read")
    assert [site.status(f"{name}/{key}") for key in ("private", "public-read")] == [200, 403]


def test_the_acl_of_a_bucket_lets_others_list_or_write(site: Site) -> None:
    name, s3 = site.team()
    s3.put_object(Bucket=name, Key="a")
    s3.put_bucket_acl(Bucket=name, ACL="public-read")
    assert [site.status(f"{name}/{rest}") for rest in ("", "a", "missing")] == [200, 403, 404]
    assert site.status(f"{name}/b", "PUT") == 403
    s3.put_bucket_acl(Bucket=name, ACL="public-read-write")
    assert site.status(f"{name}/b", "PUT") == 200
    place = {"Bucket": name, "Key": "a"}
    assert code_of(site.anybody.put_object_acl, **place, ACL="public-read") == DENIED
    assert code_of(site.anybody.copy_object, Bucket=name, Key="c", CopySource=place) == DENIED
    assert site.status(name, "DELETE") == site.status(f"{name}?policy", "DELETE") == 403


def test_a_policy_allows_by_principal_action_and_resource(site: Site) -> None:
    (name, s3), (guest, other) = site.team(), site.team()
    for key in ("www/a", "www/a.key", "home/a"):
        s3.put_object(
            Bucket=name, Key=key, Body=b"1", ACL="public-read" if "." in key else "private"
        )
    set_policy(
        s3,
        name,
        statement("s3:GetObject", f"{name}/www/*"),
        statement("s3:Get*", f"{name}/*.k?y", "Deny"),
        statement("s3:*Object", f"{name}/in/*", user=guest),
    )
    keys = ("www/a", "www/a?versionId=null", "www/a.key", "www/missing", "home/a", "")
    assert [site.status(f"{name}/{key}") for key in keys] == [200, 403, 403, 403, 403, 403]
    assert code_of(s3.get_object, Bucket=name, Key="www/a.key") == DENIED
    assert site.status(f"{name}/in/a", "PUT") == 403
    assert (
        code_of(other.copy_object, Bucket=guest, Key="a", CopySource=f"{name}/www/none") == DENIED
    )
    target = {"Bucket": name, "Key": "in/a"}
    assert code_of(other.put_object, **target, ACL="public-read") == DENIED
    assert code_of(other.copy_object, **target, CopySource=f"{name}/home/a") == DENIED
    other.copy_object(Bucket=guest, Key="mine", CopySource=f"{name}/www/a")
    other.copy_object(**target, CopySource=f"{guest}/mine")
    done = other.delete_objects(
        Bucket=name, Delete={"Objects": [{"Key": "in/a"}, {"Key": "www/a"}]}
    )
    assert [each["Key"] for each in done["Deleted"]] == ["in/a"]
    assert [(each["Key"], each["Code"]) for each in done["Errors"]] == [("www/a", DENIED)]


def test_nothing_gives_more_than_its_author_has(site: Site) -> None:
    (name, s3), (guest, other) = site.team(), site.team()
    other.put_object(Bucket=guest, Key="secret")
    s3.put_object(Bucket=name, Key="a", ACL="public-read")
    assert (
        code_of(lambda: set_policy(s3, name, statement("s3:*", f"{guest}/*"))) == "MalformedPolicy"
    )
    set_policy(s3, name, statement("s3:*", "*"))
    assert site.status(f"{guest}/secret") == 403
    assert (
        code_of(site.anybody.copy_object, Bucket=name, Key="b", CopySource=f"{guest}/secret")
        == DENIED
    )
    assert code_of(other.delete_bucket_policy, Bucket=name) == DENIED
    assert [site.status(f"{name}/b", method) for method in ("PUT", "GET")] == [200, 200]
    site.root.accounts.grant_permission(name, Permission.on_directory(name, Access.READ))
    assert [site.status(f"{name}/b", method) for method in ("PUT", "GET")] == [403, 200]
    assert code_of(lambda: set_policy(s3, name, statement("s3:*", "*"))) == DENIED
    site.root.accounts.delete_user(name)
    assert site.status(f"{name}/a") == site.status(f"{name}/b") == 403


@pytest.mark.parametrize("way", ["put", "put_acl", "copy", "parts"])
def test_a_file_that_comes_back_to_its_key_is_private(site: Site, way: str) -> None:
    (name, s3), files = site.team(), site.root.files
    place = {"Bucket": name, "Key": "a"}
    s3.put_object(Bucket=name, Key="source", Body=b"1")
    for move in (files.rename, files.copy):
        if way == "parts":
            upload = {"UploadId": s3.create_multipart_upload(**place, ACL=PUBLIC)["UploadId"]}
            part = {"ETag": s3.upload_part(**place, **upload, PartNumber=1, Body=b"1")["ETag"]}
            parts = {"Parts": [{"PartNumber": 1, **part}]}
            s3.complete_multipart_upload(**place, **upload, MultipartUpload=parts)
        elif way == "copy":
            s3.copy_object(**place, CopySource=f"{name}/source", ACL=PUBLIC)
        else:
            s3.put_object(**place, Body=b"1", ACL=PUBLIC if way == "put" else "private")
        if way == "put_acl":
            s3.put_object_acl(**place, ACL=PUBLIC)
        s3.put_object_tagging(**place, Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
        files.copy(f"{name}/a", f"{name}/copy")
        assert site.status(f"{name}/a") == 200
        move(f"{name}/a", f"{name}/b")
        move(f"{name}/b", f"{name}/a")
        s3.delete_object_tagging(**place)
        assert site.status(f"{name}/a") == 403


def test_a_version_that_is_the_newest_again_keeps_its_acl(site: Site) -> None:
    name, s3 = site.team()
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=name, Key="a", ACL=PUBLIC)
    newer = s3.put_object(Bucket=name, Key="a")["VersionId"]
    assert site.status(f"{name}/a") == 403
    s3.delete_object(Bucket=name, Key="a", VersionId=newer)
    assert site.status(f"{name}/a") == 200


def test_a_new_user_inherits_nothing_from_one_with_its_name(site: Site) -> None:
    (name, s3), (guest, other), accounts = site.team(), site.team(), site.root.accounts
    s3.put_object(Bucket=name, Key="a")
    set_policy(s3, name, statement("s3:GetObject", f"{name}/*", user=guest))
    other.put_object(Bucket=guest, Key="a", ACL=PUBLIC)
    other.put_object(Bucket=guest, Key="b")
    other.put_bucket_acl(Bucket=guest, ACL=PUBLIC)
    set_policy(other, guest, statement("s3:GetObject", f"{guest}/b"))
    other.get_object(Bucket=name, Key="a")
    assert [site.status(f"{guest}/{key}") for key in ("a", "b", "")] == [200] * 3
    assert [key.user for key in run_as(site.url, ROOT, list_keys)].count(guest) == 1
    accounts.delete_user(guest)
    accounts.add_user(guest, "first")
    accounts.grant_role(guest, guest)
    key = run_as(site.url, ROOT, lambda root: add_key(root, guest))
    other = client_of(site.address, access_key=key.id, secret=key.secret)
    assert code_of(other.get_object, Bucket=name, Key="a") == DENIED
    assert [site.status(f"{guest}/{key}") for key in ("a", "b", "")] == [403] * 3
    set_policy(s3, name, statement("s3:GetObject", f"{name}/*", user=guest))
    accounts.change_password(guest, "second")
    other.get_object(Bucket=name, Key="a")


@pytest.mark.parametrize("denied", ["{}/private/*", "{}*/private/*", "{}/*"])
def test_a_deny_follows_a_renamed_bucket(site: Site, denied: str) -> None:
    name, s3 = site.team()
    s3.put_object(Bucket=name, Key="private/a")
    deny = statement("s3:GetObject", denied.format(name), "Deny")
    set_policy(s3, name, statement("s3:*", "*"), deny)
    site.root.files.rename(name, f"old-{name}")
    site.root.accounts.grant_permission(name, Permission.on_directory(f"old-{name}", Access.READ))
    assert [site.status(f"old-{name}/{key}") for key in ("", "private/a")] == [200, 403]


def test_a_missing_key_is_refused_like_one_that_exists(site: Site) -> None:
    name, s3 = site.team()
    set_policy(s3, name, statement("s3:ListBucket", name, "Deny", name))
    assert code_of(s3.get_object, Bucket=name, Key="none") == DENIED
    site.root.accounts.grant_permission(name, Permission.on_directory(name, Access.READ))
    assert code_of(s3.delete_object, Bucket=name, Key="none") == DENIED
    assert code_of(s3.abort_multipart_upload, Bucket=name, Key="none", UploadId="1") == DENIED


def test_the_owner_cannot_lock_itself_out(site: Site) -> None:
    name, s3 = site.team()
    set_policy(s3, name, statement("s3:*", "*", "Deny"))
    assert code_of(s3.list_objects, Bucket=name) == DENIED
    s3.delete_bucket_policy(Bucket=name)
    s3.list_objects(Bucket=name)


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"Condition": {"Bool": {"aws:ViaAWSService": "true"}}}, "aws:ViaAWSService"),
        ({"NotAction": "s3:PutObject"}, "NotAction"),
        ({"Principal": {"Service": "logs"}}, "Service"),
        ({"Principal": {"AWS": "arn:aws:iam::123456789012:root"}}, "123456789012"),
        ({"Principal": {"AWS": "arn:aws:iam:::user/ann"}}, "accounts"),
        ({"Action": "s3:RestoreObject"}, "s3:RestoreObject"),
        ({"Resource": "arn:aws:s3:::*/${aws:username}"}, "variable"),
        ({"Effect": "allow"}, "Effect"),
    ],
)
def test_the_rest_of_the_language_is_refused_by_name(
    s3: Any, bucket: str, change: dict[str, Any], named: str
) -> None:
    with pytest.raises(s3.exceptions.ClientError, match=named):
        set_policy(s3, bucket, statement("s3:GetObject", f"{bucket}/*") | change)
    assert code_of(s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"


def test_a_policy_waits_until_all_nodes_would_obey_it(
    s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    caller = partial(Caller, older_nodes=lambda: ["node-2"])
    monkeypatch.setattr("tests.gateways.s3.gateway.Caller", caller)
    with pytest.raises(s3.exceptions.ClientError, match="upgrade node-2 first"):
        set_policy(s3, bucket, statement("s3:GetObject", f"{bucket}/*", "Deny"))


def test_a_user_without_buckets_is_told_nothing_about_the_store(site: Site) -> None:
    site.root.accounts.add_user("nobody", None)
    key = run_as(site.url, ROOT, lambda root: add_key(root, "nobody"))
    s3 = client_of(site.address, access_key=key.id, secret=key.secret)
    for call in (s3.list_buckets, partial(s3.create_bucket, Bucket="new")):
        with pytest.raises(
            ClientError, match=r"AccessDenied.*: no role of this user allows this r"
        ):
            call()


def test_a_team_lists_its_bucket_while_folders_come_and_go(site: Site) -> None:
    name, s3 = site.team()
    keys = [f"{number}/in/part" for number in range(60)]
    for key in keys:
        s3.put_object(Bucket=name, Key=key)
    with ThreadPoolExecutor(1) as pool:
        deleting = pool.submit(lambda: [s3.delete_object(Bucket=name, Key=each) for each in keys])
        while not deleting.done():
            left = pages_of(s3, name)[0]
            assert left == sorted(keys[len(keys) - len(left) :])
        deleting.result()


def test_a_listing_has_metadata_only_for_those_who_may_read_it(site: Site) -> None:
    name, s3 = site.team()
    for key in ("open", "secret"):
        s3.put_object(Bucket=name, Key=key, Metadata={"note": f"is-{key}"}, Tagging="a=1")
    set_policy(
        s3, name, statement("s3:ListBucket", name), statement("s3:GetObject", f"{name}/open")
    )
    listing = send("GET", f"{site.address}/{name}?list-type=2&metadata=true")[1]
    assert b"<X-Amz-Meta-Note>is-open</" in listing
    assert b"is-secret" not in listing
    assert b"UserTags" not in listing
