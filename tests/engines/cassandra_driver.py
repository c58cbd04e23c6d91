"""Cassandra's driver has no wheel for Python 3.15, so the tests' groups leave it out there."""

from __future__ import annotations

import sys
from importlib.util import find_spec
from typing import Final

import pytest

LACKS_DRIVER: Final = sys.version_info >= (3, 15) and find_spec("cassandra") is None
REASON: Final = "Cassandra's driver has no wheel for this Python"


def need_driver() -> None:
    """Skip the running test, or the file that is being imported, if the driver can't be had."""
    if LACKS_DRIVER:
        pytest.skip(REASON, allow_module_level=True)
