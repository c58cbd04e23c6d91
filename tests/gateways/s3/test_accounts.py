"""With accounts enabled, an access key has the rights of its user."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError
from tests.gateways.s3.gateway import client_of
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_objects import code_of

import quorate
from quorate import Access, Credentials, Permission
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.system]
ROOT = Credentials(user="root", password="root's password")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster(tmp_path_factory.mktemp("guarded"), 1, 0, None, 0)
    cluster.start()
    try:
        with quorate.Client(cluster.url, timeout=60) as client:
            accounts = client.accounts
            accounts.add_user("root", ROOT.password)
            accounts.grant_role("root", "root")
            for name, access in {"writer": Access.READ_WRITE, "reader": Access.READ}.items():
                accounts.add_user(name, None)
                accounts.add_role(name)
                accounts.grant_role(name, name)
                for keys in ("quorate.files/", "quorate.writers/"):
                    accounts.grant_permission(name, Permission.on_prefix(keys, access))
            # Whoever was let in before must not stay.
            visitor = client_of(f"http://{cluster.nodes[0].s3}")
            visitor.create_bucket(Bucket="photos")
            accounts.enable()
            assert code_of(visitor.list_buckets) == "InvalidAccessKeyId"
        yield cluster
    finally:
        cluster.stop()


def run(node: LocalCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {
        **os.environ,
        "QUORATE_URL": node.url,
        "QUORATE_USER": "root",
        "QUORATE_PASSWORD": ROOT.password,
    }
    command = [sys.executable, "-m", "quorate", "user", *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def client_for(node: LocalCluster, user: str) -> Any:
    """Create an access key, and return a client with it."""
    key = json.loads(run(node, "add-key", user, "--json").stdout)
    assert key["user"] == user
    address = f"http://{node.nodes[0].s3}"
    return client_of(address, access_key=key["access_key"], secret=key["secret_key"])


def test_an_access_key_has_the_rights_of_its_user(node: LocalCluster) -> None:
    place = {"Bucket": "photos", "Key": "a"}
    writer, reader = client_for(node, "writer"), client_for(node, "reader")
    writer.put_object(**place, Body=b"1")
    assert reader.get_object(**place)["Body"].read() == b"1"
    assert code_of(reader.put_object, **place, Body=b"2") == "AccessDenied"
    assert code_of(reader.delete_object, **place) == "AccessDenied"
    assert writer.get_object(**place)["Body"].read() == b"1"


def test_nobody_gets_in_without_a_key(node: LocalCluster) -> None:
    address = f"http://{node.nodes[0].s3}"
    assert send("GET", f"{address}/photos")[0] == 403
    assert code_of(client_of(address).list_buckets) == "InvalidAccessKeyId"
    key = json.loads(run(node, "add-key", "writer", "--json").stdout)["access_key"]
    guessed = client_of(address, access_key=key, secret="guessed")
    assert code_of(guessed.list_buckets) == "SignatureDoesNotMatch"


def test_root_lists_and_deletes_access_keys(node: LocalCluster) -> None:
    writer = client_for(node, "writer")
    writer.list_buckets()
    key = writer._request_signer._credentials.access_key
    assert f"{key} writer" in run(node, "list-keys").stdout.splitlines()
    assert run(node, "delete-key", key).returncode == 0
    assert code_of(writer.list_buckets) == "InvalidAccessKeyId"
    assert "there is no access key" in run(node, "delete-key", key).stderr
    assert "there is no user 'eve'" in run(node, "add-key", "eve").stderr


def test_a_deleted_user_has_no_access_any_more(node: LocalCluster) -> None:
    with quorate.Client(node.url, credentials=ROOT) as client:
        client.accounts.add_user("guest", None)
        guest = client_for(node, "guest")
        with pytest.raises(ClientError, match=r"no role|permission"):
            guest.list_buckets()
        client.accounts.delete_user("guest")
    assert code_of(guest.list_buckets) == "AccessDenied"


def test_a_key_outlives_a_password_but_not_its_user(node: LocalCluster) -> None:
    with quorate.Client(node.url, credentials=ROOT) as client:
        accounts = client.accounts
        accounts.add_user("ann", "first")
        accounts.grant_role("ann", "reader")
        old = client_for(node, "ann")
        accounts.change_password("ann", "second")
        with pytest.raises(quorate.AccountRefused):
            accounts.add_user("ann", "another ann")
        old.list_buckets()
        accounts.delete_user("ann")
        assert " ann" not in run(node, "list-keys").stdout
        accounts.add_user("ann", "third")
        accounts.grant_role("ann", "reader")
    assert code_of(old.list_buckets) == "AccessDenied"
    client_for(node, "ann").list_buckets()


def test_a_new_user_does_not_inherit_a_key_that_an_earlier_release_left(node: LocalCluster) -> None:
    with quorate.Client(node.url, credentials=ROOT) as client:
        client.kv.put("quorate.s3/keys/QUOLD", '{"id":"QUOLD","user":"bob","secret":"old"}')
        client.accounts.add_user("bob", None)
        client.accounts.grant_role("bob", "reader")
    old = client_of(f"http://{node.nodes[0].s3}", access_key="QUOLD", secret="old")
    assert code_of(old.list_buckets) == "AccessDenied"
