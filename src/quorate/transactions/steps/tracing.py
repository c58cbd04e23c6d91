"""Spans of OpenTelemetry for the calls of transactions, if the program uses it."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from quorate.transactions.call import Call


def span(call: Call, target: str) -> AbstractContextManager[Any]:
    """Return a span for a call of a function or a service."""
    api = sys.modules.get("opentelemetry.trace")
    if api is None:  # the program does not use it
        return nullcontext()
    attributes = {
        "quorate.transaction": call.transaction,
        "quorate.part": call.part,
        "quorate.operation": str(call.operation),
    }
    tracer = api.get_tracer("quorate.transactions")
    found: AbstractContextManager[Any] = tracer.start_as_current_span(
        f"{call.operation} {target}", attributes=attributes
    )
    return found


def trace_headers() -> dict[str, str]:
    """Return the headers by which a service goes on with the trace."""
    headers: dict[str, str] = {}
    if (api := sys.modules.get("opentelemetry.propagate")) is not None:
        api.inject(headers)
    return headers
