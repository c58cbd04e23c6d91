"""The node's end of direct lines: second connections on which blocking callers send requests.

A line belongs to a client's main connection, its link. Services see both as one client, so a
transaction may use either, and ends only with the link. A caller who gets no usual answer on the
line recalls its request on the link.

Invariant: a recalled request runs once, wherever it arrives first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from quorate.kv.requests import AttachLine, Done, Failed, OfferLine, Recall, encode
from quorate.runtime.transport.connection import Connection

ANSWER_BYTES_MAX: Final = 256 * 1024
"""A larger answer has to be recalled: only the link notices that a slow transfer advances."""
ENDED: Final = "the direct line has ended"

Send = Callable[[Connection, Any], None]


class LineRequest:
    """The last request of a line, and its answer until the client can't want that again."""

    __slots__ = ("_answer", "_line", "_recall", "_send")

    def __init__(self, line: Connection, send: Send) -> None:
        self._line = line
        self._send = send
        self._answer: Any = None
        self._recall: tuple[Connection, int] | None = None

    def reply(self, answer: Any) -> None:
        """Send the answer to where the client waits for it."""
        if self._recall is not None:
            link, number = self._recall
            self._send(link, replace(answer, id=number))
            return
        self._answer = answer
        # A refusal is counted and audited when it goes out on the link.
        encoded = b"" if type(answer) is Failed else encode(answer)
        fits = 0 < len(encoded) <= ANSWER_BYTES_MAX
        self._line.send(encoded if fits else encode(Done(answer.id)))

    def recall(self, link: Connection, number: int) -> None:
        """Answer on the link instead, with this id."""
        self._recall = link, number
        answer, self._answer = self._answer, None
        if answer is not None:
            self.reply(answer)


class AttachedLine:
    """A line that belongs to a link."""

    def __init__(self, ticket: bytes, connection: Connection, link: Connection) -> None:
        self.link = link
        self._ticket = ticket
        self._connection = connection
        self._number = 0
        self._last: LineRequest | None = None
        self._has_ended = False

    def begin(self, number: int, send: Send) -> LineRequest | None:
        """Take a request. Return None if it must not run: it was recalled, or its link is gone."""
        if self._has_ended or number <= self._number:
            return None
        self._number, self._last = number, LineRequest(self._connection, send)
        return self._last

    def recall(self, recall: Recall) -> bool:
        """Answer a request on the link. Return False if it has not arrived, and now never will.

        Raises LookupError if it is not the line's last request.
        """
        last, self._last = self._last, None
        if recall.ticket == self._ticket and recall.number > self._number:
            self._number = recall.number
            return False
        if (recall.ticket, recall.number) != (self._ticket, self._number) or last is None:
            raise LookupError
        last.recall(self.link, recall.id)
        return True

    def end(self) -> None:
        """Close the line, and ignore what it has still brought."""
        self._has_ended, self._last = True, None
        self._connection.close(ENDED)


class DirectLines:
    """The lines of all clients of a node. A link has at most one."""

    def __init__(self) -> None:
        self.by_connection: dict[Connection, AttachedLine] = {}
        self._by_link: dict[Connection, AttachedLine] = {}
        self._offered: dict[bytes, Connection] = {}
        self._tickets: dict[Connection, bytes] = {}

    def offer(self, connection: Connection, request: OfferLine) -> None:
        """Let the link that shows the same ticket have this connection as its line."""
        if connection in self._tickets or request.ticket in self._offered:
            connection.close("a line was offered twice")
            return
        self._offered[request.ticket], self._tickets[connection] = connection, request.ticket
        connection.send(encode(Done(request.id)))

    def attach(self, link: Connection, request: AttachLine) -> None:
        """Give a link the line that was offered with a ticket, in the place of an earlier one.

        If that line is gone already, the client finds out with its first request.
        """
        connection = self._offered.get(request.ticket)
        if link in self._tickets or connection in self.by_connection:
            link.close("a line was attached twice")
            return
        if (earlier := self._by_link.pop(link, None)) is not None:
            earlier.end()
        if connection is not None:
            line = AttachedLine(request.ticket, connection, link)
            self.by_connection[connection] = self._by_link[link] = line
        link.send(encode(Done(request.id)))

    def recall(self, link: Connection, recall: Recall) -> bool:
        """Return whether the recalled request has to run now. Otherwise it gets its answer."""
        line = self._by_link.get(link)
        if line is None:
            return True  # a line that was never attached has served no request
        try:
            return not line.recall(recall)
        except LookupError:
            link.close("the recalled request is unknown")
            return False

    def lost(self, connection: Connection) -> None:
        """Handle the end of any connection. A link keeps the last answer of a lost line."""
        if (ticket := self._tickets.pop(connection, None)) is not None:
            del self._offered[ticket]
        self.by_connection.pop(connection, None)
        if (line := self._by_link.pop(connection, None)) is not None:
            line.end()
