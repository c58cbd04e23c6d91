"""The batcher keeps few entries in flight, and gives each write its own outcome."""

from __future__ import annotations

import asyncio

from quorate.hosting.groups.batcher import IN_FLIGHT_MAX, Batcher
from quorate.kv.commands import Refusal, RefusalCode

LOST = Refusal(RefusalCode.NOT_LEADER, "leadership changed")


class Group:
    """A leader's log whose entries end when the test says so, and the writes for it."""

    leads = True
    has_waiting_proposal = False

    def __init__(self) -> None:
        self.in_flight, self.answers = [], []
        self._batcher = Batcher(self, self)

    def propose(self, _entry, answer) -> None:
        self.in_flight.append(answer)

    def may_propose(self, _write) -> bool:
        return True

    def pack(self, writes) -> bytes:
        return b"".join(writes)

    def outcomes(self) -> list[str]:
        return ["first", "second"]

    async def write(self) -> None:
        self._batcher.submit(b"write", self.answers.append, size=5, outcomes=1)
        await asyncio.sleep(0)

    async def end_entry(self, refusal: Refusal | None) -> None:
        assert self.in_flight, "the write was not proposed"
        self.in_flight.pop(0)(refusal)
        await asyncio.sleep(0)


def test_a_write_waits_until_an_entry_in_flight_ends() -> None:
    async def main() -> None:
        group = Group()
        for _ in range(IN_FLIGHT_MAX + 1):
            await group.write()
        assert len(group.in_flight) == IN_FLIGHT_MAX
        await group.end_entry(None)
        assert (len(group.in_flight), group.answers) == (IN_FLIGHT_MAX, [["first"]])

    asyncio.run(main())


def test_writes_go_on_after_any_number_of_failed_entries() -> None:
    async def main() -> None:
        group, failures = Group(), [LOST] * 2 * IN_FLIGHT_MAX
        for refusal in (*failures, None):
            await group.write()
            await group.end_entry(refusal)
        assert group.answers == [*failures, ["first"]]

    asyncio.run(main())


def test_writes_that_share_an_entry_get_their_own_outcomes() -> None:
    async def main() -> None:
        group = Group()
        await asyncio.gather(group.write(), group.write())
        await group.end_entry(None)
        assert group.answers == [["first"], ["second"]]

    asyncio.run(main())
