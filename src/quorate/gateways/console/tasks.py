"""Background tasks, with their queues and schedules."""

from __future__ import annotations

from typing import Any, ClassVar, Literal

from msgspec.structs import replace

from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.gateways.console.calls import Call
from quorate.node.monitoring.timeline import Timeline


class ListQueues(Call, frozen=True):
    """Return the queues and the schedules."""

    fresh: ClassVar[float] = 1.0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return those that the user may read."""
        return {"queues": await client.tasks.queues(), "schedules": await client.tasks.schedules()}


class ListTasks(Call, frozen=True):
    """Return the newest tasks that match a filter."""

    queue: str = ""
    state: str = ""
    search: str = ""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return up to 100, without the long texts that only `ShowTask` needs."""
        found = await client.tasks.find(queue=self.queue, state=self.state, search=self.search)
        return [replace(each, result="", error="", traceback="") for each in found]


class ShowTask(Call, frozen=True):
    """Return one task."""

    id: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise TaskMissing."""
        return await client.tasks.info(self.id)


class DecideTask(Call, frozen=True):
    """Retry or cancel a task."""

    id: str
    action: Literal["retry", "cancel"]

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise InvalidRequest and TaskMissing."""
        if self.action == "retry":
            await client.tasks.retry(self.id)
        elif not await client.tasks.cancel(self.id):
            raise InvalidRequest(f"the task {self.id} has already finished")
