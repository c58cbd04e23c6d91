"""Guards the client's tasks against the functions of users that they call."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def exits_as_errors() -> Iterator[None]:
    """Keep a function that exits, or awaits a cancelled task, from ending a task of the client."""
    try:
        yield
    except (asyncio.CancelledError, SystemExit) as error:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        raise RuntimeError(f"the function raised {error!r}") from error
