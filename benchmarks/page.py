"""Writes `docs/benchmarks.md` and the README's headline figures from the results of all runs."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from statistics import mode
from typing import Final

import msgspec

from benchmarks import tail
from benchmarks.machine import STOLEN_MAX
from benchmarks.report import Table, cell, markdown

ROOT: Final = Path(__file__).parents[1]
RESULTS: Final = ROOT / "benchmarks" / "results.json"
TEMPLATE: Final = ROOT / "benchmarks" / "page.md"
PAGE: Final = ROOT / "docs" / "benchmarks.md"
README: Final = ROOT / "README.md"
HEADLINE: Final = re.compile(r"(?<=<!-- written by make bench -->\n).*?(?=<!-- end -->)", re.DOTALL)
HEADLINE_ROWS: Final = (
    (
        "etcd_gateway",
        "puts/s, 256 in flight",
        "etcd",
        "key puts/s, 256 in flight, both with etcd's client",
    ),
    (
        "coordination",
        "puts/s, 256 in flight",
        "etcd",
        "key puts/s, 256 in flight, each with its native client",
    ),
    ("coordination", "no writes after kill -9 (s)", "zookeeper", "failover (s)"),
    ("coordination", "lock and release (ms)", "etcd", "lock and release (ms)"),
    (
        "maps.equals",
        "get, 64 in flight",
        "cassandra",
        "map: quorum gets/s, 64 in flight, native clients",
    ),
    (
        "maps.equals",
        "get, 1 in flight",
        "cassandra",
        "map: quorum gets/s, one at a time, native clients",
    ),
    (
        "maps.equals",
        "put, 1 in flight",
        "cassandra",
        "map: quorum puts/s, one at a time, native clients",
    ),
    ("maps", "get QUORUM, 1 in flight", "redis always", "map: gets/s, one at a time"),
    ("blocking", "SQL read", "postgresql", "database: reads/s, one blocking call at a time"),
    ("database", "insert, 64 in flight", "postgresql", "database: inserts/s, 64 in flight"),
    (
        "database",
        "transfer, 64 in flight",
        "postgresql",
        "database: bank transfers/s, 64 in flight",
    ),
    ("files", "read, MiB/s", "juicefs", "files: read (MiB/s)"),
    ("files.minio", "put 1 MiB, objects/s", "minio", "S3: puts/s of 1 MiB, one node each"),
    ("transactions", "saga of three steps, 64 at once", "DBOS", "sagas/s, 64 in flight"),
    (
        "transactions",
        "one database, with undo, 64 at once",
        "a local transaction",
        "automatic undo: transactions/s, 64 in flight",
    ),
    (
        "streams.kafka",
        "produced a second, 1 KiB, beside synced",
        "Kafka, synced",
        "streams: 1 KiB messages produced/s, both with Kafka's client",
    ),
    (
        "streams.kafka",
        "consumed a second, 1 KiB",
        "Kafka as shipped",
        "streams: 1 KiB messages consumed/s, both with Kafka's client",
    ),
    ("streams", "produced a second, one at a time", "Redis", "streams: messages/s, one at a time"),
    (
        "znodes",
        "writes/s, 256 in flight, raw client",
        "zookeeper",
        "znodes: writes/s, 256 in flight, both with a raw client",
    ),
    (
        "znodes",
        "lock hand-overs/s, kazoo",
        "zookeeper",
        "znodes: lock handovers/s, both with kazoo",
    ),
    ("sorting", "1 GiB, 1 GiB of memory (MB/s)", "DuckDB", "sorting 1 GiB of lines (MB/s)"),
)
"""For the README: a benchmark, a row of its first table, the peer, and the README's label."""
PEER_NAMES: Final = {
    "zookeeper": "ZooKeeper",
    "redis always": "Redis, not replicated",
    "postgresql": "PostgreSQL",
    "cassandra": "Cassandra",
    "juicefs": "JuiceFS, not replicated",
    "minio": "MinIO",
    "Kafka, synced": "Kafka, syncing as we do",
    "Kafka as shipped": "Kafka",
}
P99: Final = "… their 99th percentile, with our checkpoints (ms)"
"""The README's label for the row that follows a headline row, if its table has one."""
LOWER_IS_BETTER: Final = ("(s)", "(ms)")


class Run(msgspec.Struct, frozen=True):
    """One run of one benchmark. `stolen` is the percentage that the machine's host took."""

    command: str
    compiled: bool
    commit: str
    date: str
    machine: str
    stolen: float
    tables: list[Table]


Results = dict[str, Run]
"""The last run of each benchmark."""


def load() -> Results:
    """Return the results that the page shows."""
    return msgspec.json.decode(RESULTS.read_bytes(), type=Results) if RESULTS.exists() else {}


def save(results: Results) -> None:
    """Write the results, and the pages that show them."""
    RESULTS.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")
    PAGE.write_text(page(results), encoding="utf-8")
    README.write_text(readme(results), encoding="utf-8")


def page(results: Results) -> str:
    """Return the page with all figures."""
    usual = mode(map(_setup, results.values()))
    sections = [_section(run, table, usual) for run in results.values() for table in run.tables]
    intro = _wrapped(f"Unless a table says otherwise, it was measured {usual}.")
    return TEMPLATE.read_text(encoding="utf-8").replace("{tables}", "\n\n".join([intro, *sections]))


def readme(results: Results) -> str:
    """Return the README with the headline figures of these results."""
    text = README.read_text(encoding="utf-8")
    lines = ["| | Quorate | baseline | baseline system | |", "|---|---:|---:|---|---|"]
    for benchmark, name, peer, label in HEADLINE_ROWS:
        rows = results[benchmark].tables[0].rows if benchmark in results else ()
        for row_label, shown_label in ((name, label), (tail.p99_of(name), P99)):
            values = next((row.values for row in rows if row.label == row_label), {})
            ours, theirs = values.get("quorate"), values.get(peer)
            if isinstance(ours, float) and isinstance(theirs, float):
                is_behind = (
                    ours > theirs if shown_label.endswith(LOWER_IS_BETTER) else ours < theirs
                )
                shown = (shown_label, cell(ours), cell(theirs), PEER_NAMES.get(peer, peer))
                lines.append(f"| {' | '.join(shown)} | {'**behind**' if is_behind else ''} |")
    machines = {results[name].machine for name, *_ in HEADLINE_ROWS if name in results}
    machine = min(machines) if len(machines) == 1 else "not the same one for every row"
    how = (
        f"We measured three nodes and their client on one machine ({machine}), with "
        "[the compiled build](docs/install.md#the-compiled-build). A plain install is 10 to 20 % "
        "slower on puts."
    )
    return HEADLINE.sub(lambda _: "\n".join([_wrapped(how), "", *lines, ""]), text)


def _setup(run: Run) -> str:
    build = "the compiled build" if run.compiled else "a plain install"
    return f"on {run.machine}, with {build} of commit {run.commit}"


def _section(run: Run, table: Table, usual_setup: str) -> str:
    how = f"Measured by `{run.command}`"
    how += "." if _setup(run) == usual_setup else f" {_setup(run)}."
    if run.stolen > STOLEN_MAX:
        how += (
            f" These figures are **inconclusive**: other virtual machines took {run.stolen:.0f} % "
            "of the CPU time."
        )
    return "\n\n".join(
        [f"## {table.title}", _wrapped(table.method), markdown(table), _wrapped(how)]
    )


def _wrapped(text: str) -> str:
    return textwrap.fill(text, 115, break_on_hyphens=False, break_long_words=False)
