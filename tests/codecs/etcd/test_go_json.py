"""The exact JSON parser: where values end, and Go's error texts."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.codecs.etcd.go_json import (
    DEPTH_MAX,
    IncompleteValue,
    check_one_value,
    next_value,
    quoted,
    values,
)
from quorate.errors import InvalidRequest

documents = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=10,
)
spaces = st.text(" \t\r\n").map(str.encode)


@pytest.mark.slow
@given(
    st.lists(st.tuples(documents.filter(lambda each: not isinstance(each, int | float)), spaces))
)
def test_several_values_in_a_row_are_separated(written: list[tuple[object, bytes]]) -> None:
    texts = [json.dumps(document).encode() for document, _ in written]
    body = b"".join(text + space for text, (_, space) in zip(texts, written, strict=True))
    assert list(values(body)) == texts


@given(
    st.binary()
    | st.text(r'{}[]",:\u0123tfn.-+eE ').map(str.encode)
    | documents.map(json.dumps).map(str.encode)
)
def test_it_accepts_the_same_json_as_other_parsers(body: bytes) -> None:
    try:
        msgspec.json.decode(body, type=msgspec.Raw)
    except msgspec.DecodeError:
        with pytest.raises(InvalidRequest):
            check_one_value(body)
    else:
        check_one_value(body)


@given(documents.map(json.dumps).map(str.encode), st.data())
def test_a_truncated_value_is_incomplete_and_not_invalid(text: bytes, data: st.DataObject) -> None:
    text = b"[" + text + b"]"
    cut = data.draw(st.integers(1, len(text) - 1))
    with pytest.raises(IncompleteValue, match=r"^unexpected EOF$"):
        next_value(text[:cut])
    with pytest.raises(InvalidRequest):
        check_one_value(text[:cut])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (b"[1", "unexpected end of JSON input"),
        (b'"a', "unexpected end of JSON input"),
        (b"-", "invalid character ' ' in numeric literal"),
        (b"1.", "invalid character ' ' after decimal point in numeric literal"),
        (b"tru", "invalid character ' ' in literal true (expecting 'e')"),
        (b'"\\u12', "invalid character ' ' in \\u hexadecimal character escape"),
    ],
)
def test_a_truncated_value_is_reported_as_by_go(text: bytes, words: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        check_one_value(text)
    assert str(caught.value) == words


def test_only_spaces_are_no_value() -> None:
    assert next_value(b"") is None
    assert next_value(b" \n") is None
    assert next_value(b"1 ", 1) is None
    with pytest.raises(InvalidRequest, match=r"^unexpected end of JSON input$"):
        check_one_value(b" ")


def test_bytes_after_a_value_are_checked_only_for_single_values() -> None:
    assert next_value(b' {"a":1}x') == (1, 8)
    with pytest.raises(InvalidRequest, match=r"^invalid character 'x' after top-level value$"):
        check_one_value(b'{"a":1} x')


def test_values_before_an_invalid_one_are_returned() -> None:
    found = values(b'{"a":1} 2 x')
    assert [next(found), next(found)] == [b'{"a":1}', b"2"]
    with pytest.raises(InvalidRequest, match="looking for beginning of value"):
        next(found)


def test_deep_nesting_does_not_break_the_parser() -> None:
    deep = b"[" * DEPTH_MAX + b"]" * DEPTH_MAX
    assert next_value(deep) == (0, len(deep))
    with pytest.raises(InvalidRequest, match=r"^exceeded max depth$"):
        next_value(b"[" + deep + b"]")


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ('"a"', r'"\"a\""'),
        ("a\\b", r'"a\\b"'),
        ("é\u00a0", r'"é\u00a0"'),
        ("\n\x01\x7f", r'"\n\x01\u007f"'),
        ("\U000e0001", r'"\U000e0001"'),
        ("it's", '"it\'s"'),
    ],
)
def test_text_is_quoted_as_by_go(text: str, shown: str) -> None:
    assert quoted(text) == shown
