"""Requests leave nothing to the garbage collector, neither in the client nor in the node.

It comes rarely, and until then each request would stay in memory, with all its values.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from tests.client import garbage

pytestmark = pytest.mark.slow


def test_requests_leave_no_garbage(tmp_path: Path) -> None:
    # The collector counts for a whole process, in which threads of other tests may be ending.
    left = subprocess.check_output([sys.executable, garbage.__file__, tmp_path], timeout=120)
    assert float(left) < 1
