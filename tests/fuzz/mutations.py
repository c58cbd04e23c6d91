"""Changes that libFuzzer's own would hardly ever make.

MessagePack and JSON are decoded in C, where the fuzzer sees no branches, so few of its changes stay
well formed. It also finds no long runs, which show deep recursion and quadratic time, and seldom a
huge count beside a negative length.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec
from tests.fuzz.target import SEPARATOR

ODD_VALUES: Final = (
    *(None, True, 0, -1, 2, 0.5, 1e308, 2**31, 2**63 - 1, 2**63, -(2**63), 2**64 - 1),
    *("", "\0", "é", b"", b"\xff", [], [[]], {}, {"": None}),
)
_NOT_DECODABLE: Final = {
    msgspec.msgpack: (b"\xa1\xff", b"\xdd\xff\xff\xff\xff", b"\x91" * 3000 + b"\0"),
    msgspec.json: (b'"\xff"', b'"\\ud800"', b"NaN", b"9" * 5000, b"[" * 3000 + b"]" * 3000),
}


def with_odd_value(data: bytes, random: Random) -> bytes | None:
    """Change one value in a part of an input. Return None if that is no MessagePack or JSON."""
    parts = data[1:].split(SEPARATOR)
    place = random.randrange(len(parts))
    for codec, raw in _NOT_DECODABLE.items():
        with suppress(ValueError, TypeError, RecursionError):
            odd = random.choice((*ODD_VALUES, *map(msgspec.Raw, raw)))
            parts[place] = codec.encode(_changed(codec.decode(parts[place]), odd, random))
            return data[:1] + SEPARATOR.join(parts)
    return None


def _changed(value: Any, odd: object, random: Random) -> object:
    if not isinstance(value, list | dict) or not value or random.random() < 0.1:
        return odd
    key = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
    chance = random.random()
    if chance < 0.05:
        del value[key]
    elif chance < 0.1 and isinstance(value, list):
        value.append(value[key])
    elif chance < 0.1:
        value["unknown"] = odd
    else:
        value[key] = _changed(value[key], odd, random)
    return value


def with_odd_numbers(data: bytes, random: Random) -> bytes:
    """Overwrite what looks like a length or a count, and perhaps the next one too."""
    small = [at for at in range(1, min(len(data), 1000)) if data.startswith(b"\0\0\0", at)]
    size = random.choice((4, 4, 8))
    highest = 2 ** (8 * size - 1) - 1
    numbers = random.choices((highest, highest, -highest - 1, -1, -2, -4, -8), k=2)
    odd = b"".join(each.to_bytes(size, signed=True) for each in numbers[random.randrange(2) :])
    at = random.choice(random.choice((small, None)) or range(len(data) + 1))
    return data[:at] + odd + data[at + len(odd) :]


def with_long_run(data: bytes, most: int, random: Random) -> bytes:
    """Repeat a few bytes of an input very often, mostly punctuation. The input may end there."""
    marks = [at for at in range(len(data)) if not data[at : at + 1].isalnum()]
    at = random.choice(random.choice((marks, marks, None)) or range(len(data)))
    repeated = data[at : at + random.choice((1, 1, 1, 2, 3, 8))]
    size = min(random.choice((300, 5000, most)), most - len(data))
    return data[:at] + repeated * (size // len(repeated)) + random.choice((data[at:], b""))
