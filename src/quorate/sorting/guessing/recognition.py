"""Recognizes what a file is by its name and its first bytes: compression, encoding and format."""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting.files.endings import FORMATS, format_ending
from quorate.sorting.files.file_systems import is_address, open_address
from quorate.sorting.formats import Arrow, Auto, Csv, Format, JsonLines, Lines, Parquet
from quorate.sorting.guessing.sniffer import BYTE_ORDER_MARK, has_header

LOG: Final = logging.getLogger(__name__)
BEGIN_BYTES: Final = 64 << 10
CODECS: Final = {
    rb"\x1f\x8b": "gzip",
    rb"\x28\xb5\x2f\xfd": "zstd",
    # Text can begin with BZh, too.
    rb"BZh[1-9](?:1AY&SY|\x17rE8P\x90)": "bz2",
    rb"\xfd7zXZ\0": "xz",
    rb"\x04\x22\x4d\x18": "lz4",
}
"""The compression of files, by patterns for their first bytes."""
MARKS: Final = {
    b"\xff\xfe\0\0": "utf-32",
    b"\0\0\xfe\xff": "utf-32",
    b"\xff\xfe": "utf-16",
    b"\xfe\xff": "utf-16",
}
PARQUET: Final = re.compile(rb"PAR1[\0-\x08\x0e-\x1f]")
ARROW: Final = re.compile(rb"ARROW1\0")
UNSORTABLE: Final = {
    rb"PK\x03\x04": "a zip archive or a spreadsheet: unpack it (unzip -p FILE | quorate sort -), "
    "or save the sheet as CSV",
    rb"\xd0\xcf\x11\xe0": "a file in an older Office format: save it as CSV",
    rb".{257}ustar": "a tar archive: unpack it (tar -xOf FILE | quorate sort -)",
    rb"7z\xbc\xaf\x27\x1c": "a 7z archive: unpack it first",
    rb"Rar!\x1a": "a rar archive: unpack it first",
    rb"\x1f\x9d": "compressed with compress: unpack it (zcat FILE | quorate sort -)",
    rb"SQLite format 3\0": "a SQLite database: export a table as CSV",
    rb"Obj\x01": "an Avro file: convert it to Parquet",
    rb"ORC.{,99}\0": "an ORC file: convert it to Parquet",
    rb"FEA1\0": "a Feather version 1 file: convert it to Parquet",
    rb"\xff{4}.{4}\x10\0{3}": "an Arrow stream: write it as an Arrow or Parquet file",
    rb"%PDF-": "a PDF document",
    PARQUET.pattern: "a Parquet file: use --format parquet",
    ARROW.pattern: "an Arrow file: use --format arrow",
}
"""What is surely no text, by patterns for the first bytes."""


class Content(NamedTuple):
    """The compression of a file, the encoding if it is not UTF-8, and its first plain bytes.

    If `returns`, lines end with a carriage return alone, as in files for older Macs.
    """

    codec: str | None = None
    encoding: str | None = None
    begin: bytes = b""
    returns: bool = False


def content_of(path: str) -> Content:
    """Read the beginning of a file, and recognize its compression and encoding."""
    with open_address(path) if is_address(path) else Path(path).open("rb") as file:
        begin = file.read(BEGIN_BYTES)
    codec = next((codec for magic, codec in CODECS.items() if re.match(magic, begin)), None)
    if codec is not None:
        # Only this needs a large library.
        from quorate.sorting.files.decompression import open_plain

        try:
            with open_plain(path, codec) as plain:
                begin = plain.read(BEGIN_BYTES)
        except (OSError, ValueError, EOFError) as error:
            raise InvalidRequest(f"{path} can't be decompressed: {error}") from error
    returns = b"\r" in begin and b"\n" not in begin
    return Content(codec, _encoding_of(begin), begin, returns)


def marked_encoding(begin: bytes) -> str | None:
    """Return the encoding that a mark at the beginning names, if characters take several bytes."""
    found = next((encoding for mark, encoding in MARKS.items() if begin.startswith(mark)), None)
    # Each newline, space and digit has a zero byte then.
    return found if b"\0" in begin else None


def _encoding_of(begin: bytes) -> str | None:
    """Return the encoding of text whose characters take several bytes, or None."""
    marked = marked_encoding(begin)
    if marked or len(begin) < 2:
        return marked
    # In text without a mark, most characters of a western language have a zero byte.
    first, second = begin[::2].count(0), begin[1::2].count(0)
    if min(first, second) * 20 <= max(first, second) and max(first, second) * 5 > len(begin) * 2:
        return "utf-16-le" if second > first else "utf-16-be"
    return None


def refuse_binary(path: str, content: Content) -> None:
    """Raise InvalidRequest for a file that is surely not text."""
    for magic, about in UNSORTABLE.items():
        if re.match(magic, content.begin, re.DOTALL):
            raise InvalidRequest(f"{path} is {about.replace('FILE', path)}")


def format_of_files(auto: Auto, paths: Sequence[str], contents: Sequence[Content]) -> Format:
    """Return the format of files.

    Raises ConfigurationError if it needs a key, or if the files have different formats.
    """
    names = [_format_name(auto, *file) for file in zip(paths, contents, strict=True)]
    for path, name in zip(paths, names, strict=True):
        if name != names[0]:
            raise ConfigurationError(
                f"{paths[0]} seems to be {names[0]}, but {path} {name}: sort files of one format, "
                "or specify it with --format"
            )
    name = names[0] if names else "lines"
    if name == "lines":
        if named := next((path for path in paths if _format_by_suffix(path) != "lines"), None):
            LOG.info(
                "%s is sorted as lines, also the first one (--format): to sort by a column, use "
                "--key COLUMN",
                named,
            )
        return auto.lines or Lines(marked=True)
    if not auto.keys:
        raise ConfigurationError(
            f"{paths[0]} has columns: choose one to sort by with --key COLUMN, or add --format "
            f"lines to sort its lines as a whole{_columns(contents[0])}"
        )
    if name in ("csv", "tsv"):
        delimiter = auto.delimiter or ("\t" if name == "tsv" else ",")
        return Csv.by(*auto.keys, delimiter=delimiter, header=auto.header, quotes=auto.quotes)
    if name == "jsonl":
        return JsonLines.by(*auto.keys)
    return Parquet.by(*auto.keys) if name == "parquet" else Arrow.by(*auto.keys)


def _columns(content: Content) -> str:
    """Return the first line of a text with columns, as a hint."""
    line = _text(content).lstrip().partition("\n")[0].strip().replace("\t", " ")
    return f"; its first line is {line[:200]}" if line.isprintable() and line else ""


def _format_name(auto: Auto, path: str, content: Content) -> str:
    if PARQUET.match(content.begin):
        return "parquet"
    if ARROW.match(content.begin):
        return "arrow"
    refuse_binary(path, content)
    found = _format_by_suffix(path)
    text = _text(content).lstrip()
    if format_ending(path) == ".json" and not _is_json_lines(text):
        raise ConfigurationError(
            f"{path} is a single JSON document, not JSON Lines: convert it, for example with "
            "jq -c '.[]', or add --format lines to sort its lines as text"
        )
    if auto.keys and found == "lines":
        return "jsonl" if text.startswith("{") else "csv"
    by_fields = auto.lines is not None and auto.lines.keys
    if auto.keys or (found in ("csv", "tsv") and not by_fields and has_header(text)):
        return found
    return "lines"


def _format_by_suffix(path: str) -> str:
    found = FORMATS.get(format_ending(path))
    return found if found in ("csv", "tsv", "jsonl") else "lines"


def _text(content: Content) -> str:
    return content.begin.removeprefix(BYTE_ORDER_MARK).decode(
        content.encoding or "utf-8", "replace"
    )


def _is_json_lines(text: str) -> bool:
    first, _, others = text.partition("\n")
    if text.startswith("[") and not others.strip():
        return False
    try:
        msgspec.json.decode(first)
    except msgspec.DecodeError:
        # Of a very long line, only the beginning is known.
        return not others
    return True
