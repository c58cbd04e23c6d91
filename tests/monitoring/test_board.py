"""The board asks only for what a node tells."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.monitoring.promtool import FILES, JOB, NEEDED, History, page_of, promtool, scrape
from tests.tasks.jobs import process_id
from tests.waiting import until

import quorate
from quorate.errors import StatementFailed
from quorate.local_cluster import LocalCluster

pytestmark = [NEEDED, pytest.mark.system, pytest.mark.slow]
ROOT = Path(__file__).parents[2]
BOARD = json.loads((FILES / "grafana.json").read_text())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """A cluster in which everything was used."""
    started = LocalCluster(tmp_path_factory.mktemp("cluster"), 3, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        for node in started.nodes:
            node.kill()


def use(url: str) -> None:
    with quorate.Client(url, timeout=60) as client:
        client.kv.put("a", "b")
        client.kv.get("a")
        users = client.map('the "users"\\')
        users.put("ann", b"1")
        users.get("ann")
        client.topic("orders").send(b"1")
        client.topic("orders").seek('the "group"\n', "earliest")
        client.tasks.start(process_id)
        shop = client.database("shop")
        shop.execute("CREATE TABLE IF NOT EXISTS t(x)")
        with pytest.raises(StatementFailed):
            shop.execute("SELECT x FROM missing")


def queries() -> Iterator[str]:
    for panel in BOARD["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"]
    for variable in BOARD["templating"]["list"]:
        if variable["type"] == "query":
            found = re.fullmatch(r"label_values\((.*), \w+\)", variable["definition"])
            assert found is not None
            yield found[1]


def filled_in(query: str) -> str:
    """Put the values of the board's variables into a query."""
    values = {"$job": JOB, "$instance": ".*", "$__rate_interval": "5m"}
    for name, value in values.items():
        query = query.replace(name, value)
    assert "$" not in query
    return query


def test_a_nodes_page_is_what_prometheus_advises(cluster: LocalCluster) -> None:
    use(cluster.url)
    for node in cluster.nodes:
        promtool("check", "metrics", given=page_of(node))


def test_every_query_of_the_board_has_an_answer(cluster: LocalCluster) -> None:
    history = History()
    use(cluster.url)
    history.add(scrape(cluster.nodes), minutes=5)
    use(cluster.url)
    history.add(scrape(cluster.nodes), minutes=5)
    history.check_answers(map(filled_in, queries()))


def test_the_reference_has_exactly_the_metrics_of_a_node(cluster: LocalCluster) -> None:
    use(cluster.url)
    until(lambda: "quorate_peer_round_trip_seconds" in page_of(cluster.nodes[0]))
    # A client reads a map at any node.
    pages = "".join(map(page_of, cluster.nodes))
    told = set(re.findall("^# TYPE (\\w+)", pages, re.MULTILINE))
    page = (ROOT / "docs/reference/metrics.md").read_text()
    # They need TLS, and a scrub that has ended.
    rare = {"quorate_certificate_expiry_timestamp_seconds", "quorate_last_scrub_timestamp_seconds"}
    rare |= {"quorate_certificate_files_rejected"}
    assert set(re.findall(r"`((?:quorate|process)_\w+)`", page)) == told | rare


def test_panels_say_what_they_show_and_do_not_overlap() -> None:
    taken: dict[tuple[int, int], str] = {}
    for panel in BOARD["panels"]:
        place: dict[str, int] = panel["gridPos"]
        assert panel["type"] == "row" or panel["description"]
        for x in range(place["x"], place["x"] + place["w"]):
            for y in range(place["y"], place["y"] + place["h"]):
                assert taken.setdefault((x, y), panel["title"]) == panel["title"]
                assert x < 24


def test_the_board_can_use_any_source() -> None:
    def sources(part: Any) -> Iterator[Any]:
        if isinstance(part, dict):
            yield from [part["datasource"]] if "datasource" in part else []
            for inner in part.values():
                yield from sources(inner)
        elif isinstance(part, list):
            for inner in part:
                yield from sources(inner)

    assert {each["uid"] for each in sources(BOARD)} == {"${datasource}"}
