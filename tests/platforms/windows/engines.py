"""The engines that these tests can reach, and how they start programs."""

from __future__ import annotations

import os
import subprocess
import sys
from uuid import uuid4

import pytest

CLUSTER = os.environ.get("QUORATE_TEST_CLUSTER", "")
POSTGRESQL = os.environ.get("QUORATE_TEST_POSTGRESQL", "")
URLS = {
    "memory": "memory:windows",
    "cluster": CLUSTER,
    "postgresql": POSTGRESQL and f"{POSTGRESQL}?schema=windows_{uuid4().hex}",
}
BINARY = bytes(range(256)) + b"\r\n\x1a\n"
"""Text mode would change its line ends, and stop at Ctrl-Z."""
CHILD_SECONDS = 240
"""Less than pytest's timeout, which would leave a hanging child with the pipe of the report."""


def on(*names: str) -> pytest.MarkDecorator:
    """Give a test the `url` of each of these engines that is there."""
    urls = [pytest.param(URLS[name], id=name) for name in names if URLS[name]]
    return pytest.mark.parametrize("url", urls) if urls else _not_a_test


def _not_a_test(function):
    function.__test__ = False
    return function


def new_name() -> str:
    return f"windows-{uuid4().hex[:12]}"


def python(*arguments, url: str = "memory:", given: bytes = b"") -> subprocess.CompletedProcess:
    """Run another Python, with pipes."""
    return subprocess.run(
        [sys.executable, *map(str, arguments)],
        env={**os.environ, "QUORATE_URL": url},
        input=given,
        capture_output=True,
        check=False,
        timeout=CHILD_SECONDS,
    )
