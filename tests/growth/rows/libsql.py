"""libSQL's protocol. The rows run in the node's process, and send what the HTTP port has read."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any

from tests.gateways.libsql.hrana import execute, integer, transaction
from tests.growth.row import Run, alone, grows, stays

from quorate.gateways.libsql import requests
from quorate.gateways.libsql.callers import Callers, User
from quorate.gateways.libsql.over_http import Caller, HttpStreams
from quorate.gateways.libsql.results import encode

PACKAGES = ("gateways/libsql",)
Ask = Callable[..., Awaitable[Any]]


def with_table(work: Callable[[Run, Ask], Awaitable[None]]) -> Callable[[Run], Awaitable[None]]:
    async def in_node(run: Run) -> None:
        node = run.cluster.nodes[0].node
        streams = HttpStreams(node, Callers(node))

        async def ask(*asked: Any) -> Any:
            """Run a pipeline on a new stream, which stays open. Return its last response."""
            pipeline = requests.decode(requests.PIPELINE, json.dumps({"requests": asked}).encode())
            answer = await streams.pipeline(Caller(User("", 0), "shop", None), pipeline)
            return [each["response"] for each in json.loads(encode(answer))["results"]][-1]

        await work(run, ask)

    async def main(run: Run) -> None:
        await run.client.database("shop").execute("CREATE TABLE t(id INTEGER PRIMARY KEY)")
        await run.cluster.run_on(run.cluster.nodes[0], in_node(run))

    return main


@grows(30, quick=True, cluster=alone)
@with_table
async def a_batch_of_many_steps(run: Run, ask: Ask) -> None:
    with run.measured():
        await ask(transaction(*(f"INSERT INTO t VALUES ({each})" for each in range(run.size))))
        assert len((await ask(execute("SELECT * FROM t")))["result"]["rows"]) == run.size


@grows(30, cluster=alone)
@with_table
async def a_pipeline_of_many_requests(run: Run, ask: Ask) -> None:
    with run.measured():
        await ask(*(execute("SELECT ?", integer(each)) for each in range(run.size)))


@grows(30, cluster=alone)
@with_table
async def a_script_of_many_statements(run: Run, ask: Ask) -> None:
    script = "".join(f"INSERT INTO t VALUES ({each});" for each in range(run.size))
    with run.measured():
        await ask({"type": "sequence", "sql": f"BEGIN; {script} COMMIT"})


@stays(20, cluster=alone)
@with_table
async def one_stream_beside_many_open_ones(run: Run, ask: Ask) -> None:
    for _ in range(run.size):
        await ask(execute("SELECT 1"))
    with run.measured():
        for _ in range(10):
            await ask(execute("SELECT * FROM t"), {"type": "close"})
