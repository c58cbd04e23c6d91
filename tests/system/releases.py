"""The code of earlier versions, from the repository's history."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
WITH_ENGINES = "dde42f43"
"""It has stores in PostgreSQL, files in object stores, and maps in Cassandra and MongoDB."""
PATCHES = (
    # They made the directories of tables so that only root could enter.
    ("runtime/*.py", "READERS, mode=0o600", "READERS, mode=0o700"),
    # They were written for Python 3.11. Later ones don't find the names in a recursive alias.
    (
        "client/lazy.py",
        "ForwardRef(found, module=module)",
        'ForwardRef(found.replace(name, "object"))',
    ),
    # Nor do they ask a defaultdict for the names that it lacks.
    (
        "store/arguments.py",
        "    return typing.get_type_hints(function, localns=names)",
        (
            "    import re\n"
            "    words = re.findall(r'\\w+', str(function.__annotations__))\n"
            "    return typing.get_type_hints(function, localns={x: names[x] for x in words})"
        ),
    ),
)
"""What earlier versions need to run in the tests. None changes what they store or send."""


def source_of(version: str, directory: Path) -> str:
    """Unpack an earlier version from the repository's history, and return where its package is."""
    archive = subprocess.run(
        ["git", "-C", str(ROOT), "archive", version, "src/quorate"],
        capture_output=True,
        check=False,
    )
    if archive.returncode != 0:
        pytest.skip(f"the history of this copy does not have {version}")
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive.stdout, check=True)
    for pattern, old, new in PATCHES:
        for module in directory.glob(f"src/quorate/{pattern}"):
            module.write_text(module.read_text().replace(old, new))
    return str(directory / "src")
