"""Every test here has the login of its own MinIO, and none of the user's."""

from __future__ import annotations

import os

import pytest
from tests.engines.conftest import started  # noqa: F401  a fixture
from tests.files.objects.servers import ENVIRONMENT


@pytest.fixture(autouse=True)
def _login(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [each for each in os.environ if each.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
