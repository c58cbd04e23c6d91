"""Reads the body of a request piece by piece, and checks it against all that was said about it.

Clients send a body as it is, or in chunks inside the HTTP body (`aws-chunked`), each with its own
signature or none. Headers may follow the last chunk: they have the checksum.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import AsyncGenerator, Awaitable, Iterable
from contextlib import aclosing
from typing import Final, Protocol

from aiohttp import StreamReader, web
from aiohttp.http_exceptions import LineTooLong
from multidict import CIMultiDictProxy

from quorate.gateways.s3.checksums import PREFIX, Digest, new_digest
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.signatures import UNSIGNED, SigningKey

PIECE_BYTES: Final = 256 * 1024
"""Other requests have their turn after so many bytes."""
SUMMED_BYTES: Final = 512 * 1024
"""So many bytes are worth the way to a thread that computes their checksums."""
STALL_SECONDS: Final = 20.0
"""How long a body may bring no bytes: S3's limit."""
STREAMING: Final = "STREAMING-"
SIGNED_CHUNKS: Final = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
SIGNED_TRAILER: Final = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
UNSIGNED_TRAILER: Final = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
KINDS: Final = (SIGNED_CHUNKS, SIGNED_TRAILER, UNSIGNED_TRAILER)
TRAILERS_MAX: Final = 16
DOCUMENT_BYTES_MAX: Final = 8 * 1024 * 1024
"""Enough for a list of 10,000 parts with their checksums."""
_SIZE: Final = re.compile(rb"[0-9a-fA-F]{1,12}")
_SHA256: Final = re.compile(r"[0-9a-f]{64}")


class Source(Protocol):
    """Bytes that arrive."""

    async def read(self, most: int, /) -> bytes:
        """Return the next ones, and none at the end."""


async def arrival(reading: Awaitable[bytes]) -> bytes:
    """Return the next bytes of a connection. Raises S3Error if the client has stalled."""
    try:
        async with asyncio.timeout(STALL_SECONDS):
            return await reading
    except TimeoutError:
        raise S3Error(
            "RequestTimeout", f"no data was received for {STALL_SECONDS:g} seconds"
        ) from None


async def _as_it_came(content: StreamReader) -> bytes:
    """Return the next bytes of a connection, or none. `read` would copy several pieces into one."""
    return (await content.readchunk())[0]


async def ask_for_body(request: web.BaseRequest) -> None:
    """Ask for the body, if the client waits for that (RFC 9110, 10.1.1)."""
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # aiohttp would believe that the response has begun


class Body:
    """The body of a request, or the `file` of a form.

    `payload` says how it is signed; `seal` is None if nobody checks.
    """

    def __init__(
        self,
        request: web.BaseRequest,
        headers: CIMultiDictProxy[str],
        payload: str,
        seal: SigningKey | None,
        file: Source | None = None,
    ) -> None:
        self._file = file
        self._request = request
        self._headers = headers
        self._content = request.content
        self._payload = payload
        self._seal = seal
        self.size = 0
        """The number of bytes read so far."""
        self.md5 = hashlib.md5(usedforsecurity=False)
        """The MD5 of these bytes."""
        self._sha256 = hashlib.sha256() if _SHA256.fullmatch(payload) else None
        self._digests: dict[str, Digest] = {}
        self._expected: dict[str, str] = {}
        """The checksums that the client sent, by algorithm."""
        if payload.startswith(STREAMING) and payload not in KINDS:
            raise S3Error("NotImplemented", f"bodies of the kind {payload} are not supported")
        if not payload.startswith(STREAMING) and payload != UNSIGNED and self._sha256 is None:
            raise S3Error(
                "InvalidArgument", "x-amz-content-sha256 must be a SHA-256 in lowercase hex"
            )
        for name, value in headers.items():
            if name.lower().startswith(PREFIX):
                self._expect(name, value, in_url=file is None and name not in request.headers)
        for name in filter(None, headers.get("x-amz-trailer", "").split(",")):
            self.sum_up(name.strip().lower().removeprefix(PREFIX))

    @property
    def checksums(self) -> dict[str, str]:
        """The checksums of the bytes read so far, by algorithm."""
        return {name: b64encode(digest.digest()).decode() for name, digest in self._digests.items()}

    def sum_up(self, algorithm: str) -> None:
        """Compute another checksum, too. Raises S3Error if the algorithm is unknown."""
        if algorithm not in self._digests:
            self._digests[algorithm] = new_digest(algorithm)

    def take_checksums(self) -> dict[str, str]:
        """Return the checksums that were sent, as they are about something else than the body."""
        taken, self._expected = self._expected, {}
        self._digests.clear()
        return taken

    async def read(self) -> bytes:
        """Return a short body. Raises S3Error if it is long, and the errors of `pieces`."""
        read = bytearray()
        async with aclosing(self.pieces()) as pieces:
            async for piece in pieces:
                read += piece
                if len(read) > DOCUMENT_BYTES_MAX:
                    raise S3Error("EntityTooLarge", "the body is too long for this request")
        return bytes(read)

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Iterate over the bytes. Raises S3Error at the end if others were sent."""
        if self._file is None:
            await ask_for_body(self._request)
        in_chunks = self._payload.startswith(STREAMING)
        waiting: list[bytes] = []
        size = 0
        summing: asyncio.Future[None] | None = None
        async with aclosing(self._chunks() if in_chunks else self._plain()) as pieces:
            async for piece in pieces:
                waiting.append(piece)
                size += len(piece)
                if size >= SUMMED_BYTES:
                    if summing is not None:
                        await summing
                    # In a thread, while the caller sends the bytes on, and others are served.
                    loop = asyncio.get_running_loop()
                    summing = loop.run_in_executor(None, self._sum_up, waiting)
                    waiting, size = [], 0
                yield piece
        if summing is not None:
            await summing
        self._sum_up(waiting)
        self._check()

    def _sum_up(self, pieces: Iterable[bytes]) -> None:
        """Add some bytes to all checksums."""
        digests = [self.md5, *self._digests.values()]
        if self._sha256 is not None:
            digests.append(self._sha256)
        for piece in pieces:
            self.size += len(piece)
            for digest in digests:
                digest.update(piece)

    async def _plain(self) -> AsyncGenerator[bytes]:
        file, content = self._file, self._content
        if file is not None:
            while piece := await file.read(PIECE_BYTES):
                yield piece
            return
        while not content.at_eof():
            reading = _as_it_came(content)
            # A body that is here already needs no timer.
            if piece := await (reading if content.is_eof() else arrival(reading)):
                yield piece
        if (error := content.exception()) is not None:
            raise error

    async def _chunks(self) -> AsyncGenerator[bytes]:
        seal = None if self._payload == UNSIGNED_TRAILER else self._seal
        left = -1
        while left:
            head, _, extension = (await self._line()).partition(b";")
            if not _SIZE.fullmatch(head):
                raise S3Error("IncompleteBody", "a chunk does not begin with its size")
            left = size = int(head, 16)
            digest = hashlib.sha256()
            while left:
                piece = await arrival(self._content.read(min(left, PIECE_BYTES)))
                if not piece:
                    raise S3Error("IncompleteBody", "the body ends in the middle of a chunk")
                left -= len(piece)
                if seal is not None:
                    digest.update(piece)
                yield piece
            if seal is not None:
                value = extension.decode("latin-1").removeprefix("chunk-signature=")
                seal.check_chunk(digest.hexdigest(), value)
            if size and await self._line():
                raise S3Error("IncompleteBody", "a chunk is longer than its size")
            left = size
        await self._read_trailer()

    async def _read_trailer(self) -> None:
        """Read the headers after the last chunk."""
        lines, value = "", ""
        for _ in range(TRAILERS_MAX):
            line = await self._line()
            if not line:
                if self._payload == SIGNED_TRAILER and not value:
                    continue  # MinIO's clients send an empty line before the signature
                break
            name, _, text = line.decode("latin-1").partition(":")
            if name.lower() == "x-amz-trailer-signature":
                value = text.strip()
                continue
            lines += f"{name.lower()}:{text.strip()}\n"
            self._expect(name, text.strip())
        if self._seal is not None and self._payload == SIGNED_TRAILER:
            self._seal.check_trailer(lines, value)

    async def _line(self) -> bytes:
        try:
            return (await arrival(self._content.readline())).rstrip(b"\r\n")
        except ValueError, LineTooLong:
            raise S3Error("IncompleteBody", "a chunk header is too long") from None

    def _expect(self, name: str, value: str, *, in_url: bool = False) -> None:
        algorithm = name.lower().removeprefix(PREFIX)
        if algorithm != name.lower() and algorithm not in ("type", "mode", "algorithm"):
            self.sum_up(algorithm)
            # The JavaScript SDK 3 signs URLs with the checksum of no bytes, as it has none yet.
            if not in_url or value != self.checksums[algorithm]:
                self._expected[algorithm] = value

    def _check(self) -> None:
        headers = self._headers
        length = headers.get("x-amz-decoded-content-length")
        if length is not None and length != str(self.size):
            raise S3Error("IncompleteBody", f"received {self.size} bytes instead of {length}")
        if self._sha256 is not None and self._sha256.hexdigest() != self._payload:
            raise S3Error("XAmzContentSHA256Mismatch", "the body does not match its SHA-256")
        if "Content-MD5" in headers:
            try:
                expected = b64decode(headers["Content-MD5"], validate=True)
            except ValueError:
                raise S3Error("InvalidDigest", "Content-MD5 is not valid base64") from None
            if len(expected) != self.md5.digest_size:
                raise S3Error("InvalidDigest", "Content-MD5 is not a valid MD5 digest")
            if expected != self.md5.digest():
                raise S3Error("BadDigest", "the body does not match its MD5")
        for algorithm, value in self._expected.items():
            if self.checksums[algorithm] != value:
                raise S3Error("BadDigest", f"the body does not match its {algorithm.upper()}")
