"""What the ending of a file's name promises about its content."""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import Final

from quorate.errors import ConfigurationError
from quorate.store.credentials import without_password

COMPRESSED: Final = (".gz", ".zst", ".zstd", ".bz2", ".xz", ".lz4", ".lzma", ".br", ".snappy")
FORMATS: Final = {
    **dict.fromkeys((".tsv", ".tab"), "tsv"),
    **dict.fromkeys((".json", ".jsonl", ".ndjson"), "jsonl"),
    **dict.fromkeys((".parquet", ".pq"), "parquet"),
    **dict.fromkeys((".arrow", ".feather"), "arrow"),
    **dict.fromkeys((".xlsx", ".xls", ".ods"), "spreadsheet"),
    **dict.fromkeys((".zip", ".tar", ".tgz", ".7z"), "archive"),
    **{f".{name}": name for name in ("csv", "sql", "html", "xml", "avro", "orc", "pdf")},
}


def format_ending(path: str) -> str:
    """Return the ending of a name in lower case, before that of its compression."""
    name = PurePosixPath(path.lower())
    return (name.with_suffix("") if name.suffix in COMPRESSED else name).suffix


def check_ending(path: str, written: str, *formats: str) -> None:
    """Raise ConfigurationError if an output's name promises compression, or none of the `formats`.

    `written` says what the output is.
    """
    ending = PurePosixPath(path.lower()).suffix
    if ending in COMPRESSED or (ending in FORMATS and FORMATS[ending] not in formats):
        raise ConfigurationError(
            f"{without_password(path)} ends in {ending}, but would be {written}: choose another "
            "name, and convert or compress it afterwards"
        )
