"""Generates the records of the sort benchmark, like its gensort, and records with harder keys.

A record of gensort 1.5 has ten slices of ten bytes. The first slice is the key. Each slice contains
the upper bytes of a number from a 128-bit linear congruential generator, changed by the mask of the
slice. The next record begins one number later. The constants are published by the sort benchmark
(sortbenchmark.org). The generator can skip ahead, so any range of records can be made separately.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import BinaryIO, Final

import numpy as np
import numpy.typing as npt

from quorate.sorting.formats import Records
from quorate.sorting.report import OnProgress
from quorate.sorting.rows.row_hashes import Bytes

Integers = npt.NDArray[np.uint64]
FACTOR: Final = 0x2360ED051FC65DA44385DF649FCCF645
ADDEND: Final = 0x4A696D47726179524950202020202001
MODULUS: Final = 1 << 128
LOW: Final = np.uint64(0xFFFFFFFF)
HALF: Final = np.uint64(32)
BLOCK: Final = 1 << 15
RECORD: Final = Records()
SLICE: Final = 10
MASKS: Final = np.frombuffer(
    bytes.fromhex(
        "00000000000000000000 f0e8e4e2e1d8d4d2d1cc cac9c6c5c3b8b4b2b1ac aaa9a6a5a39c9a999695"
        "938e8d8b87787472716c 6a696665635c5a595655 534e4d4b473c3a393635 332e2d2b271e1d1b170f"
        "c8c4c2c1989492918ce0 170f332e2d2b271e1d1b"
    ),
    np.uint8,
).reshape(-1, SLICE)
ZIPF_KEYS: Final = 1 << 20
"""The number of distinct keys. The n-th key is drawn in proportion to 1/n."""


def generate(file: BinaryIO, first: int, count: int, keys: str, on_progress: OnProgress) -> None:
    """Write records `first` to `first + count - 1`; `keys` names one of KEYS."""
    factors, addends = _steps(BLOCK + len(MASKS) - 1)
    for done in range(0, count, BLOCK):
        size = min(BLOCK, count - done)
        high, low = _advance(_skip(first + done), factors, addends)
        slices = np.hstack((_big_endian(high), _big_endian(low)[:, : SLICE - 8]))
        rows = np.hstack([slices[place : place + size] ^ mask for place, mask in enumerate(MASKS)])
        numbers = np.arange(first + done, first + done + size, dtype=np.uint64)
        KEYS[keys](rows, high[:size], numbers, first + count)
        file.write(rows.data)
        on_progress("records", (done + size) * RECORD.size, count * RECORD.size)


def _big_endian(values: Integers) -> Bytes:
    return values.astype(">u8").view(np.uint8).reshape(-1, 8)


def _steps(count: int) -> tuple[tuple[Integers, Integers], tuple[Integers, Integers]]:
    """Return the factors and addends that skip 1, 2, ... `count` steps."""
    factors, addends = [FACTOR], [ADDEND]
    for _ in range(count - 1):
        factors.append(factors[-1] * FACTOR % MODULUS)
        addends.append((addends[-1] * FACTOR + ADDEND) % MODULUS)
    return _halves(factors), _halves(addends)


def _halves(values: list[int]) -> tuple[Integers, Integers]:
    both = np.frombuffer(b"".join(value.to_bytes(16, "big") for value in values), ">u8")
    return both[::2].astype(np.uint64), both[1::2].astype(np.uint64)


def _skip(count: int) -> int:
    """Return the generator's state after `count` steps from zero."""
    state, factor, addend = 0, FACTOR, ADDEND
    while count:
        if count & 1:
            state = (state * factor + addend) % MODULUS
        addend = (addend * factor + addend) % MODULUS
        factor = factor * factor % MODULUS
        count >>= 1
    return state


def _advance(
    state: int, factors: tuple[Integers, Integers], addends: tuple[Integers, Integers]
) -> tuple[Integers, Integers]:
    """Return the upper and lower halves of `state * factor + addend` for each step."""
    state_high, state_low = np.uint64(state >> 64), np.uint64(state & 0xFFFFFFFFFFFFFFFF)
    high, low = factors
    # The product of two lower halves has 128 bits, made of four products of 32-bit parts.
    a_high, a_low = low >> HALF, low & LOW
    b_high, b_low = state_low >> HALF, state_low & LOW
    middle = a_high * b_low + (a_low * b_low >> HALF)
    other = a_low * b_high + (middle & LOW)
    carried = a_high * b_high + (middle >> HALF) + (other >> HALF)
    product_low = low * state_low
    product_high = carried + high * state_low + low * state_high
    total_low = product_low + addends[1]
    return product_high + addends[0] + (total_low < product_low), total_low


def _set_keys(rows: Bytes, values: Integers) -> None:
    rows[:, :2] = 0
    rows[:, 2:10] = _big_endian(values)


def _uniform(_rows: Bytes, _random: Integers, _numbers: Integers, _end: int) -> None:
    """Leave the keys as gensort makes them."""


def _zipf(rows: Bytes, random: Integers, _numbers: Integers, _end: int) -> None:
    # The inverse of a distribution in which the n-th key is drawn in proportion to 1/n.
    drawn = np.exp(random / 2.0**64 * np.log(ZIPF_KEYS)).astype(np.uint64)
    _set_keys(rows, drawn * np.uint64(0x9E3779B97F4A7C15))


def _two(rows: Bytes, random: Integers, _numbers: Integers, _end: int) -> None:
    _set_keys(rows, random >> np.uint64(63))


def _equal(rows: Bytes, random: Integers, _numbers: Integers, _end: int) -> None:
    _set_keys(rows, np.zeros_like(random))


def _ascending(rows: Bytes, _random: Integers, numbers: Integers, _end: int) -> None:
    _set_keys(rows, numbers)


def _descending(rows: Bytes, _random: Integers, numbers: Integers, end: int) -> None:
    _set_keys(rows, np.uint64(end) - numbers)


KEYS: Final[dict[str, Callable[[Bytes, Integers, Integers, int], None]]] = {
    "uniform": _uniform,
    "zipf": _zipf,
    "two": _two,
    "equal": _equal,
    "ascending": _ascending,
    "descending": _descending,
}
