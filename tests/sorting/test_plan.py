"""A plan stays within the memory, whatever the size of the input."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.errors import ConfigurationError
from quorate.sorting import Lines, Records
from quorate.sorting.formats import Format
from quorate.sorting.plan import MIB, PROCESS_BYTES, SAMPLES_MAX, Input, cost, make_plan

GIB = 1 << 30


@given(
    st.sampled_from([Lines(), Records(), Records(8, 0, 8), Records(1 << 20, 0, 4096)]),
    st.integers(1, 1 << 42),
    st.integers(256 * MIB, 64 * GIB),
    st.integers(1, 64),
)
def test_workers_share_the_memory_and_runs_fit(
    kind: Format, size: int, memory: int, workers: int
) -> None:
    if isinstance(kind, Records):
        size += -size % kind.size
    plan = make_plan(kind, [Input("in", size, 0)], memory, workers)
    assert 1 <= plan.workers <= workers
    process = PROCESS_BYTES[type(kind)]
    assert PROCESS_BYTES[Records] + plan.workers * (process + plan.budget) <= memory
    rows = plan.run_size // kind.size if isinstance(kind, Records) else 0
    assert cost(plan.run_size, rows) <= plan.budget
    runs = -(-size // plan.run_size)
    assert plan.samples * size // plan.run_size <= SAMPLES_MAX + runs


def test_too_little_memory_is_refused_with_the_needed_amount() -> None:
    inputs = [Input("in", 10 * GIB, 0)]
    with pytest.raises(ConfigurationError, match=r"needs at least (\d+) MiB of memory") as raised:
        make_plan(Lines(), inputs, 64 * MIB, 2)
    least = int(str(raised.value).split(" needs at least ")[1].split()[0])
    assert make_plan(Lines(), inputs, least * MIB, 2).workers == 1
    with pytest.raises(ConfigurationError, match="must be at least 1, not 0"):
        make_plan(Lines(), inputs, GIB, 0)
