"""The parts of the blocking task API that are written by hand."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Generic, overload

from quorate.client.portal import Portal
from quorate.client.sync_mixins import Blocking
from quorate.tasks.info import TaskInfo
from quorate.tasks.tasks import Arguments, Result, TaskHandle, Tasks


class SyncTaskHandle(Blocking[TaskHandle[Result]], Generic[Result]):
    """A task that was started. Other processes can pass its `id` to `client.tasks`."""

    @property
    def id(self) -> str:
        """The task's unique id."""
        return self._wrapped.id

    def result(self, timeout: float | None = None) -> Result:
        """Wait for the task to finish, and return its result.

        Raises TaskFailed, TaskCancelled, TaskMissing, and TimeoutError after `timeout` seconds.
        """
        return self._portal.call(lambda: self._wrapped.result(timeout))

    def info(self) -> TaskInfo:
        """Return the task's state. Raises TaskMissing."""
        return self._portal.call(self._wrapped.info)

    def cancel(self) -> bool:
        """Cancel the task. Return False if it has already succeeded or failed."""
        return self._portal.call(self._wrapped.cancel)


class TasksBody:
    """Starts tasks with the types of their arguments and results."""

    _portal: Portal
    _wrapped: Tasks

    @overload
    def start(
        self,
        task: Callable[Arguments, Coroutine[Any, Any, Result]],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> SyncTaskHandle[Result]: ...
    @overload
    def start(
        self,
        task: Callable[Arguments, Result],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> SyncTaskHandle[Result]: ...

    def start(self, task: Any, /, *arguments: Any, **keywords: Any) -> SyncTaskHandle[Any]:
        """Store a call for the workers, and return its handle without waiting for it.

        If its name is taken, the handle is that of the task which has it. Raises InvalidRequest for
        arguments that can't be stored, and QuotaExceeded if the queue is full.
        """
        handle = self._portal.call(
            lambda: self._wrapped.start(task, *arguments, **keywords), goes_on=True
        )
        return SyncTaskHandle(self._portal, handle)
