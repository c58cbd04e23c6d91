"""Encodes the key columns of each row as one byte string. These strings sort like the rows.

Each value begins with a byte that tells nulls from values. Then follow the bytes of the value:
integers with the highest byte first and the sign bit inverted, floats as integers in the same
order, and text with an end mark that sorts before all other text. For descending keys, the bytes of
the value are inverted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from quorate.sorting.formats import Key
from quorate.sorting.rows.row_hashes import Bytes
from quorate.sorting.rows.strings import LARGE, binary_array, data_of, offsets_of, span_of

Unsigned = npt.NDArray[np.unsignedinteger[Any]]
KEY: Final = pa.field("key", LARGE)
"""The column with the encoded keys."""
NULL_FIRST: Final = 0
VALUE: Final = 1
NULL_LAST: Final = 2
SIGN: Final = 0x80
INTEGER_BYTES: Final = 8
NUL: Final = b"\0"
ESCAPED_NUL: Final = b"\0\1"
END: Final = b"\0\0"


class UnsortableError(Exception):
    """Values of this type have no order. The message is the name of the type."""


def encode(columns: Sequence[pa.Array], keys: Sequence[Key]) -> pa.LargeBinaryArray:
    """Return the encoded keys of rows. None of them is the beginning of another.

    As in Python, -0.0 equals 0.0. All NaN are equal, and greater than any number.
    """
    parts: list[Bytes | pa.LargeBinaryArray] = []
    for column, key in zip(columns, keys, strict=True):
        array = plain(column)
        parts.append(null_marks(array, key).reshape(-1, 1))
        make = _texts if is_text(array.type) else octets
        parts.append(make(array, descending=key.descending))
    return _joined(parts)


def null_marks(array: pa.Array, key: Key) -> Bytes:
    """Return for each value the byte that tells nulls from values, and sorts them first or last."""
    found = np.full(len(array), VALUE, np.uint8)
    if array.null_count:
        missing = array.is_null().to_numpy(zero_copy_only=False)
        found[missing] = NULL_FIRST if key.nulls_first else NULL_LAST
    return found


def plain(array: pa.Array) -> pa.Array:
    """Return the values of an array without its extension type or dictionary."""
    if isinstance(array, pa.ExtensionArray):
        array = array.storage
    if pa.types.is_dictionary(array.type):
        array = array.dictionary_decode()
    return array


def is_text(kind: pa.DataType) -> bool:
    """Return whether the values are text or bytes of any length."""
    return kind.id in _VARIABLE_LENGTH


def numbers(array: pa.Array, *, descending: bool) -> Unsigned | None:
    """Return values of up to 8 bytes as unsigned integers in the same order, and nulls as zero.

    Returns None for larger values, and for fixed-size bytes. Raises UnsortableError.
    """
    kind = array.type
    if pa.types.is_boolean(kind):
        array = array.cast(pa.uint8())
    elif not any(is_kind(kind) for is_kind in _FIXED_LENGTH):
        raise UnsortableError(str(kind))
    width = array.type.bit_width // 8
    if pa.types.is_fixed_size_binary(kind) or width > INTEGER_BYTES:
        return None
    values: Unsigned
    if pa.types.is_floating(kind):
        values = _as_integers(
            np.frombuffer(array.buffers()[1], f"f{width}", len(array), array.offset * width)
        )
    else:
        values = np.frombuffer(array.buffers()[1], f"u{width}", len(array), array.offset * width)
    turned = 0 if pa.types.is_unsigned_integer(array.type) else 1 << 8 * width - 1
    if descending:
        turned ^= (1 << 8 * width) - 1
    values = np.bitwise_xor(values, values.dtype.type(turned))
    if array.null_count:
        values[array.is_null().to_numpy(zero_copy_only=False)] = 0
    return values


def _as_integers(floats: npt.NDArray[np.floating[Any]]) -> Unsigned:
    """Return floats as signed integers in the same order. The array has an unsigned type."""
    # Adding zero makes -0.0 positive.
    numbers = floats + floats.dtype.type(0)
    missing = np.isnan(numbers)
    if missing.any():
        numbers[missing] = np.nan
    integers = numbers.view(f"i{floats.itemsize}")
    integers ^= (integers >> (8 * floats.itemsize - 1)) & np.iinfo(integers.dtype).max
    unsigned: Unsigned = integers.view(f"u{floats.itemsize}")
    return unsigned


def octets(array: pa.Array, *, descending: bool) -> Bytes:
    """Return the bytes of each value, in the order of the values. All have the same length."""
    if pa.types.is_null(array.type):
        return np.zeros((len(array), 0), np.uint8)
    values = numbers(array, descending=descending)
    if values is not None:
        width = values.dtype.itemsize
        big = values.astype(values.dtype.newbyteorder(">"))
        return big.view(np.uint8).reshape(len(values), width)
    width = array.type.bit_width // 8
    data = np.frombuffer(array.buffers()[1], np.uint8, len(array) * width, array.offset * width)
    rows = data.reshape(-1, width)
    if not pa.types.is_fixed_size_binary(array.type):
        rows = rows[:, ::-1] ^ np.array([SIGN] + [0] * (width - 1), np.uint8)
    if descending:
        rows = ~rows
    if array.null_count:
        rows = np.where(array.is_null().to_numpy(zero_copy_only=False)[:, None], 0, rows)
    return rows


def _texts(array: pa.Array, *, descending: bool) -> pa.LargeBinaryArray:
    texts = array.cast(LARGE).fill_null(b"")
    begin, end = span_of(texts)
    if not data_of(texts)[begin:end].all():
        texts = pc.replace_substring(texts, NUL, ESCAPED_NUL)
    texts = pc.binary_join_element_wise(texts, pa.scalar(END, LARGE), pa.scalar(b"", LARGE))
    if descending:
        texts = binary_array(~data_of(texts), offsets_of(texts))
    return texts


def _joined(parts: list[Bytes | pa.LargeBinaryArray]) -> pa.LargeBinaryArray:
    """Join the parts of each row into one byte string."""
    arrays: list[pa.LargeBinaryArray] = []
    fixed: list[Bytes] = []
    for part in [*parts, None]:
        if isinstance(part, np.ndarray):
            fixed.append(part)
            continue
        if fixed:
            rows = np.hstack(fixed)
            offsets = np.arange(len(rows) + 1, dtype=np.int64) * rows.shape[1]
            arrays.append(binary_array(rows.reshape(-1), offsets))
            fixed = []
        if part is not None:
            arrays.append(part)
    if len(arrays) == 1:
        return arrays[0]
    return pc.binary_join_element_wise(*arrays, pa.scalar(b"", LARGE))


_VARIABLE_LENGTH: Final = frozenset(
    kind.id
    for kind in (
        *(pa.string(), pa.large_string(), pa.string_view()),
        *(pa.binary(), pa.large_binary(), pa.binary_view()),
    )
)
_FIXED_LENGTH: Final = (
    pa.types.is_integer,
    pa.types.is_floating,
    pa.types.is_decimal,
    pa.types.is_temporal,
    pa.types.is_fixed_size_binary,
)
