"""What the writes of a database need from its Raft group."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from quorate.hosting.proposals import Proposals
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.host import ReadAnswer
from quorate.sql.requests import BUSY, Reply, SqlResponse


class Log(Protocol):
    """The log of a database's group."""

    @property
    def leads(self) -> bool:
        """Whether this node leads."""

    @property
    def may_write(self) -> bool:
        """Whether it leads, and has everything that earlier leaders committed."""

    @property
    def is_alone(self) -> bool:
        """Whether the group has no other voter."""

    def older_member(self, service: str, version: int) -> str:
        """Return the address of a member that lacks a version of a service, or ""."""

    def may_upgrade(self, service: str, version: int) -> bool:
        """Return whether the group may change to the format of a version of a service."""

    def step_aside(self) -> None:
        """Let the next voter lead, so that the lead goes round until a node keeps it."""

    @property
    def is_full(self) -> bool:
        """Whether the disk has no space for new entries."""

    @property
    def is_giving_way(self) -> bool:
        """Whether nothing should begin here now that the end of the lead would break."""

    def hand_over(self) -> None:
        """Let another node lead, if there is one."""

    @property
    def leader_address(self) -> str:
        """The address of the leader, or ""."""

    def propose(self, entry: bytes, answer: Callable[[Refusal | None], None]) -> None:
        """Append an entry. `answer` gets None once it is applied, or why that has failed."""

    def read(self, answer: Callable[[ReadAnswer], None]) -> None:
        """Call `answer` when everything is applied that is committed now, or if this is unknown."""

    def head_of(self, start: int, bytes_max: int) -> int:
        """Return the last entry up to which those from `start` on fit in `bytes_max`.

        The first one always fits. It may stop earlier.
        """

    def load(self, start: int, end: int, done: Callable[[Proposals | None], None]) -> None:
        """Pass the entries from `start` to `end` to `done`, or None if the first one is gone."""


class ConfirmedAnswer:
    """Holds the first answer of a transaction back until a majority has confirmed the leader.

    A deposed leader would let it read old rows, and only a commit would tell. The majority is
    asked at once, while the transaction waits for its turn. If it does not confirm, `deposed` gets
    the request's id and `reply`.
    """

    def __init__(self, log: Log, reply: Reply, deposed: Callable[[int, Reply], None]) -> None:
        self._reply = reply
        self._deposed = deposed
        self._response: SqlResponse | None = None
        self._confirmation: ReadAnswer | None = None
        log.read(self._confirmed)

    def reply(self, response: SqlResponse) -> None:
        """Send an answer once that is allowed. A refusal that shows no rows need not wait."""
        if isinstance(response, Failed) and (
            response.refusal.code is not RefusalCode.STATEMENT_FAILED
            or response.refusal.detail == BUSY
        ):
            self._reply(response)
        else:
            self._response = response
            self._release()

    def _confirmed(self, answer: ReadAnswer) -> None:
        self._confirmation = answer
        self._release()

    def _release(self) -> None:
        if self._response is None or self._confirmation is None:
            return
        if self._confirmation is ReadAnswer.READY:
            self._reply(self._response)
        else:
            # Not in the middle of the queue's own step, which has called `reply`.
            asyncio.get_running_loop().call_soon(self._deposed, self._response.id, self._reply)
