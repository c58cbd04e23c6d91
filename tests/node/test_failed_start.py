"""A node that can't start says why, leaves nothing running, and unlocks its data directory."""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import uvloop

from quorate.errors import ConfigurationError
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.ports import real_ports


def config(directory: Path, name: str, port: int, http: str = "") -> NodeConfig:
    address = f"127.0.0.1:{port}"
    peers = (f"{name}={address}", "other=127.0.0.1:8")
    return NodeConfig(name=name, data_dir=str(directory), listen=address, http=http, peers=peers)


@contextmanager
def another_program() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


def test_the_directory_is_unlocked_after_a_failed_start(tmp_path: Path) -> None:
    async def body() -> None:
        (port,) = free_ports(1)
        first = Node(config(tmp_path, "one", port))
        await first.start()
        await first.stop()
        with pytest.raises(ConfigurationError, match="belongs to the node 'one'"):
            await Node(config(tmp_path, "two", port)).start()
        again = Node(config(tmp_path, "one", port))
        await again.start()
        with pytest.raises(ConfigurationError, match="another process"):
            await Node(config(tmp_path, "one", port)).start()
        await again.stop()

    asyncio.run(body())


@pytest.mark.parametrize("setting", ["--listen", "--http"])
def test_a_taken_port_is_named_and_ends_everything(tmp_path: Path, setting: str) -> None:
    async def body() -> None:
        (free,) = free_ports(1)
        with another_program() as taken:
            address = f"127.0.0.1:{taken}"
            if setting == "--http":
                node = Node(config(tmp_path, "one", free, address))
            else:
                node = Node(config(tmp_path, "one", taken))
            with pytest.raises(OSError, match=f"{address} is in use .* with {setting}") as caught:
                await node.start()
            assert caught.value.errno == errno.EADDRINUSE
            assert asyncio.all_tasks() == {asyncio.current_task()}
        again = Node(config(tmp_path, "one", free))
        await again.start()
        await again.stop()

    uvloop.run(body())


class ReadOnlyFiles(RealFiles):
    """Files that this user may not write, whoever runs the test."""

    def lock(self, path: str) -> Callable[[], None]:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)


def test_a_directory_that_can_not_be_written_is_named(tmp_path: Path) -> None:
    async def body() -> None:
        ports = dataclasses.replace(real_ports(), files=ReadOnlyFiles())
        with pytest.raises(PermissionError, match=f"{tmp_path}.*another --data-dir"):
            await Node(config(tmp_path, "one", 9), ports=ports).start()
        (tmp_path / "file").touch()
        with pytest.raises(OSError, match=r"file.*another --data-dir"):
            await Node(config(tmp_path / "file" / "data", "one", 9)).start()

    uvloop.run(body())


@pytest.mark.parametrize("name", ["identity.json", "relied-on.json"])
def test_a_file_without_sense_is_named(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text("{")

    async def body() -> None:
        with pytest.raises(ConfigurationError, match=f"{tmp_path}/{name} is damaged"):
            await Node(config(tmp_path, "one", 9)).start()

    uvloop.run(body())
