"""The same requests get the same answers from our gateway as from a real MinIO."""

from __future__ import annotations

import re
from collections import Counter
from functools import partial
from pathlib import Path

import pytest
from tests.files.objects.servers import SECRET
from tests.gateways.s3.gateway import serving
from tests.gateways.s3.reference.differences import EDITS, differs, listed
from tests.gateways.s3.reference.steps import STEPS, run_example
from tests.seeds import seeds_of_run

pytestmark = pytest.mark.system


@pytest.fixture
def run(shared_servers):
    """Give a function that runs the example of a seed. Its buckets stay until the test ends."""
    minio = shared_servers.minio()
    with serving(secret=SECRET) as ours:
        yield partial(run_example, (ours.address, minio), lambda e: ours.run(ours.files.remove(e)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds_of_run(16))
def test_drawn_requests_get_the_same_answers(run, seed):
    run(Counter(), seed)


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_twenty_thousand_drawn_steps_get_the_same_answers(run):
    seen = Counter()
    for seed in seeds_of_run(20_000 // STEPS, first=16):
        run(seen, seed)
    assert {each[1] for each in seen} >= {
        *(200, 204, 206, 304, "BadDigest", "BucketNotEmpty", "EntityTooSmall", "InvalidPart"),
        *("InvalidPartOrder", "InvalidRange", "InvalidTag", "MethodNotAllowed", "NoSuchBucket"),
        *("NoSuchKey", "NoSuchUpload", "NoSuchVersion", "PreconditionFailed"),
        *("AccessDenied", "InvalidBucketState", "InvalidRetentionPeriod"),
    }


def test_the_manual_lists_exactly_the_differences_that_are_overlooked():
    sources = "".join(each.read_text() for each in Path(__file__).parent.glob("*.py"))
    used = {*EDITS, *re.findall(r'differs\(\s*"(.+?)"\s*\)', sources)}
    assert not [each for each in used if not differs(each)]
    assert not [each for each in listed() if not each.startswith(tuple(used))]
