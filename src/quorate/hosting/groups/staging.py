"""Replaces a group by one that begins with data, with one change of the catalogue.

The new group is first *staged*: it has a number and nodes, but no name and no Raft members. Its
service puts the same files on a majority of these nodes. They stand for a log of `Place.start`
entries, so a founder without them can't be elected, and gets a snapshot from the leader. `publish`
then gives the group its name, and deletes the group that had it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.hosting.groups.catalogue import Catalogue, Staged
from quorate.hosting.groups.planner import Answer, Planner
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal, RefusalCode

CHECK_SECONDS: Final = 10.0
CHECKS_MAX: Final = 6
"""A staged group is deleted if its client was silent during so many checks."""
ANY_GROUP: Final = -1
"""In the place of the group that is replaced: whichever has the name."""
GIVEN_UP: Final = Refusal(
    RefusalCode.INVALID_REQUEST,
    "the load was aborted, because another one started or it was idle for a minute: nothing was "
    "changed",
)
OVERTAKEN: Final = Refusal(
    RefusalCode.INVALID_REQUEST,
    "another program created or replaced it in the meantime: the load changed nothing",
)


class Staging:
    """The staged groups of one kind. Only the store's leader changes them."""

    def __init__(self, host: Host, planner: Planner) -> None:
        self._host = host
        self._planner = planner
        self._silence: dict[int, int] = {}
        """By token, during how many checks its client was silent."""
        self._timer: asyncio.TimerHandle | None = None

    def stage(self, name: str, token: int, answer: Answer, *, founder: int = 0) -> None:
        """Stage a group for a name, in the place of one with another token.

        With a `founder`, only that node needs the files.
        """

        def edit(catalogue: Catalogue) -> Catalogue:
            if _find(catalogue, name, token):
                return catalogue
            place = self._planner.successor(catalogue.places.get(name), founder)
            return catalogue.with_staged(name, Staged(token, place))

        self._edit(
            edit, lambda now: None if _find(now, name, token) else GIVEN_UP, answer, creates=True
        )

    def has(self, name: str, token: int) -> bool:
        """Return whether a group is staged with this token. Any node can tell."""
        return _find(self._planner.catalogue, name, token)

    def renew(self, token: int) -> None:
        """Note that the client of a staged group is alive."""
        self._silence.pop(token, None)

    def publish(self, name: str, group: int, replaces: int, answer: Answer) -> None:
        """Give a staged group its name, if that is free or belongs to the group `replaces`."""

        def is_staged(catalogue: Catalogue) -> bool:
            return name in catalogue.staged and catalogue.staged[name].place.group == group

        def edit(catalogue: Catalogue) -> Catalogue:
            old = catalogue.places.get(name)
            may_replace = old is None or replaces in (ANY_GROUP, old.group)
            return catalogue.published(name) if is_staged(catalogue) and may_replace else catalogue

        def judge(catalogue: Catalogue) -> Refusal | None:
            if name in catalogue.places and catalogue.places[name].group == group:
                return None
            return OVERTAKEN if is_staged(catalogue) else GIVEN_UP

        self._edit(edit, judge, answer)

    def discard(self, name: str, token: int, answer: Answer) -> None:
        """Delete a group, if it is still staged."""
        self._planner.edit(
            lambda now: now.with_staged(name, None) if _find(now, name, token) else now, answer
        )

    def watch(self) -> None:
        """Look out for silent clients. Call it when the catalogue has changed."""
        if self._timer is None and self._planner.catalogue.staged:
            self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _edit(
        self,
        edit: Callable[[Catalogue], Catalogue],
        judge: Callable[[Catalogue], Refusal | None],
        answer: Answer,
        *,
        creates: bool = False,
    ) -> None:
        def done(refusal: Refusal | None) -> None:
            self._planner.update()
            answer(refusal or judge(self._planner.catalogue))

        self._planner.edit(edit, done, creates=creates)

    def _check(self) -> None:
        self._timer = None
        staged = self._planner.catalogue.staged if self._host.store.leads else {}
        self._silence = {e.token: self._silence.get(e.token, 0) + 1 for e in staged.values()}
        for name, each in staged.items():
            if self._silence[each.token] > CHECKS_MAX:
                self.discard(name, each.token, lambda _: None)
        self.watch()


def _find(catalogue: Catalogue, name: str, token: int) -> bool:
    return name in catalogue.staged and catalogue.staged[name].token == token
