"""Hashes rows. The sum of the hashes does not depend on the order of the rows.

The hash of a row is multilinear in its 32-bit words (Lemire and Kaser, "Strongly universal string
hashing is fast", 2014), with a nonlinear last step. So changes in two rows don't cancel out in the
sum, as they can with plain checksums.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

import numpy as np
import numpy.typing as npt

Bytes = npt.NDArray[np.uint8]
Integers = npt.NDArray[np.uint64]
Places = npt.NDArray[np.int64]
BATCH_BYTES: Final = 1 << 18
"""How many bytes are hashed at once: they stay in the processor's cache."""
HALF_BYTES: Final = 4
WORD_BYTES: Final = 8
BLOCK_BYTES: Final = 64
"""Texts to hash must be followed by this many bytes, with any content."""
WIDE_BYTES: Final = 256
"""Texts up to this length are hashed as a whole if they are about equally long, not in blocks."""
LONG_BYTES: Final = 8 << 10
"""Longer texts are hashed one by one."""
STEP: Final = 0x9E3779B97F4A7C15
"""Consecutive numbers differ in all their bits after a multiplication by this."""


def sum_of_hashes(rows: Bytes) -> int:
    """Return the sum of the hashes of all rows, modulo 2**64."""
    count, size = rows.shape
    weights = _weights(-(-size // HALF_BYTES))
    step = max(1, BATCH_BYTES // size)
    total = 0
    for start in range(0, count, step):
        block = rows[start : start + step]
        if size % HALF_BYTES:
            padded = np.zeros((len(block), len(weights) * HALF_BYTES), np.uint8)
            padded[:, :size] = block
            block = padded
        words = block.view("<u4").astype(np.uint64)
        total += int(mixed(np.einsum("ij,j->i", words, weights)).sum())
    return total % (1 << 64)


def sums_of_texts(padded: Bytes, offsets: Places) -> Integers:
    """Return for each text the sum of its words, each multiplied by its own factor.

    The texts lie one after the other, followed by at least BLOCK_BYTES with any content.
    """
    lengths = np.diff(offsets)
    # The length distinguishes texts that differ only in NULs at their end.
    sums = lengths.view(np.uint64) * np.uint64(STEP)
    for place in np.flatnonzero(lengths > LONG_BYTES).tolist():
        sums[place : place + 1] += _long_text(padded[offsets[place] : offsets[place + 1]])
        lengths[place] = 0
    longest = int(lengths.max(initial=0))
    width = -(-longest // WORD_BYTES) * WORD_BYTES
    # Texts can only be read as a whole if enough bytes follow the last one, which may be short.
    if width > min(WIDE_BYTES, int(lengths.min(initial=WIDE_BYTES)) + BLOCK_BYTES):
        width = BLOCK_BYTES
    step = BATCH_BYTES // max(1, width)
    for first in range(0, len(sums) if longest else 0, step):
        part = slice(first, first + step)
        _add_blocks(sums[part], padded, offsets[:-1][part], lengths[part], width)
    return sums


def _add_blocks(sums: Integers, padded: Bytes, begins: Places, lengths: Places, width: int) -> None:
    """Add the words of each text to its sum, `width` bytes at a time."""
    every = np.ndarray((len(padded) - width + 1,), f"V{width}", padded, strides=(1,))
    shortest = int(lengths.min())
    places: Places | None = None
    for start in range(0, int(lengths.max()), width):
        if start:
            longer = np.flatnonzero(lengths > start)
            begins, lengths = begins[longer], lengths[longer]
            places = longer if places is None else places[longer]
        words = every[begins + start].view("<u8").reshape(len(begins), -1)
        # No text ends before this word.
        first = min(width, max(0, shortest - start)) // WORD_BYTES
        if first < words.shape[1]:
            left = width - first * WORD_BYTES
            ends = np.minimum(lengths - (start + first * WORD_BYTES), left)
            words[:, first:] &= byte_masks(left)[ends].view("<u8").reshape(len(words), -1)
        found = _sums_of_words(words, start // WORD_BYTES)
        if places is None:
            sums += found
        else:
            sums[places] += found


def _long_text(text: Bytes) -> Integers:
    """Return the sum of the words of one text, a batch at a time."""
    total = np.zeros(1, np.uint64)
    for start in range(0, len(text), BATCH_BYTES):
        part = text[start : start + BATCH_BYTES]
        octets = np.zeros(-(-len(part) // WORD_BYTES) * WORD_BYTES, np.uint8)
        octets[: len(part)] = part
        total += _sums_of_words(octets.view("<u8").reshape(1, -1), start // WORD_BYTES)
    return total


def _sums_of_words(words: Integers, first: int) -> Integers:
    """Return the sum of each row of words. The first word has the position `first` in its text.

    The higher half of a word is combined with the lower one, since only the lower half affects all
    bits of a product.
    """
    folded = words >> np.uint64(32)
    folded ^= words
    sums: Integers = np.einsum("ij,j->i", folded, factors(first, words.shape[1]))
    return sums


@lru_cache(maxsize=1024)
def factors(first: int, count: int) -> Integers:
    """Return odd numbers, a different one for each position."""
    return np.arange(first + 1, first + count + 1, dtype=np.uint64) * np.uint64(STEP) | np.uint64(1)


@lru_cache(maxsize=BLOCK_BYTES)
def byte_masks(width: int) -> npt.NDArray[np.void]:
    """Return the masks that keep the first 0, 1, ... `width` bytes of a block."""
    octets = np.tril(np.full((width + 1, width), 255, np.uint8), -1)
    return octets.view(f"V{width}")[:, 0]


def words_from(octets: Bytes, begins: Places) -> Iterator[Integers]:
    """Yield the 8 bytes at each of these positions, then the next 8, and so on.

    The words are little-endian. After the end of `octets`, they can have any content. Two aligned
    words are read for each, which takes half the time of reading one unaligned word.
    """
    aligned = octets[: len(octets) // 8 * 8].view("<u8")
    places = begins >> 3
    right = ((begins & 7) << 3).view(np.uint64)
    left = np.uint64(64) - right
    low = aligned.take(places, mode="clip")
    while True:
        places += 1
        high = aligned.take(places, mode="clip")
        low >>= right
        # A shift by 64 bits leaves 0.
        low |= high << left
        yield low
        low = high


def mixed(hashes: Integers) -> Integers:
    """Mix all bits of each hash, in place (the end of MurmurHash3, in the public domain)."""
    for factor in (0xFF51AFD7ED558CCD, 0xC4CEB9FE1A85EC53):
        hashes ^= hashes >> np.uint64(33)
        hashes *= np.uint64(factor)
    hashes ^= hashes >> np.uint64(33)
    return hashes


@lru_cache(maxsize=4)
def _weights(count: int) -> Integers:
    """Return fixed pseudorandom factors, which are the same everywhere."""
    return mixed(np.arange(1, count + 1, dtype=np.uint64) * np.uint64(STEP))
