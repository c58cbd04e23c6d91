"""Logs and traces name the transaction."""

from __future__ import annotations

import logging

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from tests.transactions import travel
from tests.transactions.travel import Trip

from quorate import Client
from quorate.transactions.logs import TransactionFilter

pytestmark = pytest.mark.peer


def test_log_records_have_the_name_of_the_open_transaction() -> None:
    def named() -> str:
        record = logging.makeLogRecord({"msg": "booked"})
        assert TransactionFilter().filter(record)
        return str(vars(record)["transaction"])

    with Client("memory:") as client:
        with client.transaction("trip/1"):
            assert named() == "trip/1"
        with client.transaction() as tx:
            assert named() == tx.id
        assert named() == ""


def test_each_call_has_a_span() -> None:
    spans = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    trace.set_tracer_provider(provider)
    travel.reset()
    with Client("memory:") as client, client.transaction() as tx:
        trip = Trip("Kim", 2)
        tx.run(travel.reserve_seat, trip, confirm=travel.take_seat, undo=travel.release_seat)
    found = spans.get_finished_spans()
    assert [span.name for span in found] == ["act reserve_seat", "confirm take_seat"]
    assert found[0].attributes is not None
    assert found[0].attributes["quorate.transaction"] == tx.id
