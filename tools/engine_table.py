"""Writes the table of what works on which engine into docs/how-to/engines.md.

It asks a client of each engine. With `--check` it changes nothing, and fails if the page differs.
"""

from __future__ import annotations

import asyncio
import logging
import re
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate import AsyncClient
from quorate.cli.local_cluster import free_ports
from quorate.errors import UnsupportedByEngine
from quorate.store import Capabilities

PAGE: Final = Path(__file__).parents[1] / "docs/how-to/engines.md"
TABLE: Final = re.compile(
    r"(?<=<!-- written by tools/engine_table.py -->\n).*?(?=<!-- end -->)", re.DOTALL
)
TESTED: Final = {
    "memory:": "",
    "file:": "",
    "postgresql://": "14, 15, 18; PgBouncer 1.18",
    "quorate://": "",
    "etcd://": "3.4.23, 3.5.1, 3.5.30",
    "zookeeper://": "3.8.0",
}
"""The versions that `tools/peers.sh` installs for `tests/engines/test_contract.py`."""
PARTS: Final[dict[str, Callable[[AsyncClient], object]]] = {
    "keys, locks and the other recipes": lambda client: client.lock("any"),
    "transactions and plans": lambda client: client.transactions,
    "maps": lambda client: client.maps,
    "SQL databases": lambda client: client.database("any"),
    "files": lambda client: client.files,
    "topics, without [a Kafka](own-kafka.md)": lambda client: client.streams,
    "znodes": lambda client: client.znodes,
    "users and roles": lambda client: client.accounts,
}
FEATURES: Final = {
    "exactly_once": "a write whose answer is lost takes effect once",
    "past_revisions": "reads and watches of old revisions, previous values, `compact`",
    "every_version": "a watch returns every change of a key",
    "otherwise_branch": "a commit has an `otherwise` branch",
    "nested_commits": "commits in a commit",
    "reads_in_commits": "reads in a commit",
    "ordered_compare": "conditions with `<`, `>` and `!=`",
    "range_compare": "conditions on a range",
    "range_deletes": "deleting a range at once",
    "keys_under_keys": "a key `a` next to keys `a/...`",
    "lease_changes": "a put attaches a key to another lease",
    "foreign_leases": "using another client's lease",
    "stale_reads": "a read may ask for `STALE`",
}
NOT_SHOWN: Final = ("engine", "answers_at_once")


async def column_of(url: str) -> list[bool]:
    """Return which parts and features an engine has. No server has to answer for that."""
    async with AsyncClient(url, timeout=0.1) as client:
        able = client.store.capabilities
        parts = [_has(client, part) for part in PARTS.values()]
        return [*parts, *(getattr(able, name) for name in FEATURES)]


def _has(client: AsyncClient, part: Callable[[AsyncClient], object]) -> bool:
    try:
        part(client)
    except UnsupportedByEngine:
        return False
    return True


def table() -> str:
    """Return the table."""
    if unknown := set(Capabilities.__struct_fields__) - {*FEATURES, *NOT_SHOWN}:
        raise SystemExit(f"tools/engine_table.py: describe {', '.join(unknown)} in FEATURES")
    with tempfile.TemporaryDirectory() as directory:
        nobody = f"127.0.0.1:{free_ports(1)[0]}"
        places = {"memory:": "", "file:": directory}
        columns = [asyncio.run(column_of(each + places.get(each, nobody))) for each in TESTED]
    labels = [*PARTS, *(f"{about} (`{name}`)" for name, about in FEATURES.items())]
    rows = [
        ["", *(f"`{each}`" for each in TESTED)],
        ["---"] * (1 + len(TESTED)),
        *(
            [label, *("yes" if has else "no" for has in row)]
            for label, *row in zip(labels, *columns, strict=True)
        ),
        ["tested with", *TESTED.values()],
    ]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def main(arguments: list[str]) -> int:
    """Write or check the page; return the exit code."""
    logging.disable(logging.WARNING)
    old = PAGE.read_text()
    new = TABLE.sub(lambda _: table(), old)
    if "--check" not in arguments:
        PAGE.write_text(new)
    elif new != old:
        print("docs/how-to/engines.md is out of date: run python tools/engine_table.py")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
