"""A gateway to a store in memory for each file of this directory, and a bucket for each test."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any
from unittest.mock import AsyncMock

import pytest
from tests.gateways.s3.gateway import Served, client_of, serving

_numbers = count()


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with serving() as found:
        yield found


@pytest.fixture(scope="module")
def address(served: Served) -> str:
    return served.address


@pytest.fixture
def s3(address: str) -> Any:
    client = client_of(address)
    yield client
    client.close()


@pytest.fixture
def older_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let Python make no versions, like earlier releases. What these have left must still work."""
    monkeypatch.setattr("quorate.files.client.tree.keep_versions", AsyncMock())


@pytest.fixture
def bucket(s3: Any) -> str:
    name = f"bucket-{next(_numbers)}"
    s3.create_bucket(Bucket=name)
    return name
