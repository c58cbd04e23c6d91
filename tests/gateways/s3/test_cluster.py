"""Objects are files of the cluster: what one side writes, the other reads."""

from __future__ import annotations

import io
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from tests.gateways.s3.gateway import client_of, running_gateway
from tests.gateways.s3.test_objects import code_of
from tests.shared_servers import SharedServers

import quorate

pytestmark = [pytest.mark.slow, pytest.mark.system]


def test_objects_are_files_of_the_cluster(shared_servers: SharedServers) -> None:
    url, data = shared_servers.cluster(), random.Random(1).randbytes(11_000_000)
    with quorate.Client(url) as client, running_gateway(url) as address:
        s3, files = client_of(address), client.files
        s3.create_bucket(Bucket="shared")
        s3.upload_fileobj(io.BytesIO(data), "shared", "in/parts")
        s3.put_object(Bucket="shared", Key="at/once", Body=data)
        assert files.read("shared/in/parts") == files.read("shared/at/once") == data
        files.write("shared/a file", b"1")
        written = s3.get_object(Bucket="shared", Key="a file")
        assert written["Body"].read() == b"1"
        files.write("shared/a file", b"2")
        changed = code_of(s3.get_object, Bucket="shared", Key="a file", IfMatch=written["ETag"])
        assert changed == "PreconditionFailed"
        files.make_directory("shared/empty")
        s3.put_object(Bucket="shared", Key="empty/for a while", Body=b"")
        s3.delete_object(Bucket="shared", Key="empty/for a while")
        listed = s3.list_objects_v2(Bucket="shared")["Contents"]
        assert [each["Key"] for each in listed] == ["a file", "at/once", "empty/", "in/parts"]
        files.remove("shared", recursive=True)
        assert code_of(s3.head_bucket, Bucket="shared") == "404"


def test_new_metadata_leave_a_file_to_those_who_have_it_open(shared_servers: SharedServers) -> None:
    url, log = shared_servers.cluster(), {"Bucket": "opened", "Key": "log"}
    with quorate.Client(url) as client, running_gateway(url) as address:
        s3 = client_of(address)
        client.files.write("opened/log", b"one ")
        with client.files.open("opened/log", "ab") as file:
            file.write(b"two")
            s3.copy_object(**log, CopySource=log, MetadataDirective="REPLACE", ContentType="a/b")
        assert s3.get_object(**log)["Body"].read() == b"one two"
        client.files.drop("opened")


def test_of_many_who_create_an_object_one_does(shared_servers: SharedServers) -> None:
    with (
        running_gateway(shared_servers.cluster()) as one,
        running_gateway(shared_servers.cluster()) as other,
    ):
        place = {"Bucket": "log", "Key": "0"}
        clients = [client_of(one), client_of(other)]
        clients[0].create_bucket(Bucket="log")
        with ThreadPoolExecutor(8) as threads:

            def create(number: int) -> str:
                try:
                    body = b"%d" % number
                    clients[number % 2].put_object(**place, Body=body, IfNoneMatch="*")
                except ClientError as error:
                    return str(error.response["Error"]["Code"])
                return "created"

            done = list(threads.map(create, range(8)))
        assert sorted(done) == ["PreconditionFailed"] * 7 + ["created"]
        assert clients[0].get_object(**place)["Body"].read() == b"%d" % done.index("created")
        clients[0].delete_object(**place)
        clients[0].delete_bucket(Bucket="log")


def test_no_version_is_lost_that_comes_through_two_nodes(
    shared_servers: SharedServers,
) -> None:
    with (
        running_gateway(shared_servers.cluster()) as one,
        running_gateway(shared_servers.cluster()) as other,
    ):
        place = {"Bucket": "versions", "Key": "a"}
        clients = [client_of(one), client_of(other)]
        clients[0].create_bucket(Bucket="versions")
        enabled = {"Status": "Enabled"}
        clients[0].put_bucket_versioning(Bucket="versions", VersioningConfiguration=enabled)

        def write(number: int) -> str:
            done = clients[number % 2].put_object(**place, Body=b"%d" % number)
            return str(done["VersionId"])

        with ThreadPoolExecutor(4) as threads:
            written = list(threads.map(write, range(12)))
        for number, version in enumerate(written):
            found = clients[0].get_object(**place, VersionId=version)["Body"].read()
            assert found == b"%d" % number
        shown = clients[1].list_object_versions(Bucket="versions")["Versions"]
        assert [each["VersionId"] for each in shown] == sorted(written, reverse=True)
        with quorate.Client(shared_servers.cluster()) as client:
            client.files.drop("versions")


def test_a_bucket_has_no_more_than_its_quota(shared_servers: SharedServers) -> None:
    url, part = shared_servers.cluster(), bytes(5 << 20)
    with quorate.Client(url) as client, running_gateway(url) as address:
        s3, files = client_of(address), client.files
        place = {"Bucket": "limited", "Key": "a"}
        s3.create_bucket(Bucket="limited")
        s3.put_bucket_versioning(Bucket="limited", VersioningConfiguration={"Status": "Enabled"})
        files.set_quota("limited", max_bytes=12 << 20)
        upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
        tags = [s3.upload_part(**upload, PartNumber=each, Body=part)["ETag"] for each in (1, 2)]
        assert code_of(s3.upload_part, **upload, PartNumber=3, Body=part) == "QuotaExceeded"
        parts = [{"PartNumber": number, "ETag": tag} for number, tag in enumerate(tags, 1)]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        # The older version stays, and counts.
        assert code_of(s3.put_object, **place, Body=part) == "QuotaExceeded"
        files.set_quota("limited", max_files=1)
        marker = s3.delete_object(**place)
        [version] = s3.list_object_versions(Bucket="limited")["Versions"]
        for each in (version["VersionId"], marker["VersionId"]):
            s3.delete_object(**place, VersionId=each)
        quota = files.quota("limited")
        assert quota is not None
        assert quota.bytes == 0
        files.drop("limited")
