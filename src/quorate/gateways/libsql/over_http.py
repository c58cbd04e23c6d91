"""Hrana over HTTP: pipelines and cursors, and the streams that wait for their next request."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from typing import Any, Final, NamedTuple

from quorate.errors import QuorateError
from quorate.gateways.libsql import requests
from quorate.gateways.libsql.batches import STEPS_AT_ONCE, answer, run_batch
from quorate.gateways.libsql.batons import TEXTS_MAX, Baton, Batons
from quorate.gateways.libsql.callers import Callers, User
from quorate.gateways.libsql.errors import OUTCOME_UNKNOWN, HranaError, ProtocolError, encode_error
from quorate.gateways.libsql.results import Response, cursor_entries
from quorate.gateways.libsql.statements import StoredTexts, may_commit, sources_of
from quorate.gateways.libsql.stream import Stream, StreamState
from quorate.node.node import Node
from quorate.runtime.concurrency.tasks import TaskScope

IDLE_SECONDS: Final = 300.0
"""How long a node holds a silent stream. If its transaction keeps writers waiting, the database
rolls that back much sooner."""
NONCE_BYTES: Final = 16

logger: logging.Logger = logging.getLogger("quorate.node")


class Caller(NamedTuple):
    """Who sends a request, to which database, and the URL of that database on this node."""

    user: User
    database: str
    own_url: str | None


class HttpStream:
    """A stream with its stored texts."""

    def __init__(self, stream: Stream, texts: StoredTexts, closing: AsyncExitStack) -> None:
        self.stream = stream
        self.texts = texts
        self.closing = closing
        self.is_closed = False
        self.is_in_doubt = False
        """Whether its transaction was on a node that may have got this request before."""


class HttpStreams:
    """Answers the HTTP requests of one node."""

    def __init__(self, node: Node, callers: Callers) -> None:
        self._node = node
        self._callers = callers
        self._held: dict[bytes, tuple[HttpStream, asyncio.TimerHandle]] = {}
        """By the nonce of the only baton that goes on with each."""
        self._scope = TaskScope(
            lambda name, error: logger.error("the background task %s failed: %r", name, error)
        )

    async def pipeline(self, caller: Caller, pipeline: requests.Pipeline) -> dict[str, Any]:
        """Return the response to a pipeline. Raises QuorateError if its stream has ended."""
        opened = await self._open(caller, pipeline.baton)
        response, results = Response(), []
        async with AsyncExitStack() as on_error:
            on_error.push_async_callback(opened.closing.aclose)
            doubt = _doubt(opened, pipeline.requests)
            for request in pipeline.requests:
                results.append(await _result(opened, request, response, doubt))
                if not len(results) % STEPS_AT_ONCE:
                    await asyncio.sleep(0)
            on_error.pop_all()
        return {**await self._put_away(caller, opened), "results": results}

    async def cursor(
        self, caller: Caller, cursor: requests.Cursor
    ) -> tuple[dict[str, str | None], Iterator[dict[str, Any]]]:
        """Return the first line of the response to a cursor, and an iterator of the others."""
        opened = await self._open(caller, cursor.baton)
        request = requests.RunBatch(cursor.batch)
        async with AsyncExitStack() as on_error:
            on_error.push_async_callback(opened.closing.aclose)
            try:
                if doubt := _doubt(opened, [request]):
                    raise doubt
                opened.texts.resolve(request)
                outcomes = await run_batch(opened.stream, cursor.batch.steps, Response())
                entries = cursor_entries(outcomes)
            except ProtocolError:
                raise
            except QuorateError as error:
                entries = iter([{"type": "error", "error": encode_error(error)}])
            on_error.pop_all()
        return await self._put_away(caller, opened), entries

    async def close(self) -> None:
        """Close all streams that wait."""
        while self._held:
            _, (opened, timer) = self._held.popitem()
            timer.cancel()
            await opened.closing.aclose()
        await self._scope.close()

    async def _open(self, caller: Caller, text: str | None) -> HttpStream:
        baton = Baton(StreamState(), {}, b"")
        if text is not None:
            baton = Batons(self._node, caller.user, caller.database).read(text)
        if baton.nonce in self._held:
            opened, timer = self._held.pop(baton.nonce)
            timer.cancel()
            return opened
        if not baton.is_complete:
            raise HranaError(
                "STREAM_EXPIRED",
                "the stream has expired, along with its temporary tables and stored SQL: it was "
                f"idle for {IDLE_SECONDS:g} s, or it was opened on another node",
            )
        closing = AsyncExitStack()
        stream = await closing.enter_async_context(
            self._callers.stream(caller.user, caller.database, baton.state)
        )
        opened = HttpStream(stream, StoredTexts(baton.texts), closing)
        opened.is_in_doubt = baton.is_held
        return opened

    async def _put_away(self, caller: Caller, opened: HttpStream) -> dict[str, str | None]:
        """Hold a stream, or leave it to its baton. Return how the client goes on."""
        stream = opened.stream
        if opened.is_closed:
            await opened.closing.aclose()
            return {"baton": None, "base_url": None}
        is_complete = not stream.has_local_state and opened.texts.size <= TEXTS_MAX
        is_held = stream.in_transaction or not is_complete
        texts = opened.texts.texts if is_complete else {}
        nonce = secrets.token_bytes(NONCE_BYTES)
        baton = Baton(stream.portable, texts, nonce, is_held, is_complete)
        if is_held:
            opened.is_in_doubt = False
            timer = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._expire, nonce)
            self._held[nonce] = opened, timer
        else:
            await opened.closing.aclose()
        return {
            "baton": Batons(self._node, caller.user, caller.database).write(baton),
            "base_url": caller.own_url if is_held else None,
        }

    def _expire(self, nonce: bytes) -> None:
        opened, _ = self._held.pop(nonce)
        self._scope.clean_up(opened.closing.aclose(), name="libsql-expiry")


async def _result(
    opened: HttpStream,
    request: requests.PipelineRequest,
    response: Response,
    doubt: HranaError | None,
) -> dict[str, Any]:
    if opened.is_closed:
        raise ProtocolError("a request was sent after its stream was closed")
    try:
        if isinstance(request, requests.Close):
            opened.is_closed = True
            answered = {"type": "close"}
        elif isinstance(request, requests.StoreSql | requests.CloseSql):
            answered = opened.texts.change(request)
        elif doubt is not None and sources_of(request):
            return {"type": "error", "error": encode_error(doubt)}
        else:
            opened.texts.resolve(request)
            answered = await answer(opened.stream, request, response)
    except ProtocolError:
        raise
    except QuorateError as error:
        return {"type": "error", "error": encode_error(error)}
    return {"type": "ok", "response": answered}


def _doubt(opened: HttpStream, sent: Sequence[requests.PipelineRequest]) -> HranaError | None:
    """Return the error for a commit that a proxy or a client may be sending a second time."""
    if not opened.is_in_doubt:
        return None
    texts = [each.sql for each in sent if isinstance(each, requests.StoreSql)]
    for request in sent:
        texts += [
            source.sql or opened.texts.texts.get(source.sql_id or 0, "")
            for source in sources_of(request)
        ]
    if not any(map(may_commit, texts)):
        return None
    return HranaError(
        OUTCOME_UNKNOWN,
        "this node does not have the transaction, and committed nothing for this request. If the "
        "request was sent before, that attempt may have committed: read the rows to find out",
    )
