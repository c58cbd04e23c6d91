"""Installs the packages that Quorate and its tests need on Windows into a directory.

pip can take the wheels of another system, but evaluates markers for the running one. So this
evaluates those of pyproject.toml, and names what the dependencies add on Windows.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from importlib.metadata import distribution
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement

ROOT: Final = Path(__file__).parents[1]
PYTHON: Final = (ROOT / ".python-version").read_text(encoding="utf-8").strip()
MARKERS: Final = {"sys_platform": "win32", "platform_machine": "AMD64", "python_version": PYTHON}
EXTRAS: Final = ("postgresql", "transactions", "django", "fsspec")
FOR_TESTS: Final = ("pytest", "pytest-timeout", "colorama")


def requirements() -> list[str]:
    """Return the requirements on Windows, without their markers."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [each for name in EXTRAS for each in project["optional-dependencies"][name]]
    return [
        text.partition(";")[0]
        for text in (*project["dependencies"], *extras, *FOR_TESTS)
        if (marker := Requirement(text).marker) is None or marker.evaluate(MARKERS)
    ]


def main(target: Path) -> None:
    """Replace a directory by one with the packages. Of Quorate itself, it has only the metadata."""
    shutil.rmtree(target, ignore_errors=True)
    command = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
    command += ["--constraint", str(ROOT / "tools/constraints.txt"), "--target", str(target)]
    command += ["--platform", "win_amd64", "--python-version", PYTHON, "--only-binary", ":all:"]
    subprocess.run([*command, "--no-compile", *requirements()], check=True)
    ours = distribution("quorate")
    metadata = target / f"quorate-{ours.version}.dist-info"
    metadata.mkdir()
    for name in ("METADATA", "entry_points.txt"):
        (metadata / name).write_text(ours.read_text(name) or "", encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
