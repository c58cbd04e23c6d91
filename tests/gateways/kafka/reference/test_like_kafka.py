"""The same requests get the same answers from our gateway as from a real Kafka."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from tests.engines.kafka_servers import HOW_TO_GET, JARS
from tests.gateways.kafka.reference.brokers import our_node, real_kafka
from tests.gateways.kafka.reference.steps import WEIGHTS, Example
from tests.seeds import seeds_of_run

from quorate.codecs.kafka.requests import APIS

pytestmark = [pytest.mark.system, pytest.mark.skipif(not JARS.is_dir(), reason=HOW_TO_GET)]
STEPS = 120
NOT_DRAWN = {"SaslHandshake", "SaslAuthenticate", "ApiVersions", "WriteTxnMarkers"}
"""Each connection uses the first three. For the last one, see the manual's list of differences."""


@pytest.fixture(scope="module")
def addresses(tmp_path_factory):
    with (
        our_node(tmp_path_factory.mktemp("ours")) as ours,
        real_kafka(tmp_path_factory.mktemp("kafka")) as theirs,
    ):
        yield ours, theirs


def run_examples(addresses, count):
    """Return how often each API was answered with each code."""
    seen = Counter()
    for seed in seeds_of_run(count):
        random, log = Random(seed), [f"the example with the seed {seed}:"]
        # An example lacks some kinds of steps, so that the others meet more often.
        share = random.choice((0.4, 0.7, 1))
        kinds = [each for each in WEIGHTS if random.random() < share]
        example = Example(addresses, seen, log.append, seed)
        try:
            for step in random.choices(kinds, [WEIGHTS[each] for each in kinds], k=STEPS):
                example.take(step, random.random())
        except Exception as error:
            error.add_note("\n".join(each[:600] for each in log))
            raise
        finally:
            example.close()
    return seen


@pytest.mark.slow
def test_drawn_requests_get_the_same_answers(addresses):
    run_examples(addresses, 4)


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_twenty_thousand_drawn_steps_get_the_same_answers(addresses):
    seen = run_examples(addresses, 20_000 // STEPS)
    for api in APIS.values():
        name = api.read.__name__.removesuffix("Request")
        # Kafka 4 has dropped the first versions of Produce, and we refuse their batches.
        versions = range(3 if name == "Produce" else api.first, api.last + 1)
        assert name in NOT_DRAWN or all(seen[name, "version", each] for each in versions), name
    codes = {each[1] for each in seen if len(each) == 2}
    assert codes >= {1, 3, 12, 22, 25, 27, 29, 30, 36, 40, 44, 45, 47, 48, 68, 90, 100, 120}
