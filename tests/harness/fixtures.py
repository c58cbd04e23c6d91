"""Finds the fixtures that outlive a test."""

from __future__ import annotations

from typing import Final

import pytest

OWN_NOTHING: Final = ("tmp_path_factory", "shared_servers", "databases")
"""Many tests have these. The shared servers belong to the whole run."""


def lasting_fixtures(item: pytest.Item) -> list[pytest.FixtureDef]:
    """Return the fixtures that a test has asked for so far, and that later tests share."""
    request = getattr(item, "_request", None)  # pytest has no public name for it
    used = request._fixture_defs.values() if request else ()
    return [each for each in used if each.scope != "function" and each.argname not in OWN_NOTHING]
