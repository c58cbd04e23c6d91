"""`quorate topic send` and `read`: messages from standard input, and to standard output."""

from __future__ import annotations

import argparse
import codecs
import json
import os
import re
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from quorate.cli.data.sql_output import json_field, visible
from quorate.cli.data.standard_input import read_input
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest, LimitExceeded
from quorate.streams.client.consumer import PAGE
from quorate.streams.client.message import Message
from quorate.streams.topics import BATCH_BYTES_MAX, no_topic

CHUNK_BYTES: Final = 64 * 1024
LINE_END: Final = re.compile(rb"\r\n?|\n")
MARKS: Final = {
    **dict.fromkeys((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "utf-32"),
    **dict.fromkeys((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "utf-16"),
    codecs.BOM_UTF8: "utf-8-sig",
}
"""The encodings of byte order marks. The longer ones come first."""


async def send(client: AsyncClient, arguments: argparse.Namespace) -> None:
    """Send the value, or the lines of standard input."""
    if bad := [each for each in arguments.header if "=" not in each]:
        raise InvalidRequest(f"invalid header {bad[0]!r}: expected NAME=VALUE")
    if arguments.value is not None and (arguments.key_separator or arguments.encoding):
        raise InvalidRequest(
            "--key-separator and --encoding apply only to lines from standard input"
        )
    pairs = (each.partition("=") for each in arguments.header)
    headers = [(name, os.fsencode(value)) for name, _, value in pairs]
    key = None if arguments.key is None else os.fsencode(arguments.key)
    topic = client.topic(arguments.name)
    if arguments.value is not None:
        value = await _all_input() if arguments.value == "-" else os.fsencode(arguments.value)
        partition, offset = await topic.send(value, key=key, headers=headers)
        if arguments.json:
            print(json.dumps({"sent": 1, "partition": partition, "offset": offset}))
        return
    separator, sent, number = os.fsencode(arguments.key_separator or ""), 0, 0
    async with topic.producer() as producer:
        try:
            async for line in _lines(arguments.encoding):
                if line.strip():
                    key, value = _split(line, separator) if separator else (key, line)
                    await producer.send(value, key=key, headers=headers)
                    sent += 1
                number += 1
        except InvalidRequest as error:
            await producer.flush()
            raise InvalidRequest(
                f"line {number + 1}: {error}; {sent} before it were sent"
            ) from error
    if arguments.json:
        print(json.dumps({"sent": sent}))


def _split(line: bytes, separator: bytes) -> tuple[bytes, bytes]:
    key, found, value = line.partition(separator)
    if not found:
        raise InvalidRequest(f"it has no {os.fsdecode(separator)!r} after a key")
    return key, value


async def _all_input() -> bytes:
    data = b""
    while chunk := await read_input(CHUNK_BYTES):
        data += chunk
        _check_size(len(data))
    return data


def _check_size(size: int) -> None:
    if size > BATCH_BYTES_MAX:
        raise LimitExceeded(f"a message can be at most {BATCH_BYTES_MAX} bytes")


async def _lines(encoding: str) -> AsyncIterator[bytes]:
    """Iterate over the lines as they come, without their ends."""
    chunk, rest = await read_input(CHUNK_BYTES), bytearray()
    while (
        any(mark.startswith(chunk) for mark in MARKS)
        and chunk
        and (more := await read_input(CHUNK_BYTES))
    ):
        chunk += more
    encoding = next((name for mark, name in MARKS.items() if chunk.startswith(mark)), encoding)
    decoder = codecs.getincrementaldecoder(encoding)() if encoding else None
    after_cr = False
    while True:
        try:
            data = decoder.decode(chunk, not chunk).encode() if decoder else chunk
        except UnicodeError as error:
            raise InvalidRequest(
                f"this line or a later one is not valid {encoding} ({error})"
            ) from error
        if data:  # CR and LF may come in two chunks
            data, after_cr = data.removeprefix(b"\n") if after_cr else data, data.endswith(b"\r")
        *ends, beginning = LINE_END.split(data)
        for end in ends:
            yield bytes(rest) + end
            rest.clear()
        rest += beginning
        if not chunk:
            yield bytes(rest)
            return
        _check_size(len(rest))
        chunk = await read_input(CHUNK_BYTES)


async def read(client: AsyncClient, arguments: argparse.Namespace) -> None:
    """Print messages. A group moves only past those that were written out."""
    topic, left = client.topic(arguments.name), arguments.limit
    if sys.stdout is None:
        raise InvalidRequest("standard output is closed")
    if not arguments.follow and await topic.destination.find() is None:
        raise no_topic(arguments.name)
    reading = topic.batches(
        min(left or PAGE, PAGE),
        group=arguments.group,
        start=arguments.start,
        partitions=arguments.partition,
        wait=arguments.follow,
        skip_lost=arguments.skip_lost,
    )
    async with aclosing(reading):
        async for batch in reading:
            shown = batch[:left]
            lines = b"".join(_line(each, arguments) + b"\n" for each in shown)
            sys.stdout.buffer.write(lines)
            sys.stdout.buffer.flush()
            if left is not None and not (left := left - len(shown)):
                for each in shown:  # no further batch is asked for, which would say so
                    each.assignment.done = each.offset + 1
                return


def _line(message: Message[bytes], arguments: argparse.Namespace) -> bytes:
    if arguments.json:
        document = {
            "partition": message.partition,
            "offset": message.offset,
            "time_ms": message.time_ms,
            **json_field("key", message.key),
            **json_field("value", message.data),
            "headers": [
                {"name": name, **json_field("value", data)} for name, data in message.headers
            ],
        }
        return json.dumps(document).encode()
    fields = [each or b"" for each in (message.key, message.data)[not arguments.keys :]]
    if not sys.stdout.isatty():
        return b"\t".join(fields)
    text = "\t".join(visible(each.decode(errors="backslashreplace")) for each in fields)
    return text.encode(sys.stdout.encoding, "backslashreplace")
