"""All steps that an example can take, and how often it takes each."""

from __future__ import annotations

import uuid
from contextlib import closing
from random import Random

from tests.gateways.s3.reference.bucket_steps import BucketSteps
from tests.gateways.s3.reference.comparison import Comparison
from tests.gateways.s3.reference.lock_steps import LockSteps
from tests.gateways.s3.reference.object_steps import ObjectSteps
from tests.gateways.s3.reference.upload_steps import UploadSteps

STEPS = 80
WEIGHTS = {
    "objects.put": 16,
    "objects.put_an_impossible_key": 0.3,
    "objects.get": 12,
    "objects.get_attributes": 1,
    "objects.copy": 5,
    "objects.delete": 7,
    "objects.delete_many": 2,
    "objects.remove_as_a_file": 3,
    "objects.tag": 4,
    "bucket.set_versioning": 1,
    "bucket.describe": 1,
    "bucket.ask_a_missing_bucket": 0.5,
    "bucket.tag": 1,
    "bucket.list_objects": 4,
    "bucket.list_objects_v2": 6,
    "bucket.list_versions": 7,
    "bucket.delete_if_empty": 1,
    "uploads.create": 1,
    "uploads.send_part": 5,
    "uploads.copy_part": 2,
    "uploads.list_parts": 1,
    "uploads.list_uploads": 1,
    "uploads.complete": 3,
    "uploads.abort": 0.5,
    "locks.configure": 1,
    "locks.retain": 3,
    "locks.hold": 2,
    "locks.describe": 2,
}


class Example:
    """A new bucket on both servers."""

    def __init__(self, both, remove_file):
        self.both = both
        self.objects = ObjectSteps(both, remove_file)
        self.uploads = UploadSteps(both, self.objects)
        self.bucket = BucketSteps(both, self.objects, self.uploads)
        self.locks = LockSteps(both, self.objects, self.uploads)
        self.bucket.create(with_lock=both.random.random() < 0.3)
        if both.random.random() < 0.4:
            self.bucket.set_versioning("Enabled")

    def take(self, step, seed):
        """Take a step. The seed decides its arguments."""
        self.both.random = Random(seed)
        part, name = step.split(".")
        getattr(getattr(self, part), name)()


def run_example(addresses, remove_file, seen, seed):
    random, log = Random(seed), [f"the example with the seed {seed}:"]
    # An example lacks some kinds of steps, so that the others meet more often.
    share = random.choice((0.4, 0.7, 1))
    kinds = [each for each in WEIGHTS if random.random() < share or each == "objects.put"]
    with closing(Comparison(addresses, f"like-{uuid.uuid4().hex}", seen, log.append)) as both:
        both.random = Random(seed)
        try:
            example = Example(both, remove_file)
            for step in random.choices(kinds, [WEIGHTS[each] for each in kinds], k=STEPS):
                example.take(step, random.random())
            example.bucket.list_everything()
        except Exception as error:
            error.add_note("\n".join(each[:600] for each in log))
            raise
