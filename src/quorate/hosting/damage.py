"""The damage that a node has found on its disks, and has not healed yet.

Every part of a node reports here, whether a read or a scrub found it. `status`, the metrics and
the console show it, and the health counts a damaged copy as one that may fail at any moment.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Hashable
from itertools import islice
from typing import Final

import msgspec

REPORTED_MAX: Final = 100
"""How many names of each service a report has. The rest are reported as data without a name."""

logger = logging.getLogger("quorate.damage")


class Damaged(msgspec.Struct, frozen=True):
    """The damage in one node's copy of some data."""

    service: str
    name: str
    """The name of its replica sets. "" stands for all data of the service."""
    text: str
    """What is damaged, such as "page 7 of main.db". Only users who may see the name get it."""
    count: int = 1


class DamageLog:
    """What is damaged on this node now, and how much was found and healed since its start."""

    def __init__(self) -> None:
        self.found_total: Counter[str] = Counter()
        self.healed_total: Counter[str] = Counter()
        self._open: dict[tuple[str, str], dict[Hashable, str]] = {}

    def found(self, service: str, name: str, item: Hashable, text: str) -> None:
        """Note that an item of the data `name` is damaged. A repetition changes nothing."""
        items = self._open.setdefault((service, name), {})
        if item not in items:
            if len(items) < REPORTED_MAX:
                logger.error("damage in %s: %s", service, text)
            items[item] = text
            self.found_total[service] += 1

    def healed(self, service: str, name: str, item: Hashable) -> None:
        """Note that an item is intact again, or was deleted. It need not have been damaged."""
        items = self._open.get((service, name), {})
        if (text := items.pop(item, None)) is None:
            return
        self.healed_total[service] += 1
        if not items:
            del self._open[service, name]
            logger.warning("the damage in %s was repaired: %s", service, text)

    def note(self, service: str, name: str, item: Hashable, text: str) -> None:
        """Note that an item is damaged, or with the text "" that it is healed."""
        if text:
            self.found(service, name, item, text)
        else:
            self.healed(service, name, item)

    def healed_all(self, service: str, name: str) -> None:
        """Note that this node's copy of the data `name` was replaced, or deleted."""
        for item in list(self._open.get((service, name), ())):
            self.healed(service, name, item)

    def report(self) -> tuple[Damaged, ...]:
        """Return the damage that is not healed yet."""
        by_service: dict[str, list[Damaged]] = {}
        for (service, name), items in self._open.items():
            damaged = Damaged(service, name, next(iter(items.values())), len(items))
            by_service.setdefault(service, []).append(damaged)
        report: list[Damaged] = []
        for service, found in by_service.items():
            report += islice(found, REPORTED_MAX)
            if rest := sum(each.count for each in found[REPORTED_MAX:]):
                report.append(Damaged(service, "", "further data", rest))
        return tuple(report)
