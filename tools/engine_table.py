"""Writes the table of what works on which engine into docs/how-to/engines.md.

It asks a client of each engine, of each place for files, and of each engine for maps and topics.
With `--check` it changes nothing, and fails if the page differs.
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
from quorate.engines.maps.capabilities import MapCapabilities
from quorate.errors import UnsupportedByEngine
from quorate.local_cluster import free_ports
from quorate.store import Capabilities
from quorate.streams.client.capabilities import TopicCapabilities
from quorate.tasks import task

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
    "background tasks": lambda client: client.tasks.id_of(task(print).using(name="any")),
    "maps, without [Cassandra or MongoDB](maps-engines.md)": lambda client: client.maps,
    "SQL databases": lambda client: client.database("any"),
    "files, without an object store": lambda client: client.files,
    "files [in an object store](object-stores.md)": lambda client: client.files,
    "quotas of files (`files.capabilities.quotas`)": lambda client: (
        client.files.capabilities.quotas
    ),
    "topics, without [a Kafka](own-kafka.md)": lambda client: client.streams,
    "znodes": lambda client: client.znodes,
    "users and roles": lambda client: client.accounts,
}
WITH_OBJECTS: Final = [label for label in PARTS if label.startswith(("files [", "quotas"))]
PLACES: Final = {
    "the store's nodes": ("", ""),
    "`s3://`": ("s3://bucket", "MinIO 2025-01-20"),
    "`hdfs://`": ("hdfs://127.0.0.1", "Hadoop 3.5.0"),
    "`file:PATH`": ("file:/shared", "a local disk; GlusterFS 10.3"),
}
"""An example of each, and the versions that `tests/files/objects/test_contract.py` runs on."""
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
MAP_ENGINES: Final = {
    "the store's nodes": ("", ""),
    "`cassandra://`": ("cassandra://127.0.0.1/any", "5.0.9"),
    "`mongodb://`": ("mongodb://127.0.0.1/any", "8.0.23, as a replica set and sharded"),
}
"""An example of each, and the versions that `tests/dht/engines/test_contract.py` runs on."""
MAP_FEATURES: Final = {
    "level_all": "the consistency `ALL`",
    "level_sloppy": "the consistency `SLOPPY`",
    "changes": "following [changes](maps-changes.md)",
    "near_cache": "near caches",
    "max_idle": "entries that expire when they are not read",
    "merging": "[values that merge](maps-merging.md)",
    "functions": "[functions and indexes](maps-functions.md)",
    "resolve": "finding out an unknown outcome later",
    "nodes": "`quorate map stats` and `repair`",
    "any_clocks": "plain writes keep their order even if the servers' clocks differ",
}
BROKERS: Final = {
    "the store's nodes": ("", ""),
    "[`kafka://`](own-kafka.md)": ("kafka://127.0.0.1", "4.4.0, also with TLS and SCRAM"),
}
"""An example of each, and the versions that `tests/streams/engines/test_contract.py` runs on."""
TOPIC_FEATURES: Final = {
    "exactly_once_sends": "`tx.send` appends exactly once, however late a worker finishes it",
    "follow": "following a table",
    "sizes": "the sizes of partitions",
    "any_times": "a message may have any time, and `keep` counts from its append",
}
NOT_SHOWN: Final = ("engine", "answers_at_once")


async def column_of(url: str) -> list[bool]:
    """Return which parts and features an engine has. No server has to answer for that."""
    async with AsyncClient(url, timeout=0.1, files="file:/shared", streams="") as client:
        with_objects = {label: _has(client, PARTS[label]) for label in WITH_OBJECTS}
    async with AsyncClient(url, timeout=0.1, files="", streams="", maps="") as client:
        able = client.store.capabilities
        parts = [with_objects.get(label, _has(client, part)) for label, part in PARTS.items()]
        return [*parts, *(getattr(able, name) for name in FEATURES)]


def _has(client: AsyncClient, part: Callable[[AsyncClient], object]) -> bool:
    try:
        return part(client) is not False
    except UnsupportedByEngine:
        return False


async def has_nodes(files: str) -> bool:
    """Return whether the files in a place offer what needs nodes."""
    async with AsyncClient("memory:", files=files, maps="") as client:
        return client.files.capabilities.nodes


async def map_features(maps: str) -> list[bool]:
    """Return which features the maps in an engine have. No server has to answer for that."""
    async with AsyncClient("memory:", maps=maps) as client:
        return [getattr(client.maps.capabilities, name) for name in MAP_FEATURES]


def rows_of_maps() -> list[list[str]]:
    """Return the table of the engines for maps."""
    if unknown := set(MapCapabilities.__struct_fields__) - {*MAP_FEATURES, *NOT_SHOWN}:
        raise SystemExit(f"tools/engine_table.py: describe {', '.join(unknown)} in MAP_FEATURES")
    columns = [asyncio.run(map_features(url)) for url, _ in MAP_ENGINES.values()]
    common = "reads, writes, `ttl`, scans, listing, dropping, `ONE`, `QUORUM`, `compare_and_set`"
    return [
        ["the maps are in", *MAP_ENGINES],
        ["---"] * (1 + len(MAP_ENGINES)),
        [common, *["yes"] * len(MAP_ENGINES)],
        *(
            [f"{about} (`{name}`)", *("yes" if has else "no" for has in row)]
            for (name, about), *row in zip(MAP_FEATURES.items(), *columns, strict=True)
        ),
        ["tested with", *(versions for _, versions in MAP_ENGINES.values())],
    ]


async def topic_features(streams: str) -> list[bool]:
    """Return which features the topics in an engine have. No server has to answer for that."""
    async with AsyncClient("memory:", streams=streams) as client:
        return [getattr(client.streams.capabilities, name) for name in TOPIC_FEATURES]


def rows_of_topics() -> list[list[str]]:
    """Return the table of the engines for topics."""
    if unknown := set(TopicCapabilities.__struct_fields__) - set(TOPIC_FEATURES):
        raise SystemExit(f"tools/engine_table.py: describe {', '.join(unknown)} in TOPIC_FEATURES")
    columns = [asyncio.run(topic_features(url)) for url, _ in BROKERS.values()]
    common = "sending, consuming, groups, `tx.consume`, settings, trimming, deleting"
    return [
        ["the topics are in", *BROKERS],
        ["---"] * (1 + len(BROKERS)),
        [common, *["yes"] * len(BROKERS)],
        *(
            [f"{about} (`{name}`)", *("yes" if has else "no" for has in row)]
            for (name, about), *row in zip(TOPIC_FEATURES.items(), *columns, strict=True)
        ),
        ["tested with", *(versions for _, versions in BROKERS.values())],
    ]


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
    nodes = [asyncio.run(has_nodes(url)) for url, _ in PLACES.values()]
    of_files = [
        ["the bytes of files are in", *PLACES],
        ["---"] * (1 + len(PLACES)),
        [
            "renames, editing, transactions, trash, `check`, fsspec, the mount",
            *["yes"] * len(PLACES),
        ],
        [
            "`set_copies`, `disks` (`files.capabilities.nodes`)",
            *("yes" if x else "no" for x in nodes),
        ],
        ["`collect_garbage`, `adopt`", *("no" if each else "yes" for each in nodes)],
        ["tested with", *(versions for _, versions in PLACES.values())],
    ]
    tables = rows, of_files, rows_of_maps(), rows_of_topics()
    return "\n".join("".join(f"| {' | '.join(row)} |\n" for row in each) for each in tables)


def main(arguments: list[str]) -> int:
    """Write or check the page; return the exit code."""
    logging.disable(logging.WARNING)
    old = PAGE.read_text()
    new = TABLE.sub(lambda _: table(), old)
    if "--check" not in arguments:
        PAGE.write_text(new)
    elif new != old:
        print("docs/how-to/engines.md is out of date: run .venv/bin/python tools/engine_table.py")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
