"""The gRPC server on a transport in memory. It refuses with frames, so it may raise nothing."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, Final

from aiohttp import web
from hpack import Encoder
from tests.fuzz.target import SEPARATOR, Target, however_cut, run

from quorate.gateways.grpc import frames
from quorate.gateways.grpc.frames import DATA, END_HEADERS, END_STREAM, HEADERS, frame
from quorate.gateways.grpc.limits import GrpcLimits
from quorate.gateways.grpc.messages import PREFIX
from quorate.gateways.grpc.methods import Call, StreamCall, StreamMethod, UnaryMethod
from quorate.gateways.grpc.response_headers import block
from quorate.gateways.grpc.server import GrpcServer

TARGET: Final = Target("quorate.gateways.grpc")
LIMITS: Final = GrpcLimits(
    message_bytes=2000, streams=4, header_list_bytes=2000, request_bytes=3000, idle_frames=20
)
"""So low that short inputs reach them."""
OPENING: Final = frames.PREFACE + frames.settings_frame([])
MOMENT: Final = 0.001


async def _echo(request: bytes, _: Call) -> bytes:
    return request


async def _chat(call: StreamCall) -> None:
    while (message := await call.receive()) is not None:
        await call.send(message)


async def _page(request: web.Request) -> web.Response:
    return web.Response(body=request.path.encode(errors="replace"))


METHODS: Final = {
    "/s/Echo": UnaryMethod(bytes, bytes, _echo),
    "/s/Chat": StreamMethod(bytes, bytes, _chat),
}


class _Wire(asyncio.Transport):
    """The network of a server, and its only connection."""

    def __init__(self) -> None:
        super().__init__()
        self.sent = bytearray()
        self.has_ended = False

    async def listen(self, new_protocol: Callable[[], asyncio.Protocol], *_: object) -> Any:
        self.protocol = new_protocol()
        self.protocol.connection_made(self)
        return SimpleNamespace(close=lambda: None)

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: Any) -> None:
        self.sent += data

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self.has_ended

    def close(self) -> None:
        if not self.has_ended:
            self.has_ended = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close


async def _converse(pieces: list[bytes], *, pauses: bool) -> list[tuple[int, int, int, bytes]]:
    """Return the server's frames. With `pauses`, its handlers run between the pieces."""
    wire, pages = _Wire(), None
    if pauses:
        pages = web.Application()
        pages.router.add_route("*", "/page", _page)
    server = GrpcServer(METHODS, http=pages, limits=LIMITS, network=wire)
    await server.start("", 0)
    for piece in (OPENING, *pieces):
        if not wire.has_ended:
            wire.protocol.data_received(piece)
        if pauses:
            await asyncio.sleep(MOMENT)
    await asyncio.sleep(MOMENT)
    wire.close()
    await asyncio.sleep(MOMENT)
    await server.close()
    assert server.connections == 0
    return list(_frames_in(bytes(wire.sent)))


def _frames_in(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    at = 0
    while at < len(data):
        word, flags, stream = frames.HEADER.unpack_from(data, at)
        begin = at + frames.HEADER_BYTES
        at = begin + (word >> 8)
        assert at <= len(data)
        yield word & 0xFF, flags, stream, data[begin:at]


def _conversations() -> Iterator[bytes]:
    def head(path: bytes, *more: tuple[bytes, bytes]) -> list[tuple[bytes, bytes]]:
        return [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path), *more]

    grpc, packed = (b"content-type", b"application/grpc"), gzip.compress(b"hello", mtime=0)
    message, zipped = PREFIX.pack(0, 5) + b"hello", PREFIX.pack(1, len(packed)) + packed
    options = (b"grpc-encoding", b"gzip"), (b"grpc-timeout", b"2m"), (b"te", b"trailers")
    for path in (b"/s/Echo", b"/s/Chat"):
        plain, indexed = block(*head(path, grpc, *options)), Encoder()
        yield (
            frame(HEADERS, frames.WITH_PRIORITY, 1, bytes(5) + plain[:9])
            + frame(frames.CONTINUATION, END_HEADERS, 1, plain[9:])
            + frame(DATA, frames.PADDED, 1, b"\x02" + zipped[:7] + bytes(2))
            + frame(DATA, END_STREAM, 1, zipped[7:])
        )
        yield (
            frames.settings_frame([(frames.INITIAL_WINDOW_SIZE, 3), (frames.HEADER_TABLE_SIZE, 0)])
            + frame(HEADERS, END_HEADERS, 1, indexed.encode(head(path, grpc)))
            + frame(DATA, END_STREAM, 1, message)
            + frame(HEADERS, END_HEADERS, 3, indexed.encode(head(path, grpc)))
            + frame(DATA, 0, 3, message)
            + frames.window_frame(1, 100)
            + frames.window_frame(0, 100)
            + frames.reset_frame(3, frames.ErrorCode.CANCEL)
            + frame(frames.PING, 0, 0, bytes(8))
        )
    page = block(*head(b"/page", (b":authority", b"host"), (b"accept", b"*/*")))
    yield frame(HEADERS, END_HEADERS, 1, page) + frame(DATA, END_STREAM, 1, b"{}")


@TARGET.parser(_conversations)
def connection(data: bytes) -> object:
    return however_cut(lambda pieces: run(_converse(pieces, pauses=False)), data)


def _without_lengths() -> Iterator[bytes]:
    for each in _conversations():
        yield SEPARATOR.join(bytes(head) + payload for *head, payload in _frames_in(each))


@TARGET.parser(_without_lengths)
def frame_by_frame(data: bytes) -> object:
    """Each part is a type, flags, a stream and a payload. Its length is made to fit."""
    parts = [each for each in data.split(SEPARATOR) if len(each) >= 3]
    return run(_converse([frame(*each[:3], each[3:]) for each in parts], pauses=True))
