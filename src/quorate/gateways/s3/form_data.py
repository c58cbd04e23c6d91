"""Reads a body in multipart/form-data (RFC 7578): its fields, then its file as a stream."""

from __future__ import annotations

import re
from contextlib import suppress
from email.message import Message
from email.utils import collapse_rfc2231_value
from typing import Final

from quorate.gateways.s3.body import PIECE_BYTES, Source, arrival
from quorate.gateways.s3.errors import S3Error

FIELDS_BYTES_MAX: Final = 64 * 1024
"""How much may come before the file."""
SEMICOLONS_MAX: Final = 64
"""In one header: `email` goes through it once more for each of them."""
_DISPOSITION: Final = re.compile(r"^content-disposition:(.*)$", re.IGNORECASE | re.MULTILINE)


class FormData:
    """A form that arrives. Raises S3Error if the `content_type` is not that of a form."""

    def __init__(self, content_type: str, source: Source) -> None:
        boundary = _parameter(content_type, "boundary")
        if not content_type.lower().startswith("multipart/form-data") or not boundary:
            raise S3Error("PreconditionFailed", "a POST to a bucket must be multipart/form-data")
        self._source = source
        self._delimiter = b"\r\n--" + boundary.encode("utf-8", "surrogateescape")
        self._buffer = b"\r\n"
        self._room = FIELDS_BYTES_MAX
        self._has_ended = False
        self._size = 0
        self.sizes = range(2**63)
        """The sizes that the file may have."""

    async def fields(self) -> tuple[dict[str, str], str]:
        """Return the fields before the file, by their names in small letters, and its name."""
        fields: dict[str, str] = {}
        await self._until(self._delimiter)
        while True:
            while len(self._buffer) < len(b"--"):
                await self._more()
            if self._buffer.startswith(b"--"):
                raise S3Error("InvalidArgument", "the form has no field with the name file")
            found = _DISPOSITION.search((await self._until(b"\r\n\r\n")).decode())
            disposition = found[1].strip() if found else ""
            name = _parameter(disposition, "name").lower()
            if name == "file":
                return fields, re.split(r"[/\\]", _parameter(disposition, "filename"))[-1]
            if not name or name in fields:
                raise S3Error("InvalidArgument", f"duplicate form field {name!r}")
            fields[name] = (await self._until(self._delimiter)).decode()

    async def read(self, most: int, /) -> bytes:
        """Return the next bytes of the file, and none at its end. Raises S3Error."""
        del most  # the source gives no larger pieces
        piece = b""
        while not piece and not self._has_ended:
            end = self._buffer.find(self._delimiter)
            self._has_ended = end >= 0
            # The last bytes may be the beginning of the delimiter.
            end = end if end >= 0 else max(0, len(self._buffer) - len(self._delimiter))
            piece, self._buffer = self._buffer[:end], self._buffer[end:]
            if not piece and not self._has_ended:
                await self._more()
        self._size += len(piece)
        if self._size >= self.sizes.stop:
            raise S3Error("EntityTooLarge", f"the policy allows up to {self.sizes.stop - 1} bytes")
        if not piece and self._size < self.sizes.start:
            raise S3Error(
                "EntityTooSmall", f"the policy requires at least {self.sizes.start} bytes"
            )
        return piece

    async def _until(self, mark: bytes) -> bytes:
        """Return what comes before a mark, and skip that."""
        while (end := self._buffer.find(mark)) < 0 and len(self._buffer) <= self._room:
            await self._more()
        self._room -= end + len(mark)
        if end < 0 or self._room < 0:
            message = f"a form has up to {FIELDS_BYTES_MAX} bytes before its file"
            raise S3Error("MaxPostPreDataLengthExceededError", message)
        taken, self._buffer = self._buffer[:end], self._buffer[end + len(mark) :]
        return taken

    async def _more(self) -> None:
        piece = await arrival(self._source.read(PIECE_BYTES))
        if not piece:
            raise S3Error("MalformedPOSTRequest", "the form ends before its last boundary")
        self._buffer += piece


def _parameter(header: str, name: str) -> str:
    message = Message()
    message["Content-Type"] = header
    if header.count(";") <= SEMICOLONS_MAX:
        with suppress(ValueError, TypeError):  # for odd parameters in the form of RFC 2231
            value = message.get_param(name, "")
            return value if isinstance(value, str) else collapse_rfc2231_value(value)
    raise S3Error("MalformedPOSTRequest", "a header of the form has invalid or too many parameters")
