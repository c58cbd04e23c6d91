"""What the benchmarks make of their numbers."""

from __future__ import annotations

import re

import msgspec
import pytest
from benchmarks import page
from benchmarks.coordination.protobuf import field, field_of, number_field
from benchmarks.machine import STOLEN_MAX
from benchmarks.recipes.metrics import EMBEDDED, METRICS
from benchmarks.regression.verdict import Comparison, Row, verdict
from benchmarks.report import Metric, markdown, publish, row, table, with_warning

QUICKER = Metric("ms", "a lock (ms)", higher=False, floor=1)
MORE = Metric("rate", "locks/s", higher=True, floor=1)
AT_MOST = Metric("syncs", "syncs", higher=False, limit=2.05)


@pytest.mark.parametrize("metric", [QUICKER, MORE])
def test_a_missed_goal_is_reported_and_fails_nothing(metric: Metric, capsys) -> None:
    ours, best, worst = (2.0, 1.0, 9.0) if metric is QUICKER else (1.0, 2.0, 0.1)
    name = metric.name
    samples = {"quorate": {name: [ours]}, "etcd": {name: [best]}, "zookeeper": {name: [worst]}}
    measured = table("title", "method", samples, [metric])
    assert (measured.rows[0].ratio, measured.rows[0].reached) == (0.5, False)
    assert publish([measured], None) == 0
    assert "**missed**" in capsys.readouterr().out
    assert "missed" not in markdown(measured)


def test_a_peer_that_lacks_a_recipe_is_left_out_of_its_line() -> None:
    found = row(QUICKER, {"quorate": {"ms": [1.0]}, "etcd": {}, "zookeeper": {"ms": [2.0]}})
    assert (found.ratio, found.reached) == (2.0, True)


def test_a_benchmark_fails_when_our_own_number_is_not_there() -> None:
    measured = table("title", "method", {"quorate": {}, "etcd": {"ms": [1.0]}}, [QUICKER])
    assert publish([measured], None) == 1


@pytest.mark.parametrize(("syncs", "reached"), [([2.0, 9.0, 2.0], True), ([2.1], False)])
def test_a_limit_counts_for_the_median_whatever_the_peers_do(
    syncs: list[float], *, reached: bool
) -> None:
    assert row(AT_MOST, {"quorate": {"syncs": syncs}}).reached is reached


def test_the_pages_show_the_recorded_results() -> None:
    results = page.load()
    assert results
    assert page.PAGE.read_text(encoding="utf-8") == page.page(results)
    assert page.README.read_text(encoding="utf-8") == page.readme(results)


def test_the_readme_has_eight_figures_and_says_where_we_are_behind() -> None:
    rows = page.HEADLINE.search(page.readme(page.load()))[0].split("---|\n")[1].splitlines()
    assert len(rows) == len(page.HEADLINE_ROWS) == 8
    assert any("**behind:**" in each for each in rows)


@pytest.mark.parametrize(
    ("ours", "shown"),
    [([3.0, 4.0, 9.0], "4"), ([1.0, 4.0, 7.0], "a tie: 4"), ([1.0, 2.0, 7.0], "**behind:** 2")],
)
def test_the_readme_claims_no_lead_that_the_ratio_denies(ours: list[float], shown: str) -> None:
    results, headline = page.load(), page.HEADLINE_ROWS[0]
    samples = {"quorate": {"rate": ours}, headline.peer: {"rate": [2.0, 3.0, 8.0]}}
    metric = Metric("rate", headline.row, higher=True)
    results[headline.benchmark].tables[:] = [table("title", "method", samples, [metric])]
    assert f"| {headline.label} | {shown} | 3 |" in page.readme(results)


def test_the_readme_says_if_a_warm_up_did_not_finish(monkeypatch) -> None:
    results = page.load()
    monkeypatch.setattr("benchmarks.warm_up.UNFINISHED", ["minio"])
    tables = results["files.minio"].tables
    tables[:] = map(with_warning, tables)
    assert "| MinIO (warm-up unfinished) |" in page.readme(results)


@pytest.mark.parametrize("stolen", [STOLEN_MAX, STOLEN_MAX + 1])
def test_the_readme_says_inconclusive_where_the_page_does(stolen: float) -> None:
    results = {name: msgspec.structs.replace(run, stolen=0) for name, run in page.load().items()}
    results["files.minio"] = msgspec.structs.replace(results["files.minio"], stolen=stolen)
    marked = [line for line in page.readme(results).splitlines() if "inconclusive" in line]
    assert len(marked) == page.page(results).count("**inconclusive**") == (stolen > STOLEN_MAX)
    assert all("MinIO" in line for line in marked)


def test_no_other_page_has_measured_rates() -> None:
    rate = re.compile(r"\d (µs|MB/s|MiB/s|GB/s|times as fast|times real time)|\| ratio \|")
    pages = [each for each in (page.ROOT / "docs").rglob("*.md") if each != page.PAGE]
    assert not [each.name for each in pages if rate.search(each.read_text(encoding="utf-8"))]


@pytest.mark.parametrize(
    ("comparisons", "said"),
    [
        ([(set(), 0)], "no row is worse"),
        ([({"a", "b"}, 1), ({"b"}, 1)], "worse both times: b"),
        ([({"a"}, 1), ({"b"}, 1)], "no row is worse"),
        ([(set(), 30)], "inconclusive"),
        ([({"a"}, 30)], "inconclusive"),
        ([({"a"}, 1), ({"a"}, 30)], "inconclusive"),
    ],
)
def test_a_comparison_is_inconclusive_if_the_host_takes_much(
    comparisons: list[tuple[set[str], float]], said: str
) -> None:
    assert verdict(lambda: Comparison(*comparisons.pop(0))).startswith(said)


@pytest.mark.parametrize("metrics", [METRICS, EMBEDDED])
def test_every_line_of_the_recipes_has_a_number_of_its_own(metrics: tuple[Metric, ...]) -> None:
    assert len({metric.name for metric in metrics}) == len(metrics)


@pytest.mark.parametrize("value", [b"", b"x", b"x" * 127, b"x" * 128, b"x" * 70_000])
def test_a_field_is_found_behind_others(value: bytes) -> None:
    message = field(1, b"before") + field(2, value) + field(3, b"after")
    assert field_of(message, 2) == value


def test_a_number_has_seven_bits_in_each_byte() -> None:
    # The example of the protobuf specification.
    assert number_field(1, 150) == bytes([0x08, 0x96, 0x01])


@pytest.mark.parametrize(
    ("row", "is_worse"),
    [
        (Row(higher=True, before=[100, 102, 104], now=[95, 96, 97]), True),
        (Row(higher=True, before=[100, 102, 110], now=[95, 96, 97]), False),
        (Row(higher=True, before=[100, 102, 104], now=[90, 96, 97]), False),
        (Row(higher=False, before=[100, 102, 104], now=[95, 96, 97]), False),
        (Row(higher=False, before=[95, 96, 97], now=[100, 102, 104]), True),
        (Row(higher=False, before=[0, 0, 0], now=[0, 0, 0]), False),
        (Row(higher=True, before=[1, 1, 1]), True),
        (Row(higher=True, now=[1, 1, 1]), False),
    ],
)
def test_a_row_is_worse_than_before_only_beyond_the_noise(row: Row, *, is_worse: bool) -> None:
    assert row.is_worse is is_worse
    assert ("WORSE" in row.line("a row")) is is_worse
