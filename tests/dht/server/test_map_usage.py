"""Which maps are busy."""

from __future__ import annotations

from quorate.dht.keys import PLAIN, SERIAL, encoded_key_of, map_prefix
from quorate.dht.requests import GetKeys, PutKeys, ReadSerialKey
from quorate.dht.server.map_usage import MAPS_MAX, MapUsage
from quorate.protocol.leaderless import MapConsistency
from quorate.runtime.monitoring.prometheus import samples_of


def encoded_key(name: str, key: str, kind: bytes = PLAIN) -> bytes:
    return encoded_key_of(map_prefix(name, kind), key)


def put(*encoded_keys: bytes) -> PutKeys:
    writes = tuple((each, b"x", 0, 0) for each in encoded_keys)
    return PutKeys(1, MapConsistency.QUORUM, writes)


def counts(usage: MapUsage, what: str) -> dict[str, float]:
    begin = f'quorate_map_keys_{what}_total{{map="'
    found = samples_of(usage.metrics()).items()
    return {name[len(begin) : -2]: count for name, count in found if name.startswith(begin)}


def test_keys_count_for_their_map() -> None:
    usage = MapUsage()
    long = "long " * 60
    usage.note(put(encoded_key("users", "a"), encoded_key("users", "b")))
    usage.note(put(encoded_key(long, "a")))
    usage.note(GetKeys(1, MapConsistency.QUORUM, (encoded_key("users", "a"),)))
    usage.note(ReadSerialKey(1, encoded_key("users", "a", SERIAL)))
    assert counts(usage, "written") == {"users": 2, long: 1}
    assert counts(usage, "read") == {"users": 2}


def test_mixed_requests_count_for_each_map_in_turn() -> None:
    usage = MapUsage()
    for _ in range(100):
        usage.note(put(encoded_key("a", "x"), encoded_key("b", "x")))
        usage.note(put())
    assert counts(usage, "written") == {"a": 100, "b": 100}


def test_many_maps_share_a_count() -> None:
    usage = MapUsage()
    for number in range(MAPS_MAX + 20):
        usage.note(put(encoded_key(str(number), "x")))
    found = counts(usage, "written")
    assert len(found) == MAPS_MAX + 1
    assert found[""] == 20
