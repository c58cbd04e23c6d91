"""One response of a scan is limited, and the following ones bring the rest."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from quorate.dht.requests import Found, KeysScanned, MapResponse, ScanKeys, Version
from quorate.dht.server.pieces import RESPONSE_BYTES, PiecewiseRead
from quorate.dht.server.scans import KEYS_MAX, Listed, PartitionScan, Read, size_of
from quorate.protocol.leaderless import Ending, MapConsistency
from quorate.protocol.leaderless.step import Result

PARTITIONS = 50


def scan(cells_each: int, value: bytes) -> list[KeysScanned]:
    """Read a whole map as clients do; return all responses."""
    keys = [b"%06d" % number for number in range(cells_each)]

    def find(partition: int, after: bytes, limit: int, done: Listed) -> None:
        rest = [key for key in keys if key > after]
        named = tuple(partition.to_bytes(2) + key for key in rest[:limit])
        done(Ending(Result.DONE, named, more=len(rest) > limit))

    def read(named: Sequence[bytes], done: Read) -> None:
        def read_all(some: Sequence[bytes], then: Read) -> None:
            then([Found(value, Version(1, 1)) for _ in some])

        PiecewiseRead(named, read_all, size_of, RESPONSE_BYTES, done).begin(16, 256)

    told: list[MapResponse] = []
    pages = tuple((partition, b"") for partition in range(PARTITIONS))
    while pages:
        request = ScanKeys(1, MapConsistency.ONE, b"", pages)
        PartitionScan(request, find, read, told.append).begin()
        answer = told[-1]
        assert isinstance(answer, KeysScanned)
        together = zip(pages, answer.pages, strict=True)
        pages = tuple((partition, page.last) for (partition, _), page in together if page.more)
    return [answer for answer in told if isinstance(answer, KeysScanned)]


@pytest.mark.parametrize(("cells_each", "size"), [(0, 1), (3, 10), (1000, 10), (40, 200_000)])
def test_each_response_is_limited_and_all_together_have_everything(
    cells_each: int, size: int
) -> None:
    encoded_keys = 0
    for response in scan(cells_each, bytes(size)):
        count = sum(len(page.encoded_keys) for page in response.pages)
        assert count <= KEYS_MAX
        assert count * size < 2 * RESPONSE_BYTES + size
        encoded_keys += count
    assert encoded_keys == PARTITIONS * cells_each
