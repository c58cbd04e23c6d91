"""What the commands share that recover topics and znodes."""

from __future__ import annotations

import argparse
import dataclasses
import json
from collections.abc import Sequence

from quorate.engines.cluster.group_recovery import GroupRecovery
from quorate.errors import InvalidRequest


def add_force(command: argparse.ArgumentParser) -> None:
    """Add the option without which a recovery is a dry run."""
    command.add_argument(
        "--force",
        action="store_true",
        help="recover, and discard any writes that only the lost replicas had",
    )


def report(recoveries: Sequence[GroupRecovery], arguments: argparse.Namespace) -> None:
    """Print what was recovered. Raises InvalidRequest after a dry run, since nothing works yet."""
    if not arguments.force:
        found = " ".join(map(str, recoveries))
        raise InvalidRequest(f"{found} If those nodes will not come back, add --force")
    for each in recoveries:
        print(json.dumps(dataclasses.asdict(each)) if arguments.json else each)
