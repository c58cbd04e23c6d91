"""Top directories."""

from __future__ import annotations

from tests.conformance.kinds.kind import Kind, restoring

from quorate import AsyncClient, Permission
from quorate.backup.backups import Backups
from quorate.errors import PathMissing

FILE_BYTES = 100_000
"""Smaller files would be in the store, and not on the nodes' disks."""


async def write_file(client: AsyncClient, name: str, value: bytes) -> None:
    await client.files.write(f"{name}/file", value.ljust(FILE_BYTES, b"\0"))


async def read_file(client: AsyncClient, name: str) -> bytes | None:
    try:
        return (await client.files.read(f"{name}/file")).rstrip(b"\0")
    except PathMissing:
        return None


async def scan_files(client: AsyncClient, name: str) -> object:
    return await client.files.list(name)


async def remove_directory(client: AsyncClient, name: str) -> None:
    await client.files.remove(name, recursive=True)


async def list_directories(client: AsyncClient) -> list[str]:
    return [each.path for each in await client.files.list("")]


FILES = Kind(
    "files",
    write_file,
    read_file,
    scan_files,
    remove_directory,
    list_directories,
    Permission.on_directory,
    "files",
    restoring(Backups.restore_path),
    {"rename": lambda client, name: client.files.rename(f"{name}/file", f"{name}/other")},
    largest_bytes=6 * 1024 * 1024,
)
