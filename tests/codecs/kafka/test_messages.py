"""Every offered version of every message is what kafka-python's codec writes and reads."""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Iterator
from itertools import count
from typing import Any

import msgspec
import pytest
from tests.codecs.kafka.other_codec import class_of, decode_response, encode_request

from quorate.codecs.kafka import responses
from quorate.codecs.kafka.frames import (
    UNCOPIED_BYTES,
    RequestHeader,
    decode_request,
    encode_response,
)
from quorate.codecs.kafka.requests import APIS
from quorate.codecs.kafka.wire import ELEMENTS_MAX

NAMES = {key: api.read.__name__.removesuffix("Request") for key, api in APIS.items()}
KEYS = pytest.mark.parametrize("key", APIS, ids=NAMES.values())


def sample(kind: Any, version: int, numbers: Iterator[int]) -> dict[str, Any]:
    """Return a value for each field of a version. They differ, so that a swap shows."""

    def value(field: Any, name: str) -> Any:
        number = next(numbers) % 100 + 1
        if name.startswith("[]"):
            return [value(field, name[2:]) for _ in range(2)]
        if field.is_struct_array():
            return sample(field.data_class, version, numbers)
        texts = {"string": "é" * number, "bytes": b"b" * 2 * number, "records": b"r" * number}
        texts["uuid"] = bytes([number]) * 16
        return texts.get(name, True if name == "bool" else number)

    fields = kind._struct.untagged_fields(version)
    return {ours(each.name): value(each, each._json["type"]) for each in fields}


def ours(name: str) -> str:
    return name.replace("_v3_and_below", "").replace("v3_and_below_", "")


def within(found: Any, expected: Any) -> Any:
    """Return the fields of `found` that `expected` has."""
    if isinstance(expected, dict):
        return {name: within(getattr(found, name), value) for name, value in expected.items()}
    if isinstance(expected, list):
        return [within(*pair) for pair in zip(found, expected, strict=True)]
    return found


def versions_of(key: int) -> range:
    return range(APIS[key].first, APIS[key].last + 1)


def request_of(key: int, version: int) -> tuple[dict[str, Any], bytes]:
    values = sample(class_of(f"{NAMES[key]}Request"), version, count())
    return values, encode_request(NAMES[key], version, 7, values)[4:]


@KEYS
def test_requests_are_read_as_they_were_written(key: int) -> None:
    for version in versions_of(key):
        values, frame = request_of(key, version)
        header, request = decode_request(frame)
        assert header == (key, version, 7, "test")
        assert within(request, values) == values


@KEYS
def test_responses_are_written_as_the_other_codec_does(key: int) -> None:
    name = NAMES[key]
    for version in versions_of(key):
        values = sample(class_of(f"{name}Response"), version, count())
        if name == "ApiVersions":
            values["error_code"] = 0  # with an error, it is read as version 0
        response = msgspec.convert(values, getattr(responses, f"{name}Response"))
        frame = b"".join(encode_response(RequestHeader(key, version, 7, ""), response))
        theirs = decode_response(name, version, frame[4:])
        if name != "ApiVersions" or version < 3:  # it leaves out the tags that have their default
            assert bytes(theirs.encode(header=True, framed=True)) == frame
        for field, value in theirs.to_dict(json=False).items():
            if field == "throttle_time_ms":
                assert value == 0
            elif isinstance(value, int | str) and ours(field) in values.keys() & set(dir(response)):
                assert value == values[ours(field)]


@KEYS
def test_a_request_that_is_cut_off_or_has_absurd_lengths_raises_value_error(key: int) -> None:
    for version in (APIS[key].first, APIS[key].last):
        _, frame = request_of(key, version)
        for at in range(0, len(frame), 1 + len(frame) // 150):
            with pytest.raises(ValueError, match="truncated"):
                decode_request(frame[:at])
            for absurd in (b"\x7f\xff\xff\xff", b"\xff" * 6):
                with contextlib.suppress(ValueError):
                    decode_request(frame[:at] + absurd + frame[at + len(absurd) :])


def test_the_elements_of_all_arrays_of_a_request_are_limited() -> None:
    head = struct.pack(">hhih", 3, 1, 0, -1)
    names = bytes(2 * ELEMENTS_MAX + 2)
    decode_request(head + ELEMENTS_MAX.to_bytes(4) + names)
    with pytest.raises(ValueError, match="elements"):
        decode_request(head + (ELEMENTS_MAX + 1).to_bytes(4) + names)


def test_unknown_tagged_fields_are_skipped() -> None:
    frame = encode_request("ListGroups", 4, 0, {"states_filter": ["Stable"]})[4:]
    assert decode_request(frame[:-1] + b"\x01\x09\x02ab")[1].states_filter == ["Stable"]


@pytest.mark.parametrize("version", [4, 12])
def test_large_records_are_not_copied_into_their_frame(version: int) -> None:
    records = [b"a" * UNCOPIED_BYTES, b"small", b"b" * UNCOPIED_BYTES]
    partitions = [responses.PartitionData(at, records=each) for at, each in enumerate(records)]
    topic = responses.FetchableTopicResponse("topic", partitions=partitions)
    header = RequestHeader(1, version, 7, "")
    parts = encode_response(header, responses.FetchResponse(responses=[topic]))
    assert parts[1] is records[0]
    assert parts[3] is records[2]
    frame = b"".join(parts)
    assert int.from_bytes(frame[:4]) == len(frame) - 4
    (theirs,) = decode_response("Fetch", version, frame[4:]).responses
    assert [bytes(each.records) for each in theirs.partitions] == records


def test_only_api_versions_may_have_a_version_that_is_not_offered() -> None:
    header, _ = decode_request(struct.pack(">hhih", 18, 99, 5, -1))
    (frame,) = encode_response(header, responses.ApiVersionsResponse(35))
    assert decode_response("ApiVersions", 0, frame[4:]).error_code == 35
    for key, version in ((3, 99), (3, -1), (999, 0)):
        with pytest.raises(ValueError, match="not supported"):
            decode_request(struct.pack(">hhih", key, version, 5, -1))
