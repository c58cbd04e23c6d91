"""Several programs write to one Delta Lake or Iceberg table, and no row of any is lost."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

import pyarrow as pa
import pytest
from tests.gateways.s3.gateway import client_of, running_gateway
from tests.shared_servers import SharedServers

pytestmark = [pytest.mark.system, pytest.mark.slow]

ACCESS = {"access-key-id": "any", "secret-access-key": "any", "region": "us-east-1"}
DELTA = """
import json, sys
import pyarrow as pa
from deltalake import write_deltalake
from deltalake.exceptions import CommitFailedError

table, options = sys.argv[1], json.loads(sys.argv[2])
for row in map(int, sys.argv[3:]):
    while True:
        try:
            write_deltalake(table, pa.table({"row": [row]}), mode="append", storage_options=options)
            break
        except CommitFailedError:
            continue
"""
ICEBERG = """
import json, sys
import pyarrow as pa
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import CommitFailedException

table, options = sys.argv[1], json.loads(sys.argv[2])
with load_catalog("shop", **options) as catalog:
    for row in map(int, sys.argv[3:]):
        while True:
            try:
                catalog.load_table(table).append(pa.table({"row": [row]}))
                break
            except CommitFailedException:
                continue
"""


class Place(NamedTuple):
    """A gateway, a database for Iceberg's catalog, and how many rows how many programs write."""

    address: str
    database: str
    programs: int
    rows: int


@pytest.fixture(params=["memory", pytest.param("cluster", marks=pytest.mark.soak)])
def place(
    request: pytest.FixtureRequest, tmp_path: Path, shared_servers: SharedServers
) -> Iterator[Place]:
    if request.param == "memory":
        with running_gateway() as address:
            yield Place(address, f"sqlite:///{tmp_path}/catalog", 2, 2)
        return
    url = shared_servers.cluster()
    hosts = [("host", host) for host in url.removeprefix("quorate://").split(",")]
    with running_gateway(url) as address:
        yield Place(address, f"quorate:///catalog?{urlencode(hosts)}", 4, 5)


def write_rows(program: str, table: str, options: dict[str, str], place: Place) -> list[int]:
    """Let several processes write at the same time, and return the numbers of all their rows."""
    written = list(range(place.programs * place.rows))
    writers = [
        subprocess.Popen(
            [sys.executable, "-c", program, table, json.dumps(options), *map(str, numbers)],
            stderr=subprocess.PIPE,
            text=True,
        )
        for numbers in (written[first :: place.programs] for first in range(place.programs))
    ]
    for writer in writers:
        errors = writer.communicate()[1]
        assert writer.returncode == 0, errors
    return written


def test_no_row_of_a_delta_table_is_lost(place: Place) -> None:
    from deltalake import DeltaTable

    client_of(place.address).create_bucket(Bucket="delta")
    options = {f"aws_{name.replace('-', '_')}": value for name, value in ACCESS.items()}
    options |= {"aws_endpoint_url": place.address, "aws_conditional_put": "etag"}
    options["aws_allow_http"] = "true"
    written = write_rows(DELTA, "s3://delta/sales", options, place)
    table = DeltaTable("s3://delta/sales", storage_options=options)
    rows = pa.table(table.to_pyarrow_table(engine="datafusion"))["row"].to_pylist()
    assert sorted(rows) == written


@pytest.mark.soak
def test_no_row_of_an_iceberg_table_is_lost(place: Place) -> None:
    # Not at the top: each process of every test run would take a second for it.
    from pyiceberg.catalog import load_catalog

    client_of(place.address).create_bucket(Bucket="iceberg")
    options = {f"s3.{name}": value for name, value in ACCESS.items()}
    options |= {"s3.endpoint": place.address, "warehouse": "s3://iceberg"}
    options |= {"type": "sql", "uri": place.database}
    with load_catalog("shop", **options) as catalog:
        catalog.create_namespace("shop")
        catalog.create_table("shop.sales", schema=pa.schema({"row": pa.int64()}))
        written = write_rows(ICEBERG, "shop.sales", options, place)
        rows = catalog.load_table("shop.sales").scan().to_arrow()["row"].to_pylist()
    assert sorted(rows) == written
