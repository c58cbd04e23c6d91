"""A transaction of fsspec has the changes of its own thread or task, all of them, and no others."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import fsspec
import pandas as pd
import pytest

from quorate.errors import InvalidRequest
from quorate.files.fsspec_filesystem import QuorateFileSystem

pytestmark = pytest.mark.peer


@pytest.fixture
def fs(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setenv("QUORATE_URL", "memory:")
    system = fsspec.filesystem("quorate")
    yield system
    system.close()
    QuorateFileSystem.clear_instance_cache()


@contextmanager
def failing_transaction(fs: Any) -> Iterator[None]:
    with suppress(ZeroDivisionError), fs.transaction:
        yield
        raise ZeroDivisionError


def in_thread(function: Callable[..., object], *arguments: object) -> None:
    with ThreadPoolExecutor(1) as pool:
        pool.submit(contextvars.Context().run, function, *arguments).result()


def write_by_url(path: str) -> None:
    with fsspec.open(f"quorate://{path}", "wb") as file:
        file.write(b"1")


def test_a_rollback_keeps_the_file_of_another_thread(fs: Any) -> None:
    with failing_transaction(fs):
        write_by_url("t/own")
        in_thread(write_by_url, "t/other")
    assert fs.find("t") == ["t/other"]


def test_threads_that_share_a_file_system_have_a_transaction_each(fs: Any) -> None:
    def commit() -> None:
        with fs.transaction:
            fs.pipe("t/other", b"1")

    with failing_transaction(fs):
        fs.pipe("t/before", b"1")
        in_thread(commit)
        fs.pipe("t/after", b"1")
    assert fs.find("t") == ["t/other"]


def test_a_thread_that_may_or_may_not_work_for_a_transaction_is_refused(fs: Any) -> None:
    with fs.transaction:
        for change in (fs.touch, fs.mkdir, fs.rm, lambda path: fs.pipe(path, b"1")):
            with pytest.raises(InvalidRequest, match="another thread has a transaction"):
                in_thread(change, "t/unclear")
        in_thread(fs.exists, "t")
    in_thread(fs.touch, "t/later")
    assert fs.find("t") == ["t/later"]


def test_a_pooled_thread_that_has_left_the_context_of_its_transaction_is_refused(fs: Any) -> None:
    with fs.transaction, pytest.raises(InvalidRequest, match="another thread"):
        contextvars.Context().run(fs.pipe, "t/unclear", b"1")


def test_threads_share_connections_only_with_the_same_configuration(
    fs: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fs.pipe("t/file", b"1")
    monkeypatch.setitem(fsspec.config.conf, "quorate", {"timeout": 7})
    other = fsspec.filesystem("quorate")
    assert not other.exists("t")  # each client of memory: has its own store
    other.close()


def test_a_worker_with_the_context_of_a_transaction_writes_in_it(fs: Any) -> None:
    with fs.transaction:
        in_thread(contextvars.copy_context().run, fs.pipe, "t/1", b"1")
        in_thread(contextvars.copy_context().run, write_by_url, "t/2")
        assert fs.find("t") == []
    assert fs.find("t") == ["t/1", "t/2"]


def test_a_rollback_takes_the_files_of_its_subtasks_and_keeps_those_of_other_tasks(fs: Any) -> None:
    async def run() -> None:
        async def write(path: str) -> None:
            fs.pipe(path, b"1")

        other = asyncio.create_task(write("t/other"))
        with failing_transaction(fs):
            await asyncio.gather(other, write("t/own"))

    asyncio.run(run())
    assert fs.find("t") == ["t/other"]


@pytest.mark.slow
def test_the_threads_of_pyarrow_write_in_the_transaction_of_their_caller(fs: Any) -> None:
    frame = pd.DataFrame({"fruit": ["apples", "pears"], "count": [10, 3]})
    with failing_transaction(fs):
        frame.to_parquet("quorate://t/sales", partition_cols=["fruit"])
    assert not fs.exists("t")
    with fs.transaction:
        frame.to_parquet("quorate://t/sales", partition_cols=["fruit"])
        assert fs.find("t") == []
    assert len(fs.find("t")) == 2


def test_a_transaction_that_could_not_end_as_a_whole_is_refused_at_its_start(fs: Any) -> None:
    with fs.transaction, pytest.raises(InvalidRequest, match="nested"):
        fs.transaction.start()
    with pytest.raises(InvalidRequest, match="asynchronous"):
        QuorateFileSystem(asynchronous=True).start_transaction()


CHANGES: dict[str, Callable[[Any], object]] = {
    "rm": lambda fs: fs.rm("t/file"),
    "rm -r": lambda fs: fs.rm("t", recursive=True),
    "rm to a depth": lambda fs: fs.rm("t", recursive=True, maxdepth=1),
    "rm_file": lambda fs: fs.rm_file("t/file"),
    "rmdir": lambda fs: fs.rmdir("t/empty"),
    "mv": lambda fs: fs.mv("t/file", "t/new"),
    "mv to a depth": lambda fs: fs.mv("t", "u", recursive=True, maxdepth=1),
    "cp": lambda fs: fs.cp("t/file", "t/new"),
    "cp -r": lambda fs: fs.cp("t", "u", recursive=True),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_that_no_rollback_would_undo_is_refused(fs: Any, change: str) -> None:
    fs.pipe("t/file", b"1")
    fs.mkdir("t/empty")
    with fs.transaction, pytest.raises(InvalidRequest, match="can't be part of a transaction"):
        CHANGES[change](fs)
    assert fs.find("", withdirs=True) == ["t", "t/empty", "t/file"]


def test_directories_appear_with_the_files_of_their_transaction(fs: Any) -> None:
    with failing_transaction(fs):
        fs.makedirs("t/never")
    assert not fs.exists("t")
    with fs.transaction:
        fs.mkdir("t/a")
        fs.mkdir("t/a/empty", create_parents=False)
        assert fs.isdir("t/a")
        assert fs.ls("t/a/empty") == []
        with pytest.raises(FileExistsError):
            fs.mkdir("t/a")
        fs.pipe("t/a/file", b"1")
    assert fs.ls("t/a", detail=False) == ["t/a/empty", "t/a/file"]
