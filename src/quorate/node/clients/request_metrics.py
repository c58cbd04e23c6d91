"""Counts clients' requests, and how long their answers took, by what they ask for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from quorate.kv.commands import RefusalCode
from quorate.kv.requests import KeepAlive, OpenWatch, ReadAll, Write
from quorate.node.services import SERVICES
from quorate.runtime.monitoring.durations import Durations
from quorate.runtime.monitoring.prometheus import Metric

NANOSECONDS: Final = 1e-9
_OF_SERVICES: Final[dict[type, str]] = {
    kind: label for each in SERVICES for kind, label in each.requests.items() if label
}
_UNTIMED: Final[list[type]] = [kind for each in SERVICES for kind in each.waiting_reads]
TIMED: Final[dict[type, str]] = {
    Write: "write",
    ReadAll: "read",
    **{kind: label for kind, label in _OF_SERVICES.items() if kind not in _UNTIMED},
}
"""The requests whose answers are timed. The names are those of the metrics: they never change."""
COUNTED: Final[dict[type, str]] = {
    **TIMED,
    KeepAlive: "keep_alive",
    OpenWatch: "watch",
    **_OF_SERVICES,
}
"""The names of requests. All others are called `other`."""
OTHER: Final = "other"


class RequestMetrics:
    """The counts of one node. `now` returns a time in nanoseconds."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._times = {name: Durations() for name in TIMED.values()}
        self._times_of = {kind: self._times[name] for kind, name in TIMED.items()}
        self.received: dict[type, int] = dict.fromkeys(COUNTED, 0)
        """How many requests of each type have come."""
        self.refused: Counter[RefusalCode] = Counter()
        """How many requests were refused, by the reason."""

    def begin(self, kind: type) -> Callable[[], None]:
        """Return what to call when a request that has just come is answered."""
        times = self._times_of.get(kind)
        return _ignore if times is None else partial(self._end, times, self._now())

    def metrics(self) -> Iterator[Metric]:
        """Return the counts as metrics."""
        received = dict.fromkeys([*COUNTED.values(), OTHER], 0)
        for kind, count in self.received.items():
            received[COUNTED.get(kind, OTHER)] += count
        yield Metric(
            "quorate_requests_total",
            "counter",
            "Client requests. One request may carry many writes or reads.",
            [({"request": name}, count) for name, count in received.items()],
        )
        yield Metric(
            "quorate_request_duration_seconds",
            "histogram",
            "Time from receiving a request to sending its response.",
            [({"request": name}, times.read()) for name, times in self._times.items()],
        )
        yield Metric(
            "quorate_requests_refused_total",
            "counter",
            "Requests that were rejected entirely, by reason.",
            [({"reason": code.name.lower()}, self.refused[code]) for code in RefusalCode],
        )

    def _end(self, times: Durations, began: int) -> None:
        times.add((self._now() - began) * NANOSECONDS)


def _ignore() -> None:
    """Do nothing: such requests are not timed."""
