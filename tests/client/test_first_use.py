"""Threads that use a part of a client for the first time, all at once, get the same one."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate.files.client.files import Files
from quorate.files.client.writers import FileTransaction
from quorate.tasks import Tasks
from quorate.transactions import Transactions
from quorate.tree.client.znodes import Znodes


def overtake(monkeypatch, kind, work):
    """While the next object of a class is being made, let another thread do all of `work`."""
    original = kind.__init__

    def make(*given, **named):
        monkeypatch.setattr(kind, "__init__", original)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(work).result()
        original(*given, **named)

    monkeypatch.setattr(kind, "__init__", make)


@pytest.mark.parametrize(
    ("part", "kind", "has_objects"),
    [
        pytest.param("transactions", Transactions, False, id="transactions"),
        pytest.param("tasks", Tasks, False, id="tasks"),
        pytest.param("znodes", Znodes, False, id="znodes"),
        pytest.param("files", Files, False, id="files"),
        pytest.param("files", Files, True, id="files in an object store"),
    ],
)
def test_two_threads_get_the_same_part(tmp_path, monkeypatch, part, kind, has_objects):
    # Closing the client would leave a second one running, with its connections and workers.
    url = f"file:{tmp_path}" if part == "znodes" else "memory:"
    with quorate.Client(url, files=f"file:{tmp_path}" if has_objects else "") as client:
        found = []
        overtake(monkeypatch, kind, lambda: found.append(getattr(client, part)._wrapped))
        found.append(getattr(client, part)._wrapped)

        assert found == [getattr(client, part)._wrapped] * 2


def test_a_transaction_publishes_the_files_of_all_threads(monkeypatch):
    with quorate.Client("memory:") as client:
        with client.transaction() as tx:
            overtake(monkeypatch, FileTransaction, lambda: tx.files.write("first", b"1"))
            tx.files.write("second", b"2")

        assert [client.files.read(name) for name in ("first", "second")] == [b"1", b"2"]
