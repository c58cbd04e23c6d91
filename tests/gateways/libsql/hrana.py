"""A cluster with open HTTP ports, and a client that shows all that the gateway answers."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from quorate.local_cluster import LocalCluster, LocalNode


@contextmanager
def cluster_in(directory: Path, nodes: int, *options: str) -> Iterator[LocalCluster]:
    cluster = LocalCluster(directory, nodes, 0)
    for node in cluster.nodes:
        node.options = options
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        yield cluster
    finally:
        cluster.stop()
    for log in directory.glob("*/log.jsonl"):
        assert "Traceback" not in log.read_text()


def send(node: LocalNode, path: str, body: Any = None, **headers: str) -> tuple[int, str]:
    with closing(HTTPConnection(node.http, timeout=60)) as connection:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection.request("GET" if body is None else "POST", path, content, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def integer(number: int) -> dict[str, str]:
    return {"type": "integer", "value": str(number)}


def execute(sql: str, *args: Any, **fields: Any) -> dict[str, Any]:
    return {"type": "execute", "stmt": {"sql": sql, "args": args, **fields}}


def transaction(*texts: str, begin: str = "BEGIN IMMEDIATE") -> dict[str, Any]:
    """Return a batch as clients make it."""
    steps: list[Any] = [{"stmt": {"sql": begin}}]
    for text in (*texts, "COMMIT"):
        steps.append({"stmt": {"sql": text}, "condition": {"type": "ok", "step": len(steps) - 1}})
    failed = {"type": "not", "cond": steps[-1]["condition"] | {"step": len(steps) - 1}}
    steps.append({"stmt": {"sql": "ROLLBACK"}, "condition": failed})
    return {"type": "batch", "batch": {"steps": steps}}


def plain(result: dict[str, Any]) -> list[tuple[Any, ...]]:
    return [
        tuple(int(x["value"]) if x["type"] == "integer" else x.get("value") for x in row)
        for row in result["rows"]
    ]


class HttpStream:
    """A stream that ignores `base_url`: it sends to `node`."""

    def __init__(self, node: LocalNode, database: str, token: str = "") -> None:
        self.node = node
        self.database = database
        self.token = token
        self.baton: str | None = None
        self.base_url: str | None = None

    def ask(self, *requests: Any) -> Any:
        """Return the response or the error code of each request, or the code of a refusal."""
        status, text = send(
            self.node,
            f"/db/{self.database}/v3/pipeline",
            {"baton": self.baton, "requests": requests},
            Authorization=f"Bearer {self.token}",
        )
        body = json.loads(text)
        if status != 200:
            return status, body["code"]
        self.baton, self.base_url = body["baton"], body["base_url"]
        return [each.get("response") or each["error"]["code"] for each in body["results"]]

    def run(self, sql: str, *args: Any, **fields: Any) -> Any:
        """Return the rows of a statement, or the code of its error."""
        found = self.ask(execute(sql, *args, **fields))
        if isinstance(found, tuple):
            return found
        return found[0] if isinstance(found[0], str) else plain(found[0]["result"])

    def is_autocommit(self) -> bool:
        return self.ask({"type": "get_autocommit"})[0]["is_autocommit"]
