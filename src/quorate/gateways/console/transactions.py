"""Transactions, and decisions about those that need manual resolution."""

from __future__ import annotations

from typing import Any, ClassVar

from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.gateways.console.calls import Call
from quorate.node.monitoring.timeline import Timeline


class ListTransactions(Call, frozen=True):
    """Return the transactions that have not ended, and the latest `finished` ones."""

    finished: int = 0
    fresh: ClassVar[float] = 1.0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return up to 1,000, those that need manual resolution first."""
        found = await client.transactions.unfinished()
        found.sort(key=lambda each: (not each.parked, each.began))
        limit = min(self.finished, 1000)
        finished = await client.transactions.finished(limit) if limit else []
        ended = {each.id for each in finished}
        found = [each for each in found if each.id not in ended]
        return {"transactions": found[:1000], "count": len(found), "finished": finished}


class ShowTransaction(Call, frozen=True):
    """Return the parts of a transaction."""

    id: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return each part's state. Raises TransactionMissing."""
        return await client.transactions.parts(self.id)


class DecideTransaction(Call, frozen=True):
    """Do what `quorate transaction` does: retry, skip, commit, rollback or forget."""

    id: str
    action: str
    part: int = 0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise InvalidRequest and TransactionMissing."""
        transactions = client.transactions
        match self.action:
            case "retry":
                await transactions.retry(self.id)
            case "skip":
                await transactions.skip(self.id, self.part)
            case "forget":
                await transactions.forget(self.id)
            case "commit" | "rollback":
                await transactions.decide(self.id, commit=self.action == "commit")
            case _:
                raise InvalidRequest(f"a transaction can't be ended by {self.action!r}")
        return None
