"""Writes, reads and scans of maps, each sent to all or some owners until enough have answered."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from functools import partial, reduce
from typing import Final, Generic, TypeAlias, TypeVar

from quorate.protocol.leaderless.consistency import MapConsistency, is_enough
from quorate.protocol.leaderless.messages import (
    Answer,
    Draft,
    Entry,
    Fetch,
    Fetched,
    Keep,
    OtherView,
    Request,
    Scanned,
    Store,
    Stored,
    decode_record,
    encode_record,
    newest,
)
from quorate.protocol.leaderless.step import (
    Drawn,
    Ending,
    Event,
    Output,
    Receive,
    Result,
    TimerFired,
)
from quorate.protocol.placement.table import Owners

MILLISECOND: Final = 1_000_000
RETRY_NS: Final = 100 * MILLISECOND
"""The time after which a request is sent again to owners that have not answered."""
BYTE_NS: Final = 200
"""A large write waits this long for each of its bytes instead, or retries would slow it down."""
RPC_TIMEOUT_NS: Final = 2_000 * MILLISECOND
"""How long an operation waits for answers before it fails."""
HEDGE_NS: Final = 20 * MILLISECOND
"""The time after which a read also asks the owners that it did not need at first."""


class WriteOperation:
    """Sends writes to all owners, and ends when as many have stored them as `level` requires.

    It then goes on until all owners have them, or `RPC_TIMEOUT_NS` is over. If an owner has
    something newer, it answers with that time. The host then repeats the write with a later time
    before it answers its caller, so a clock that is ahead can't make another node's write
    disappear.

    Owners in `absent` are not asked at all. With `records` instead of `drafts`, it sends records of
    earlier writes to owners that lack them.
    """

    def __init__(  # noqa: PLR0913  the data, the owners and the level
        self,
        operation: int,
        drafts: Sequence[Draft],
        records: tuple[tuple[bytes, bytes], ...] = (),
        *,
        epoch: int,
        owners: Owners,
        level: MapConsistency,
        absent: Collection[int] = (),
    ) -> None:
        self.drafts = drafts
        self.records = records
        self._operation = operation
        self._epoch = epoch
        self._owners = owners
        nodes = dict.fromkeys(node for row in owners for node in row)
        self._nodes = [node for node in nodes if node not in absent]
        self._absent = [node for node in nodes if node in absent]
        self._level = level
        self._until = 0
        self._answered: dict[int, None] = {}
        self._overtaken: dict[int, int] = {}
        self._ended = False
        self._retry_ns = RETRY_NS

    def step(self, event: Event) -> Output:
        """Take one event; return everything that follows from it."""
        output = Output()
        match event:
            case Receive():
                self._receive(event, output)
            case Drawn():
                self._take_time(event, output)
            case _:
                self._time_out(event, output)
        return output

    def _time_out(self, event: TimerFired, output: Output) -> None:
        self._until = self._until or event.at + RPC_TIMEOUT_NS
        if not self.records:
            output.draw = True
        elif event.at < self._until:
            self._send(event.at, output)
        else:
            if not self._ended:
                output.ending = Ending(Result.TIMED_OUT, answered=len(self._answered))
            late = [node for node in self._nodes if node not in self._answered]
            self._finish((*late, *self._absent), output)

    def _take_time(self, event: Drawn, output: Output) -> None:
        self.records = tuple(
            (
                draft.key,
                encode_record(
                    Entry(event.time, event.node, draft.value, draft.expires_ms, draft.idle_ms)
                ),
            )
            for draft in self.drafts
        )
        self._send(event.at, output)

    def _send(self, at: int, output: Output) -> None:
        request = Store(self._operation, self._epoch, self.records)
        output.send += [(node, request) for node in self._nodes if node not in self._answered]
        size = sum(len(record) for _, record in self.records)
        self._retry_ns = min(max(RETRY_NS, size * BYTE_NS), RPC_TIMEOUT_NS // 2)
        output.deadline = min(at + self._retry_ns, self._until)

    def _receive(self, event: Receive, output: Output) -> None:
        reply = event.reply
        output.deadline = min(event.at + self._retry_ns, self._until)
        if isinstance(reply, OtherView):
            if reply.epoch > self._epoch and not self._ended:
                output.ending = Ending(Result.MOVED, epoch=reply.epoch)
                output.settled = True
            return
        if not isinstance(reply, Stored) or event.sender in self._answered:
            return
        self._answered[event.sender] = None
        if not self._ended:
            for place, time in reply.overtaken:
                self._overtaken[place] = max(time, self._overtaken.get(place, 0))
            if is_enough(self._level, self._owners, self._answered):
                self._ended = True
                overtaken = tuple(sorted(self._overtaken.items()))
                output.ending = Ending(Result.DONE, overtaken=overtaken)
        if len(self._answered) == len(self._nodes) and self._ended:
            self._finish(tuple(self._absent), output)

    def _finish(self, behind: tuple[int, ...], output: Output) -> None:
        output.behind = behind
        output.settled = True


Found = TypeVar("Found", bound=Answer)


class QuorumRead(ABC, Generic[Found]):
    """Base class of reads: asks as many owners as needed, and the others if those are slow.

    Owners are asked in the order of `preference`. Subclasses process the answers.
    """

    def __init__(
        self, request: Request, *, owners: Owners, level: MapConsistency, preference: Sequence[int]
    ) -> None:
        self._request = request
        self._owners = owners
        self._level = level
        self._preference = preference
        self._until = 0
        self._found: dict[int, Found] = {}
        self._repairs: dict[int, Request] = {}

    def step(self, event: Event) -> Output:
        """Take one event; return everything that follows from it."""
        output = Output()
        match event:
            case Receive():
                self._receive(event, output)
            case TimerFired():
                self._time_out(event, output)
        return output

    def _enough(self, nodes: Collection[int]) -> bool:
        return is_enough(self._level, self._owners, nodes)

    @abstractmethod
    def _take(self, sender: int, found: Found, output: Output) -> None:
        """Process an owner's first answer."""

    def _repaired(self, sender: int, output: Output) -> None:
        """Handle that an owner has stored the records that it lacked."""

    def _end(self, ending: Ending, output: Output) -> None:
        output.ending = ending
        output.settled = True

    def _time_out(self, event: TimerFired, output: Output) -> None:
        if not self._until:
            self._until = event.at + RPC_TIMEOUT_NS
            self._ask(self._first(), output)
            output.deadline = event.at + HEDGE_NS
        elif event.at >= self._until:
            self._end(Ending(Result.TIMED_OUT, answered=len(self._found)), output)
        else:
            output.send += list(self._repairs.items())
            self._ask([node for node in self._preference if node not in self._found], output)
            output.deadline = min(event.at + RETRY_NS, self._until)

    def _first(self) -> list[int]:
        """Return the first owners in order of preference, as many as the level needs."""
        asked: list[int] = []
        for node in self._preference:
            if self._enough(asked):
                break
            asked.append(node)
        return asked

    def _ask(self, nodes: Sequence[int], output: Output) -> None:
        output.send += [(node, self._request) for node in nodes]

    def _receive(self, event: Receive, output: Output) -> None:
        reply = event.reply
        output.deadline = min(event.at + RETRY_NS, self._until)
        if isinstance(reply, OtherView):
            if reply.epoch > self._request.epoch:
                self._end(Ending(Result.MOVED, epoch=reply.epoch), output)
        elif isinstance(reply, Stored):
            if self._repairs.pop(event.sender, None) is not None:
                self._repaired(event.sender, output)
        elif event.sender not in self._found:
            self._found[event.sender] = reply  # type: ignore[assignment]  # it answers the request
            self._take(event.sender, self._found[event.sender], output)


Merge: TypeAlias = Callable[[bytes, bytes, bytes], bytes]
"""A function that takes a key and two records of it, and returns the merged record."""


def newest_record(_: bytes, one: bytes, other: bytes, /) -> bytes:
    """Return the newer of two records."""
    entry = decode_record(one)
    return one if newest(entry, decode_record(other)) is entry else other


class ReadOperation(QuorumRead[Fetched]):
    """Returns the newest record of each key, or what `merge` returns for all its records.

    Invariant: what a quorum read returns, a quorum has stored, so no later read returns anything
    older. If the owners differ, the read sends the newest records to those that lack them before it
    ends (read repair).

    With `max_bytes`, it may return only the first records: as many as all answers have.
    """

    def __init__(  # noqa: PLR0913  the keys, the owners and how to merge
        self,
        operation: int,
        keys: Sequence[bytes],
        *,
        epoch: int,
        owners: Owners,
        level: MapConsistency,
        preference: Sequence[int],
        merge: Merge = newest_record,
        max_bytes: int = 0,
    ) -> None:
        request = Fetch(operation, epoch, tuple(keys), max_bytes)
        super().__init__(request, owners=owners, level=level, preference=preference)
        self._fetch = request
        self._merge = merge
        self._newest: tuple[bytes | None, ...] = ()
        self._holding: dict[int, object] = {}
        """The owners that are known to have the newest records."""

    def _take(self, sender: int, found: Fetched, output: Output) -> None:
        if self._newest:
            # A late answer: if it has the newest records, it counts for the quorum.
            if found.records[: len(self._newest)] == self._newest:
                self._repaired(sender, output)
        elif self._enough(self._found):
            self._compare(output)

    def _repaired(self, sender: int, output: Output) -> None:
        self._holding[sender] = None
        if self._enough(self._holding):
            self._end(Ending(Result.DONE, self._newest), output)

    def _compare(self, output: Output) -> None:
        count = min(len(found.records) for found in self._found.values())
        keys = self._fetch.keys[:count]
        answers = [found.records[:count] for found in self._found.values()]
        first = answers[0]
        if all(answer == first for answer in answers):
            self._end(Ending(Result.DONE, first), output)
            return
        self._newest = tuple(map(self._newest_of, keys, zip(*answers, strict=True), strict=False))
        for node, records in zip(self._found, answers, strict=True):
            lacking = tuple(
                (key, wanted)
                for key, held, wanted in zip(keys, records, self._newest, strict=True)
                if wanted is not None and held != wanted
            )
            if lacking:
                self._repairs[node] = Keep(self._fetch.operation, self._fetch.epoch, lacking)
            else:
                self._holding[node] = None
        output.send += list(self._repairs.items())

    def _newest_of(self, key: bytes, records: tuple[bytes | None, ...]) -> bytes | None:
        found = [record for record in dict.fromkeys(records) if record is not None]
        return reduce(partial(self._merge, key), found) if found else None


class ScanOperation(QuorumRead[Scanned]):
    """Returns the next page of the keys with a prefix; its request is a `Scan`.

    `Ending.more` is true if there may be more keys after the last one.
    """

    def _take(self, _: int, __: Scanned, output: Output) -> None:
        if not self._enough(self._found):
            return
        pages = self._found.values()
        # An owner whose page was full may have more keys after the page's last one.
        last = min((page.keys[-1] for page in pages if page.more), default=None)
        keys = sorted({key for page in pages for key in page.keys if last is None or key <= last})
        self._end(Ending(Result.DONE, tuple(keys), more=last is not None), output)
