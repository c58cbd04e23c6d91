"""Checks the commands of clients before they are proposed, so that the machine can trust them."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from quorate.codecs.kafka import batches
from quorate.codecs.kafka.compression import ZSTD
from quorate.streams.commands import Append, ClientCommand, Code, Load, Written
from quorate.streams.requests import NO_TIME
from quorate.streams.topics import AS_SENT, UNLIMITED, TopicSettings

NAME_BYTES_MAX: Final = 1024
"""Of a key `once`, and of a cursor's name and position."""
OFFSETS_END: Final = 1 << 62
UNKNOWN: Final = "there is no such topic or partition"


def checked(
    command: ClientCommand, settings: TopicSettings, now_ms: int
) -> ClientCommand | Written:
    """Return the command to propose, or else its refusal."""
    try:
        if isinstance(command, Append):
            return _checked_append(command, settings, now_ms)
        if isinstance(command, Load):
            for batch in batches.split(command.batches):
                header = batches.header_of(batch)
                if not batches.is_intact(batch) or header.last_delta < 0:
                    return Written(Code.CORRUPT, message="a batch has a wrong length or checksum")
                if header.base_offset >= OFFSETS_END:
                    return Written(Code.OUT_OF_RANGE, message="a batch has too high an offset")
    except ValueError as error:
        return Written(Code.INVALID_RECORD, message=f"the batch is malformed: {error}")
    return command


def _checked_append(command: Append, settings: TopicSettings, now_ms: int) -> Append | Written:
    batch, cursor = command.batch, command.cursor
    names = (command.once, *((cursor.name, cursor.after) if cursor else ()))
    if max(map(len, names)) > NAME_BYTES_MAX:
        return Written(Code.TOO_LARGE, message=f"a cursor has more than {NAME_BYTES_MAX} bytes")
    if not batch and cursor is not None:
        return command
    if len(batch) > settings.batch_bytes:
        return _too_large(batch, settings)
    header = batches.header_of(batch)
    if (refusal := _check_header(header, batch)) is not None:
        return refusal
    if _must_open(header, settings):
        opened = _opened(batch, header, settings, now_ms)
        if isinstance(opened, Written):
            return opened
        batch = opened
    if settings.stamps_time:
        batch = batches.stamped(batch, now_ms)
    else:
        # Searches and trims by time go by the header, which some producers fill in wrongly. One
        # that can't be unpacked within the limit is stored as it is, for Kafka's own clients.
        with suppress(ValueError):
            batch = batches.with_highest_time(batch)
    return command if batch is command.batch else msgspec.structs.replace(command, batch=batch)


def _too_large(batch: bytes, settings: TopicSettings) -> Written:
    message = f"the batch is {len(batch)} bytes, but the topic's limit is {settings.batch_bytes}"
    return Written(Code.TOO_LARGE, message=message)


def _must_open(header: batches.Header, settings: TopicSettings) -> bool:
    return (
        settings.compact
        or header.max_time < 0
        or settings.compression not in (AS_SENT, header.attributes & batches.COMPRESSION)
        or max(settings.time_before_ms, settings.time_after_ms) > UNLIMITED
    )


def _opened(
    batch: bytes, header: batches.Header, settings: TopicSettings, now_ms: int
) -> bytes | Written:
    """Check a batch's keys and times. Return it with its highest time and its compression."""
    records = batches.raw_records_of(batch)
    times = [record.time for record in records]
    if not settings.stamps_time and not _are_recent(times, settings, now_ms):
        message = "the time of a message is further from now than the topic allows"
        return Written(Code.INVALID_TIMESTAMP, message=message)
    if settings.compact and any(record.key is None for record in records):
        message = "the topic is compacted, so each message needs a key"
        return Written(Code.INVALID_RECORD, message=message)
    wanted = header._replace(max_time=max(times)) if header.max_time < 0 else header
    if settings.compression != AS_SENT:
        attributes = header.attributes & ~batches.COMPRESSION | settings.compression
        wanted = wanted._replace(attributes=attributes)
    if wanted == header:
        return batch
    batch = batches.assemble(wanted, b"".join(record.encoded for record in records))
    return batch if len(batch) <= settings.batch_bytes else _too_large(batch, settings)


def _are_recent(times: list[int], settings: TopicSettings, now_ms: int) -> bool:
    given = [each for each in times if each != NO_TIME] or [now_ms]
    is_early = UNLIMITED < settings.time_before_ms < now_ms - min(given)
    return not is_early and not UNLIMITED < settings.time_after_ms < max(given) - now_ms


def _check_header(header: batches.Header, batch: bytes) -> Written | None:
    if header.magic != batches.MAGIC:
        raise ValueError(f"it uses format {header.magic}, but only {batches.MAGIC} is supported")
    if header.length + batches.PREFIX_BYTES < len(batch):
        raise ValueError("a request may have only one batch for each partition")
    if not batches.is_intact(batch):
        return Written(Code.CORRUPT, message="the batch has a wrong length or checksum")
    if header.attributes & batches.COMPRESSION > ZSTD:
        return Written(Code.UNKNOWN_COMPRESSION, message="the batch has an unknown compression")
    if header.records > batches.RECORDS_MAX:
        message = f"the batch has {header.records} messages, but the limit is {batches.RECORDS_MAX}"
        return Written(Code.TOO_LARGE, message=message)
    if header.records < 1 or header.records != header.last_delta + 1:
        raise ValueError("its record count does not match its offsets")
    if header.attributes & batches.CONTROL:
        raise ValueError("only nodes write markers")
    if header.producer >= 0 and min(header.epoch, header.sequence) < 0:
        raise ValueError("its producer has no epoch or sequence")
    if header.producer < 0 and header.attributes & batches.TRANSACTIONAL:
        raise ValueError("a transaction needs a producer")
    return None
