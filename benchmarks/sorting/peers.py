"""Who sorts: each a command that reads one file, and writes a file or a directory.

What it is told to take: the memory in MiB, or 0 for as much as it wants; the number of threads or
workers; a directory for temporary files.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import psutil  # type: ignore[import-untyped]  # it ships no types
from tests.sorting.local_ray import environment_of_ray

from benchmarks.sorting.data import KEYS, MIB

ARGUMENTS = "import sys\nsource, target, memory, workers, scratch = sys.argv[1:]\n"
# The memory of the process itself is not part of what DuckDB, Polars and GNU sort are given.
DUCKDB = """
import duckdb
connection = duckdb.connect()
if int(memory):
    connection.execute(f"SET memory_limit='{memory}MiB'")
connection.execute(f"SET threads={workers}; SET temp_directory='{scratch}'")
connection.execute("SET preserve_insertion_order=false")
"""
DUCKDB_LINES = """
connection.execute(f\"\"\"
    COPY (SELECT line FROM read_csv('{source}', columns={{'line': 'VARCHAR'}}, header=false,
          delim='|', quote='', escape='') ORDER BY line)
    TO '{target}' (FORMAT csv, HEADER false, DELIMITER '|', QUOTE '')\"\"\")
"""
DUCKDB_COLUMNS = """
connection.execute(f\"\"\"
    COPY (SELECT * FROM read_KIND('{source}') ORDER BY price DESC, name)
    TO '{target}' (FORMAT KIND)\"\"\")
"""
POLARS_LINES = """
import polars
lines = polars.scan_csv(source, has_header=False, separator="|", quote_char=None)
lines.sort("column_0").sink_csv(target, include_header=False, quote_style="never")
"""
POLARS_COLUMNS = """
import polars
rows = polars.scan_KIND(source).sort(["price", "name"], descending=[True, False])
rows.sink_KIND(target, OPTIONS)
"""
NUMPY = """
import numpy
records = numpy.fromfile(source, "S100")
records.sort()
records.tofile(target)
"""
PYARROW = """
from pyarrow import parquet
rows = parquet.read_table(source).sort_by([("price", "descending"), ("name", "ascending")])
parquet.write_table(rows, target)
"""
FLOOR = """
import os
for one, other in ((source, scratch + "/copy"), (scratch + "/copy", target)):
    with open(one, "rb", 0) as reading, open(other, "wb", 0) as writing:
        while block := reading.read(1 << 20):
            writing.write(block)
os.unlink(scratch + "/copy")
"""
DASK = """
import dask.dataframe, distributed
dask.config.set({"temporary-directory": scratch})
each = f"{int(memory) // int(workers)}MiB" if int(memory) else "auto"
if __name__ == "__main__":
    with distributed.LocalCluster(n_workers=int(workers), threads_per_worker=1, memory_limit=each,
                                  dashboard_address=None) as cluster, cluster.get_client():
"""
DASK_LINES = """
        lines = dask.dataframe.read_csv(source, sep="|", header=None, names=["line"], quoting=3)
        lines.sort_values("line").to_csv(target + "/*", index=False, header=False)
"""
DASK_COLUMNS = """
        rows = dask.dataframe.read_parquet(source, split_row_groups=True)
        rows.sort_values(["price", "name"], ascending=[False, True]).to_parquet(
            target, write_index=False)
"""
RAY = """
import ray
store = int(memory) * 2**20 // 2 or None
ray.init(num_cpus=int(workers), object_store_memory=store, include_dashboard=False,
         object_spilling_directory=scratch)
"""
RAY_LINES = """
def plain():
    from pyarrow import csv
    return {"write_options": csv.WriteOptions(include_header=False, quoting_style="none")}
ray.data.read_text(source).sort("text").write_csv(target, arrow_csv_args_fn=plain)
"""
RAY_COLUMNS = """
rows = ray.data.read_parquet(source).sort(["price", "name"], descending=[True, False])
rows.write_parquet(target)
"""
SPARK = """
import os
from pyspark.sql import SparkSession, functions
os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
heap = int(memory) * 3 // 4 or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 21
session = (SparkSession.builder.master(f"local[{workers}]")
           .config("spark.driver.memory", f"{heap}m").config("spark.local.dir", scratch)
           .config("spark.ui.enabled", "false").getOrCreate())
"""
SPARK_LINES = """
session.read.text(source).sort("value").write.text(target)
"""
SPARK_COLUMNS = """
session.read.parquet(source).sort(functions.desc("price"), "name").write.parquet(target)
"""


class Work(NamedTuple):
    """What is to be done; without a memory there is no limit."""

    source: Path
    target: Path
    memory: int | None
    workers: int
    scratch: Path


class Peer(NamedTuple):
    """Somebody who sorts."""

    command: Callable[[Work], list[str]]
    environment: Callable[[Work], Mapping[str, str]] = lambda _: {}


def unlimited() -> int:
    """Return what those take for granted who have to be told: half of the machine's memory."""
    return int(psutil.virtual_memory().total) // 2


def ours(*options: str) -> Peer:
    def command(work: Work) -> list[str]:
        sizes = ["--memory", str(work.memory or unlimited()), "--workers", str(work.workers)]
        files = [str(work.source), "-o", str(work.target)]
        return [sys.executable, "-m", "quorate", "sort", *files, *sizes, *options]

    return Peer(command)


def script(*parts: str) -> Callable[[Work], list[str]]:
    def command(work: Work) -> list[str]:
        path = work.scratch.with_name("script.py")
        path.write_text(ARGUMENTS + "".join(parts))
        numbers = [str((work.memory or 0) // MIB), str(work.workers)]
        files = [str(work.source), str(work.target)]
        return [sys.executable, str(path), *files, *numbers, str(work.scratch)]

    return command


def gnu_sort(work: Work) -> list[str]:
    size = f"{(work.memory or unlimited()) // 1024}K"
    options = ["-S", size, f"--parallel={work.workers}", "-T", str(work.scratch)]
    return ["sort", str(work.source), "-o", str(work.target), *options]


def budget_of_polars(work: Work) -> Mapping[str, str]:
    settings = {"POLARS_TEMP_DIR": str(work.scratch), "POLARS_MAX_THREADS": str(work.workers)}
    if work.memory:
        settings["POLARS_OOC_MEMORY_BUDGET_MB"] = str(work.memory // 10**6)
    return settings


def local_ray(work: Work) -> Mapping[str, str]:
    return environment_of_ray(work.scratch.parent)


def columns(kind: str) -> dict[str, Peer]:
    """Return who sorts files of columns by a price, the highest first, then by a name."""
    options = [option for key in KEYS for option in ("--key", key)]
    # The others compress as the input is compressed, too.
    compressed = 'compression="snappy"' if kind == "parquet" else ""
    polars = POLARS_COLUMNS.replace("KIND", kind).replace("OPTIONS", compressed)
    return {
        f"quorate, {kind}": ours("--format", kind, *options),
        "DuckDB": Peer(script(DUCKDB, DUCKDB_COLUMNS.replace("KIND", kind))),
        "Polars": Peer(script(polars), budget_of_polars),
    }


FLOOR_NAME = "two copies"
PEERS = {
    "lines": {
        "quorate, records": ours("--format", "records", "--key", "0:99"),
        "quorate, lines": ours(),
        "GNU sort": Peer(gnu_sort, lambda _: {"LC_ALL": "C"}),
        "DuckDB": Peer(script(DUCKDB, DUCKDB_LINES)),
        "Polars": Peer(script(POLARS_LINES), budget_of_polars),
        "numpy": Peer(script(NUMPY)),
        "Dask": Peer(script(DASK, DASK_LINES)),
        "Ray Data": Peer(script(RAY, RAY_LINES), local_ray),
        "Spark": Peer(script(SPARK, SPARK_LINES)),
        FLOOR_NAME: Peer(script(FLOOR)),
    },
    "parquet": {
        **columns("parquet"),
        "pyarrow": Peer(script(PYARROW)),
        "Dask": Peer(script(DASK, DASK_COLUMNS)),
        "Ray Data": Peer(script(RAY, RAY_COLUMNS), local_ray),
        "Spark": Peer(script(SPARK, SPARK_COLUMNS)),
        FLOOR_NAME: Peer(script(FLOOR)),
    },
    "csv": columns("csv"),
}

_SYSTEMS = {"Dask": "distributed", "Ray Data": "ray", "Spark": "pyspark"}


def is_installed(name: str) -> bool:
    """Return False for a system of the group `systems` that this Python lacks."""
    return name not in _SYSTEMS or find_spec(_SYSTEMS[name]) is not None
