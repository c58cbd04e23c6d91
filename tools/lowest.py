"""Prints constraints for pip that hold each dependency at the lowest version that we declare.

The packages of the tests can't lift such a version: pip fails if one of them needs a newer one.
All other packages keep their versions from `tools/constraints.txt`.

A lower bound must therefore name a release. If pip fails for a package of the tests, add that
package to `FOLLOWERS`.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
FOLLOWERS: Final = (
    "boto3",
    "grpcio-health-checking",
    "grpcio-reflection",
    "h2",
    "import-linter",
    "pandas",
)
"""Packages of the tests whose new releases need new dependencies. They get their lowest too."""
FREE: Final = ("multidict", "polars-runtime-32", "psycopg-binary", "python-dateutil", "s3transfer")
"""Indirect dependencies whose fixed versions are too new for the lowest ones."""


def name_of(requirement: str) -> str:
    """Return the name of a requirement's package, in one spelling."""
    return re.split(r"[^\w.-]", requirement)[0].lower().replace("_", "-")


def pins(requirements: Iterable[str]) -> Iterator[str]:
    """Turn lower bounds into exact versions. Raises ValueError if a requirement has none."""
    for each in requirements:
        bound = re.search(r">=([\w.]+)", each.partition(";")[0])
        if bound is None:
            raise ValueError(f"{each} has no lower bound")
        yield f"{name_of(each)}=={bound[1]}"


def constraints() -> list[str]:
    """Return the lines for the package with its extra `all`, and for its tests."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    extras = settings["project"]["optional-dependencies"]
    wanted = list(settings["project"]["dependencies"])
    for extra in re.findall(r"[\[,](\w+)", " ".join(extras["all"])):
        wanted += extras[extra]
    groups = settings["dependency-groups"]
    wanted += [each for each in groups["quick"] + groups["lowest"] if name_of(each) in FOLLOWERS]
    lowest = sorted(set(pins(wanted)))
    others = {*map(name_of, lowest), *FREE}
    fixed = (ROOT / "tools/constraints.txt").read_text("utf-8").splitlines()
    return lowest + [each for each in fixed if name_of(each) not in others]


if __name__ == "__main__":
    print(*constraints(), sep="\n")
