"""Serves one connection: frames, the login, and the order of requests and responses.

Requests are handled one after the other, as in Kafka. Only Produce requests overlap.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.frames import SIZE_BYTES, RequestHeader, decode_request, encode_response
from quorate.codecs.kafka.wire import Writable
from quorate.errors import QuorateError, Unauthenticated
from quorate.gateways.kafka.callers import Call, Caller
from quorate.gateways.kafka.errors import DisconnectError
from quorate.gateways.kafka.produce import ProducePipeline
from quorate.gateways.kafka.sasl import MECHANISMS, SaslLogins, Step

PRODUCE_BYTES_MAX: Final = 100 * 1024 * 1024
"""Kafka's default. Some clients put all batches that wait for a broker into one request."""
FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of other requests, whose text has to be decoded."""
PRODUCE: Final = bytes(2)
"""The first bytes of such a request."""
LOGIN_FRAME_BYTES_MAX: Final = 64 * 1024
IDLE_SECONDS: Final = 600.0
"""Kafka's default. Its clients close their idle connections a little earlier."""
STALL_SECONDS: Final = 30.0
"""For the rest of a frame, for a client to read a response, and for each step of a login."""

Handler: TypeAlias = Callable[[Call, Any], Awaitable[Writable]]


class Connection:
    """One client's connection."""

    def __init__(
        self,
        streams: tuple[asyncio.StreamReader, asyncio.StreamWriter],
        caller: Caller,
        handlers: Mapping[type, Handler],
        logins: SaslLogins,
        pipeline: ProducePipeline,
    ) -> None:
        self._reader, self._writer = streams
        self._caller = caller
        self._handlers = handlers
        self._logins = logins
        self._pipeline = pipeline
        self._mechanism = ""
        """That of a login that has begun and not ended."""
        self._next_step: Step | None = None
        self._has_shaken_hands = False
        self._loop = asyncio.get_running_loop()
        self._deadline = 0.0
        """When the client has kept us waiting for too long; 0 while it waits for us."""

    async def serve(self) -> None:
        """Answer requests until the client leaves. Raises DisconnectError."""
        try:
            while not self._caller.is_closed:
                await self._pipeline.wait_for_room()
                await self._handle(await self._read_frame())
        except OSError, asyncio.IncompleteReadError:
            pass
        finally:
            self._deadline = 0.0

    async def close(self) -> None:
        """Close the connection after the last responses have left."""
        self._deadline = self._loop.time() + STALL_SECONDS
        self._writer.close()
        with suppress(OSError):
            await self._writer.wait_closed()

    def close_if_stalled(self) -> None:
        """Close the connection if the client is overdue. A timer for each read would cost more."""
        if 0 < self._deadline < self._loop.time():
            self._caller.close()

    async def _read_frame(self) -> bytes:
        is_admitted = self._caller.is_admitted
        self._deadline = self._loop.time() + STALL_SECONDS
        await self._writer.drain()
        self._deadline = self._loop.time() + (IDLE_SECONDS if is_admitted else STALL_SECONDS)
        size = int.from_bytes(await self._reader.readexactly(SIZE_BYTES))
        limit = PRODUCE_BYTES_MAX if is_admitted else LOGIN_FRAME_BYTES_MAX
        if size > limit:
            hint = ": the client may expect TLS" if size >> 16 == 0x1603 else ""
            raise DisconnectError(f"a request has more than {limit} bytes{hint}")
        self._deadline = self._loop.time() + STALL_SECONDS
        frame = await self._reader.readexactly(size)
        if size > FRAME_BYTES_MAX and not frame.startswith(PRODUCE):
            raise DisconnectError(f"a request has more than {FRAME_BYTES_MAX} bytes")
        self._deadline = 0.0
        return frame

    async def _handle(self, frame: bytes) -> None:
        try:
            header, request = decode_request(frame)
        except ValueError as error:
            raise DisconnectError(f"a request can't be read: {error}") from None
        call = Call(self._caller, header.version, header.client_id)
        if isinstance(request, requests.ProduceRequest):
            self._check_login()
            await self._pipeline.submit(call, request, len(frame), self._sender(header))
            return
        await self._pipeline.flush()
        # A client may have sent thousands of requests that never wait. Others get their turn.
        await asyncio.sleep(0)
        send = self._sender(header)
        if isinstance(request, requests.ApiVersionsRequest):
            self._caller.software = (
                f"{request.client_software_name} {request.client_software_version}"
            )
            send(await self._handlers[type(request)](call, header))
        elif isinstance(request, requests.SaslHandshakeRequest):
            send(responses.SaslHandshakeResponse(self._shake_hands(request), MECHANISMS))
            while header.version == 0 and self._mechanism:
                await self._authenticate_unframed()
        elif isinstance(request, requests.SaslAuthenticateRequest):
            response = await self._authenticate(request.auth_bytes)
            send(response)
            if response.error_code:
                raise DisconnectError(f"a login failed: {response.error_message}")
        else:
            self._check_login()
            send(await self._handlers[type(request)](call, request))

    def _sender(self, header: RequestHeader) -> Callable[[Writable], None]:
        def send(response: Writable) -> None:
            if not self._writer.is_closing():
                self._writer.transport.writelines(encode_response(header, response))

        return send

    def _check_login(self) -> None:
        if self._mechanism or not self._caller.is_admitted:
            self._caller.origin.record("denied", reason="the client has no valid login")
            raise DisconnectError(f"the client has to log in, by SASL: {', '.join(MECHANISMS)}")

    def _shake_hands(self, request: requests.SaslHandshakeRequest) -> ErrorCode:
        # Clients log in again on the same connection before their token expires.
        if self._has_shaken_hands and (self._mechanism or self._caller.login is None):
            return ErrorCode.ILLEGAL_SASL_STATE
        if request.mechanism not in MECHANISMS:
            return ErrorCode.UNSUPPORTED_SASL_MECHANISM
        self._mechanism, self._has_shaken_hands = request.mechanism, True
        return ErrorCode.NONE

    async def _authenticate(self, message: bytes) -> responses.SaslAuthenticateResponse:
        mechanism, self._mechanism, origin = self._mechanism, "", self._caller.origin
        if not mechanism:
            problem = "SaslHandshake has to come first"
            return responses.SaslAuthenticateResponse(ErrorCode.ILLEGAL_SASL_STATE, problem)
        try:
            if (step := self._next_step) is not None:
                answer, self._next_step = step(message), None
            else:
                answer, self._next_step = await self._logins.by_sasl(
                    self._caller, mechanism, message
                )
        except Unauthenticated as error:
            origin.record_failure(error, **origin.claim)
            code = ErrorCode.SASL_AUTHENTICATION_FAILED
            return responses.SaslAuthenticateResponse(code, str(error))
        except QuorateError as error:
            # Clients give up after a refused login, but try again after a lost connection.
            raise DisconnectError(f"a login could not be checked: {error}") from None
        self._mechanism = mechanism if self._next_step else ""
        lifetime_ms = self._logins.lifetime_ms(self._caller)
        return responses.SaslAuthenticateResponse(
            auth_bytes=answer, session_lifetime_ms=lifetime_ms
        )

    async def _authenticate_unframed(self) -> None:
        """After version 0 of the handshake, SASL's messages have a size and no header."""
        response = await self._authenticate(await self._read_frame())
        if response.error_code:
            raise DisconnectError(f"a login failed: {response.error_message}")
        self._writer.write(len(response.auth_bytes).to_bytes(SIZE_BYTES) + response.auth_bytes)
