"""Mount the cluster's files as a local directory, until you stop the command or unmount it.

It needs Linux with fuse3 (Debian: apt install fuse3).
"""

from __future__ import annotations

import argparse
import asyncio
import errno
import logging
import math
import os
import subprocess
import sys
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

from quorate.cli.connection import credentials_of
from quorate.cli.options import (
    add_cluster,
    add_files,
    add_timeout,
    new_parser,
    tls_of,
)
from quorate.client.async_client import AsyncClient
from quorate.client.portal import LoopThread
from quorate.drivers.mount.outages import ENDLESS_SECONDS
from quorate.drivers.mount.session import serve
from quorate.drivers.mount.write_back import DELAY_SECONDS
from quorate.errors import ConfigurationError, PathNotDirectory
from quorate.files.client.files import PathKind
from quorate.files.objects.files import ObjectFiles
from quorate.platforms import fuse
from quorate.store.credentials import Credentials


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("mount", __doc__ or "", example="quorate mount /mnt/reports reports/2026")
    parser.add_argument("directory", metavar="DIR", help="an empty local directory")
    parser.add_argument(
        "path",
        nargs="?",
        default="",
        metavar="PATH",
        help="mount only this directory of the cluster",
    )
    parser.add_argument(
        "--allow-other",
        action="store_true",
        help="allow access by other local users, subject to file permissions",
    )
    parser.add_argument(
        "--publish-delay",
        type=_delay,
        default=DELAY_SECONDS,
        metavar="SECONDS",
        help="publish changes to an open file after it has been idle for this long; 0 disables "
        "this (default: %(default)s)",
    )
    parser.add_argument(
        "--hard",
        action="store_true",
        help="block until the cluster is reachable again, instead of failing after the timeout",
    )
    add_cluster(parser)
    add_files(parser)
    add_timeout(parser, "fail a call")
    return parser


def _delay(text: str) -> float:
    with suppress(ValueError):
        if 0 <= float(text) < math.inf:
            return float(text)
    raise argparse.ArgumentTypeError(f"invalid duration {text!r}: expected 0 or more seconds")


def run(arguments: list[str]) -> int:
    """Mount a directory, and return when it has been unmounted: 1 if written bytes were lost."""
    parsed = build_parser().parse_args(arguments)
    directory = Path(parsed.directory).absolute()
    _release(directory)
    directory = directory.resolve()
    if not directory.is_dir():
        raise ConfigurationError(f"{directory} is not a directory: create it first")
    if not Path(fuse.DEVICE).exists():
        raise ConfigurationError(f"this system has no {fuse.DEVICE}: load the fuse kernel module")
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(message)s", stream=sys.stderr)
    credentials = credentials_of(parsed)
    thread = LoopThread()

    def call[Result](coroutine: Coroutine[Any, Any, Result]) -> Result:
        return asyncio.run_coroutine_threadsafe(coroutine, thread.loop).result()

    client = call(_connect(parsed, credentials))
    patient = call(_patient_client(parsed, credentials)) if parsed.hard else None
    try:
        is_complete = serve(
            client.files,
            parsed.path,
            directory,
            thread.loop,
            parsed.timeout,
            lambda: print(f"{directory} is mounted. Ctrl-C unmounts it.", flush=True),
            allow_other=parsed.allow_other,
            publish_delay=parsed.publish_delay,
            patient=None if patient is None else patient.files,
        )
    finally:
        if patient is not None:
            call(_close(patient, parsed.timeout))
        call(client.close())
        thread.loop.call_soon_threadsafe(thread.loop.stop)
        thread.thread.join()
    return 0 if is_complete else 1


def _client(
    arguments: argparse.Namespace, credentials: Credentials | None, seconds: float
) -> AsyncClient:
    return AsyncClient(
        arguments.url,
        tls=tls_of(arguments),
        credentials=credentials,
        timeout=seconds,
        files=arguments.files_url,
    )


async def _patient_client(
    arguments: argparse.Namespace, credentials: Credentials | None
) -> AsyncClient:
    """Return the client by which a hard mount changes names."""
    client = _client(arguments, credentials, ENDLESS_SECONDS)
    if isinstance(client.files, ObjectFiles):
        await client.files.stop_collecting()  # that is for the client with a timeout
    return client


async def _close(client: AsyncClient, seconds: float) -> None:
    """Close a client that would wait for the end of an outage."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await client.close()


async def _connect(arguments: argparse.Namespace, credentials: Credentials | None) -> AsyncClient:
    """Return a client that has reached the cluster. Raises PathMissing and PathNotDirectory."""
    client = _client(arguments, credentials, arguments.timeout)
    try:
        found = await client.files.info(arguments.path)
    except BaseException:
        await client.close()
        raise
    if found.kind is not PathKind.DIRECTORY:
        await client.close()
        raise PathNotDirectory(f"/{found.path} is not a directory")
    return client


def _release(directory: Path) -> None:
    """Unmount what a process that was killed has left."""
    try:
        os.stat(directory)  # noqa: PTH116  Path hides the error
    except OSError as error:
        if error.errno in (errno.ENOTCONN, errno.ECONNABORTED):
            subprocess.run(["fusermount3", "-u", "-z", directory], check=False)  # noqa: S603, S607  the user's own
