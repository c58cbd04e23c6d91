"""Fuzz one target with atheris, or repeat the input of a finding.

Inputs that reach new branches stay in `build/explore/corpus`, and the next run starts with them.

These are findings: an error that the parser does not declare, an error in the log, a round trip
that differs, a result that depends on how the input is cut, and more than `INPUT_SECONDS` or
`MEMORY_MB` for one input. The fuzzer sees no branches inside msgspec, `re` or the compression
libraries, so it searches these blindly.
"""

from __future__ import annotations

import argparse
import gc
import os
import resource
import sys
from hashlib import sha1
from importlib import import_module
from itertools import chain
from pathlib import Path
from random import Random
from types import FunctionType
from typing import Final

from tests.fuzz.mutations import with_long_run, with_odd_numbers, with_odd_value
from tests.fuzz.target import Target
from tools.units import FUZZ_TARGETS, ROOT

MEMORY_MB: Final = 512
INPUT_BYTES: Final = 64 * 1024
"""As much as a client may send before it logs in."""
INPUT_SECONDS: Final = 5
"""An input that takes longer counts as a hang."""


def fuzz(name: str, target: Target, seconds: int) -> None:
    import atheris

    seeds = target.seeds()

    def mutate(data: bytes, most: int, seed: int) -> bytes:
        random = Random(seed)
        chance = random.random()
        if chance < 0.25:
            # libFuzzer neglects a parser without branches in Python, such as a regular expression.
            data = random.choice(random.choice(seeds))
        if chance < 0.02:
            return with_long_run(data, most, random)
        change = random.choices((with_odd_value, with_odd_numbers, None), (4, 1, 5))[0]
        changed = change and change(data, random)
        # With a mutator of our own, libFuzzer does not let inputs grow slowly.
        return (changed or atheris.Mutate(data, min(most, len(data) + 64)))[:most]

    corpus = ROOT / "build/explore/corpus" / name
    corpus.mkdir(parents=True, exist_ok=True)
    for seed in chain(*seeds):
        (corpus / sha1(seed).hexdigest()).write_bytes(seed)
        target.run(seed)  # it may import more modules
    # Not while importing: that would take long for the many modules that parse nothing.
    for each in gc.get_objects():
        if type(each) is FunctionType and str(each.__module__).startswith(target.modules):
            atheris.instrument_func(each)
    print(f"To repeat a finding: python -m tests.fuzz.run {name} --input FILE", flush=True)
    options = {
        "max_total_time": seconds,
        "seed": os.environ.get("QUORATE_TEST_SEED", "0"),
        "max_len": INPUT_BYTES,
        "timeout": INPUT_SECONDS,
        "rss_limit_mb": MEMORY_MB,
        "artifact_prefix": ROOT / f"build/explore/fuzz-{name}-",
        "report_slow_units": 1,
        "print_final_stats": 1,
    }
    flags = [f"-{option}={value}" for option, value in options.items()]
    atheris.Setup([sys.argv[0], *flags, str(corpus)], target.run, custom_mutator=mutate)
    atheris.Fuzz()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.run", description=__doc__)
    parser.add_argument("target", choices=FUZZ_TARGETS)
    parser.add_argument("--seconds", type=int, default=300, help="default: 300")
    parser.add_argument("--input", type=Path, help="run only this file, without the fuzzer")
    parsed = parser.parse_args()
    target = import_module(f"tests.fuzz.targets.{parsed.target}").TARGET
    # libFuzzer looks at the memory once a second, and sees single allocations only with a
    # sanitizer. Under this limit, a huge one raises MemoryError at once.
    resource.setrlimit(resource.RLIMIT_DATA, (2 * MEMORY_MB << 20,) * 2)
    if parsed.input:
        target.run(parsed.input.read_bytes())
    else:
        fuzz(parsed.target, target, parsed.seconds)


if __name__ == "__main__":
    main()
