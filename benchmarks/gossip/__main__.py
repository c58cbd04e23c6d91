"""Measure gossip among simulated nodes, in virtual time."""

from __future__ import annotations

import statistics
import sys

from benchmarks import report
from benchmarks.gossip.experiments import PLAIN_SWIM, watch_deaths, watch_slow_nodes
from benchmarks.gossip.network import SECOND
from quorate.protocol.gossip import GossipConfig

DEATHS = {10: 5, 100: 20, 1_000: 5, 10_000: 1}
"""How many nodes die in a cluster of each size."""
SLOW = ((200, 8, 2, 60), (200, 16, 4, 60), (200, 32, 1, 60), (2_000, 16, 4, 60))
"""Nodes, seconds that each 20th is stalled and then well, seconds watched."""


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("gossip", __doc__)
    parser.add_argument("--nodes", type=int, default=1_000, help="the largest cluster")
    options = parser.parse_args()
    return report.publish([deaths(options.nodes), false_deaths(options.nodes)], options.output)


def deaths(largest: int) -> report.Table:
    """Return how soon a death is known."""
    found: dict[str, list[float]] = {}
    metrics = []
    for nodes in (each for each in DEATHS if each <= largest):
        seen = watch_deaths(nodes, DEATHS[nodes])
        times = [death.all / SECOND for death in seen]
        formula = round(GossipConfig().known_to_all_ns(nodes) / SECOND, 1)
        for what, value, limit in (
            ("first noticed", statistics.median(death.first for death in seen) / SECOND, None),
            ("known to all", statistics.median(times), None),
            ("known to all, longest", max(times), formula),
        ):
            label = f"{nodes:,} nodes: {what} (s)"
            found[label] = [value]
            metrics.append(report.Metric(label, label, higher=False, limit=limit))
    method = "Measured in virtual time."  # the goals follow from docs/internals/gossip.md
    return report.table("Gossip: failure detection", method, {report.OURS: found}, metrics)


def false_deaths(largest: int) -> report.Table:
    """Return how often a healthy node is declared dead."""
    samples: report.Samples = {report.OURS: {}, "plain SWIM": {}}
    for nodes, stalled, well, lasts in (each for each in SLOW if each[0] <= largest):
        label = f"{nodes:,} nodes, stalled for {stalled} s, well for {well} s"
        for found, config in zip(samples.values(), (GossipConfig(), PLAIN_SWIM), strict=True):
            seen = watch_slow_nodes(
                nodes, config, stalled=stalled * SECOND, well=well * SECOND, lasts=lasts * SECOND
            )
            found[label] = [seen.verdicts]
    metrics = [
        report.Metric(label, label, higher=False, limit=plain // 10, against=())
        for label, (plain,) in samples["plain SWIM"].items()
    ]
    method = (
        "Every 20th node stalls repeatedly: it receives messages and sends none, while its "
        "timers run. The table counts how often any node declared a healthy one dead within a "
        "minute of virtual time. Plain SWIM is the same code, but nodes never suspect themselves, "
        "and all suspicions last equally long."
    )
    return report.table("Gossip: false positives", method, samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
