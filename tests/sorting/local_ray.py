"""Keeps the Ray of a test or benchmark on this machine."""

from __future__ import annotations

from pathlib import Path


def environment_of_ray(home: Path) -> dict[str, str]:
    """Write Ray's settings into a directory, and return the variables to set before its import."""
    # Without this file, Ray asks the clouds' metadata addresses where it runs, even if it reports
    # no usage.
    (home / "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
    return {
        "HOME": str(home),
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # on Linux too, it then uses the loopback address
    }
