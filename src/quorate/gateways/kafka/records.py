"""Validates the records inside a producer's batch, so that consumers can read them."""

from __future__ import annotations

from typing import Final

from quorate.codecs.kafka import batches
from quorate.codecs.kafka.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, UnpackError

RATIOS_MAX: Final = {NONE: 1, GZIP: 1032, SNAPPY: 22, LZ4: 255, ZSTD: 32768}
"""No data of a compression unpacks to more times its size."""


def why_malformed(batch: bytes, header: batches.Header) -> str:
    """Return what is wrong with the records, or "". The shard's leader checks the header."""
    codec, limit = header.attributes & batches.COMPRESSION, batches.UNPACKED_BYTES_MAX
    if codec not in RATIOS_MAX or header.records > batches.RECORDS_MAX:
        return ""
    try:
        batches.records_of(batch)
    except ValueError as error:
        # Kafka's own consumers can read a batch that is only too large to unpack here.
        may_be_large = isinstance(error, UnpackError) and len(batch) * RATIOS_MAX[codec] > limit
        if not may_be_large and batches.is_intact(batch):
            return f"the batch is malformed: {error}"
    return ""
