"""A node with accounts for other projects' clients, or a MinIO to check the tests themselves."""

from __future__ import annotations

import os
import uuid
from typing import NamedTuple

import pytest
from tests.files.objects.servers import KEY, SECRET
from tests.gateways.s3.test_public import site  # noqa: F401  a fixture
from tests.teams.teams import ROOT, run_as

from quorate.gateways.s3.access_keys import add_key


class Door(NamedTuple):
    address: str
    key: str
    secret: str


@pytest.fixture(scope="module")
def door(request, shared_servers) -> Door:
    if os.environ.get("QUORATE_TEST_S3") == "minio":
        return Door(shared_servers.minio(), KEY, SECRET)
    node = request.getfixturevalue("site")
    key = run_as(node.url, ROOT, lambda root: add_key(root, "root"))
    return Door(node.address, key.id, key.secret)


@pytest.fixture
def name() -> str:
    """A name for a new bucket."""
    return f"bucket-{uuid.uuid4().hex[:12]}"
