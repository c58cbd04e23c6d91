"""A site of real processes on this machine, operated by the real command line."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shutil
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import msgspec
from tests.files.objects.places import collect
from tests.operations.site import Halt, Site, work_briefly

from quorate import AsyncClient, Credentials
from quorate.errors import ConfigurationError, OutcomeUnknown
from quorate.hosting.recovery import Loss
from quorate.local_cluster import LocalCluster, LocalNode, Ports, free_ports

OPTIONS = ("--snapshot-entries", "50")


class RealSite(Site):
    """A power cut is a SIGKILL here, and disks don't fill."""

    timeout = 10.0

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self._backups = str(directory / "backups")
        self._numbers = itertools.count(1)
        self._nodes: dict[str, LocalNode] = {}
        self._wanted: set[str] = set()
        """The nodes that should run."""
        self._others: list[RealSite] = []

    def close(self) -> None:
        for node in self._nodes.values():
            node.kill()
        for other in self._others:
            other.close()

    def address(self, name: str) -> str:
        return self._nodes[name].address

    def client(self, login: Credentials | None) -> AsyncClient:
        return AsyncClient(self.url, timeout=self.timeout, credentials=login)

    def failures(self) -> list[str]:
        wanted = (self._nodes[name] for name in self.members if name in self._wanted)
        return [
            f"{each.directory} stops: {each.complaint()}" for each in wanted if not each.running
        ]

    def found(self, count: int) -> None:
        cluster = LocalCluster(self._new_directory(), count, 0)
        self._nodes.update({each.name: each for each in cluster.nodes})
        self.members = [each.name for each in cluster.nodes]
        for name in self.members:
            self.start(name)

    def beside(self) -> Site:
        self._others.append(other := RealSite(self._new_directory()))
        other._backups = self._backups
        return other

    def _new_directory(self) -> Path:
        return self._directory / str(next(self._numbers))

    async def join(self, name: str) -> None:
        others = ",".join(self.address(each) for each in self.members if each != name)
        self._nodes[name].options = ("--join", others)
        with patch.dict(os.environ, self.environment):
            self.start(name)

    def start(self, name: str) -> None:
        self._nodes[name].start(*OPTIONS)
        self._wanted.add(name)

    async def halt(self, name: str, how: Halt) -> None:
        self._wanted.discard(name)
        node = self._nodes[name]
        await asyncio.to_thread(node.stop if how is Halt.STOP else node.kill)

    async def start_without_data(self, name: str) -> None:
        old = self._nodes[name]
        ports = Ports(int(old.address.rpartition(":")[2]), *free_ports(1))
        self._nodes[name] = node = LocalNode(name, self._new_directory(), ports, "")
        await self.join(name)
        self._wanted.discard(name)
        assert node.process is not None
        await asyncio.to_thread(node.process.wait, 60)
        assert "remove" in node.complaint(), node.complaint()

    def move(self, names: Sequence[str]) -> None:
        ports = {name: Ports(*free_ports(2)) for name in names}
        addresses = {name: self.address(name) for name in self.members}
        addresses |= {name: f"127.0.0.1:{each.node}" for name, each in ports.items()}
        peers = ",".join(f"{name}={address}" for name, address in addresses.items())
        for name in names:
            self._nodes[name] = LocalNode(name, self._nodes[name].directory, ports[name], peers)

    async def _run(self, *words: str, connects: bool = True, may_refuse: bool = False) -> str:
        """Return the output of a command. After a failure, only the cluster knows more."""
        options = ("--url", self.url, "--timeout", "30") if connects else ()
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "quorate", *words, *options),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=os.environ | self.environment,
        )
        output, errors = await process.communicate()
        is_refused = may_refuse and process.returncode == 2
        assert process.returncode in (0, 1, 3) or is_refused, errors.decode()
        assert b"Traceback" not in errors, errors.decode()
        if process.returncode:
            raise OutcomeUnknown(errors.decode())
        return output.decode()

    async def recover(self, name: str, others: Sequence[str], *, dry_run: bool) -> Sequence[Loss]:
        node, scratch = self._nodes[name], self._new_directory()
        scratch.mkdir()
        words = ["recover", "--data-dir", str(node.directory), "--name", name]
        words += ["--address", node.address, "--losses", str(scratch / "losses")]
        for other in others:
            copy = shutil.copytree(self._nodes[other].directory, scratch / other)
            words += ["--also-from", str(copy)]
        await self._run(*words, *(() if dry_run else ("--force-new-cluster",)), connects=False)
        lines = (scratch / "losses").read_bytes().splitlines()
        return [msgspec.json.decode(line, type=Loss) for line in lines]

    async def add(self, name: str) -> None:
        self._nodes[name] = LocalNode(name, self._new_directory(), Ports(*free_ports(2)), "")
        await self._run("member", "add", name, self.address(name))

    async def promote(self, name: str) -> None:
        await self._run("member", "promote", name)

    async def drain(self, name: str) -> None:
        await self._run("member", "drain", name)

    async def remove(self, name: str, *, force: bool) -> None:
        await self._run("member", "remove", name, *(("--force",) if force else ()))

    async def set_copies(self, copies: int) -> None:
        await self._run("copies", str(copies))

    async def recover_database(self, name: str) -> None:
        await self._run("sql", name, "--recover", "--force")

    async def enable_accounts(self) -> None:
        await self._run("auth", "enable")

    async def save(self, keep: int) -> str:
        saved = await self._run("backup", "save", self._backups, "--keep", str(keep), "--json")
        backup: str = json.loads(saved)["id"]
        await self.verify(backup)
        return backup

    async def verify(self, backup: str) -> None:
        await self._run("backup", "verify", self._backups, "--backup", backup, connects=False)

    async def restore(self, backup: str, *, handover: bool = False) -> None:
        options = ["--backup", backup, *["--handover"] * handover]
        await self._run("backup", "restore", self._backups, *options)

    async def try_move(self) -> None:
        directory = self._new_directory()
        (directory / "objects").mkdir(parents=True)
        trial = f"file:{directory}/trial"
        await self._run("migrate", "--once", self.url, trial, connects=False)
        async with AsyncClient(trial) as client:
            await work_briefly(client)
        await self._try_move_of_objects(directory)

    async def _try_move_of_objects(self, directory: Path) -> None:
        """The cluster has its files on its nodes, so another store has some in an object store."""
        archive, trial, place = (f"file:{directory}/{x}" for x in ("archive", "new", "objects"))
        move = "migrate", "--once", archive, trial, "--source-files", place, "--target-files", place
        async with AsyncClient(archive, files=place) as client:
            await client.files.write("invoices/1", b"real")
        try:
            await self._run(*move, connects=False, may_refuse=True)
        except OutcomeUnknown:
            await self._run(*move, "--copy", connects=False)
        async with AsyncClient(trial, files=place) as client:
            await client.files.write("invoices/1", b"a smoke test")
        async with AsyncClient(trial, files=place) as client:
            with suppress(ConfigurationError):
                await collect(client)
        async with AsyncClient(archive, files=place) as client:
            assert await client.files.read("invoices/1") == b"real"

    async def restore_one(self, backup: str, option: str, name: str, to: str) -> None:
        choice = ("--backup", backup, f"--{option}", name, "--as", to, "--replace")
        await self._run("backup", "restore", self._backups, *choice)
