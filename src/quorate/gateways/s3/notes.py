"""The names of those notes of a bucket that a node reads without loading the gateway."""

from __future__ import annotations

from typing import Final

RULES: Final = "s3-lifecycle"
"""The note of a bucket with its rules."""
