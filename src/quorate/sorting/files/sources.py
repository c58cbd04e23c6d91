"""Turns the inputs that a caller names into plain files of this machine.

These can be patterns, pipes, files elsewhere, and text that is compressed or has another encoding.
"""

from __future__ import annotations

import glob
import logging
import os
import stat
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from quorate.errors import InvalidRequest
from quorate.runtime.disk import presence
from quorate.sorting.files.cluster_files import SortedFiles
from quorate.sorting.files.file_systems import address_input, expand_address, is_address
from quorate.sorting.files.open_files import REMOTE, is_open_file, open_file
from quorate.sorting.files.workspace import MANIFEST, Workspace
from quorate.sorting.formats import (
    BYTES,
    Arrow,
    Auto,
    Csv,
    Format,
    JsonLines,
    Lines,
    OrderedLines,
    Parquet,
    Records,
    Text,
)
from quorate.sorting.guessing.recognition import (
    Content,
    content_of,
    format_of_files,
    marked_encoding,
    refuse_binary,
)
from quorate.sorting.plan import Input
from quorate.sorting.report import OnProgress
from quorate.sorting.splits import input_of
from quorate.sorting.workers.pool import Pool
from quorate.sorting.workers.tasks import Answer, Task, Unpack
from quorate.store.credentials import without_password

LOG: Final = logging.getLogger(__name__)
BLOCK_BYTES: Final = 1 << 20
FORMATS: Final[dict[type[Format], str]] = {
    Csv: "CSV",
    JsonLines: "JSON lines",
    Parquet: "Parquet",
    Arrow: "Arrow",
}
CODEC_NAMES: Final = {"bz2": "bzip2"}


def expand(names: Iterable[str], output: str) -> tuple[str, ...]:
    """Replace each name with a `*` by the files that it matches, in order.

    An output of an earlier sort is no input. Raises InvalidRequest if there are none.
    """
    earlier = {_place(output), _place(f"{output}{MANIFEST}")}
    found: list[str] = []
    for name in names:
        matching = expand_address(name) if is_address(name) else _matching_files(name)
        if matching != [name]:
            matching = [path for path in matching if _place(path) not in earlier]
        if not matching:
            raise InvalidRequest(f"no file matches {name}")
        found += matching
    return tuple(found)


def _matching_files(name: str) -> list[str]:
    if "*" not in name or os.path.lexists(name):
        return [name]
    # Only a star is special: names often contain brackets.
    pattern = glob.escape(name).replace("[*]", "*")
    found = glob.glob(pattern, recursive=True)  # noqa: PTH207  it can be absolute
    return sorted(path for path in found if presence.is_file(path))


def _place(name: str) -> object:
    """Return the same value for all names of a file."""
    local = name.removeprefix("file://")
    if is_address(local):
        return name
    real = Path(os.path.realpath(local))
    try:
        # Not the path alone: on macOS, it keeps the case in which it was typed.
        found, above = real.stat(), real.parent.stat()
    except OSError:
        return real
    return found.st_dev, found.st_ino, above.st_ino, real.name.casefold()


def is_stream(path: str) -> bool:
    """Return whether a path names something that can be read once, until it ends."""
    try:
        status = Path(path).stat()
    except OSError:
        return False
    if stat.S_ISCHR(status.st_mode):
        # Other devices, such as /dev/zero, may never end.
        with Path(path).open("rb") as file:
            return file.isatty() or status.st_rdev == Path(os.devnull).stat().st_rdev
    if is_open_file(os.path.realpath(path)):
        # On macOS, /dev/stdin does not lead to a file's name, and a worker would open its own.
        return True
    return stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode)


def open_sources(
    wanted: Format | Auto,
    names: Sequence[str],
    workspace: Workspace,
    pool: Pool,
    on_progress: OnProgress,
    on_cluster: SortedFiles,
) -> tuple[Format, list[str]]:
    """Return the format of the inputs, and the paths of plain files with their content."""
    paths = [
        _copy_stream(name, workspace.stream_path(number), pool) if is_stream(name) else name
        for number, name in enumerate(names)
    ]
    found = [address_input(path) if is_address(path) else input_of(path, BYTES) for path in paths]
    names = [without_password(name) if is_address(name) else name for name in names]
    contents = [Content()] * len(paths)
    if isinstance(wanted, Text | Auto):
        contents = list(map(content_of, paths))
    if isinstance(wanted, Auto):
        kind = format_of_files(wanted, names, contents)
        if not isinstance(kind, Lines | OrderedLines):
            LOG.info("%s is sorted as %s (--format)", names[0], FORMATS[type(kind)])
    else:
        kind = wanted
        for name, content in zip(names, contents, strict=True):
            refuse_binary(name, content)
    if not isinstance(kind, Text):
        contents = [Content()] * len(paths)
    elif kind == Lines():
        # Its lines are sorted as they are, if they end with the byte of a newline.
        contents = [Content(each.codec, marked_encoding(each.begin)) for each in contents]
    _log_conversions(names, contents)
    if isinstance(kind, Records | Lines | OrderedLines | Csv):
        for number, (path, each) in enumerate(zip(paths, contents, strict=True)):
            if is_address(path) and not (each.codec or each.encoding or each.returns):
                paths[number] = on_cluster.name_of(path) or path
    return kind, _unpack(paths, found, contents, workspace, pool, on_progress)


def _copy_stream(name: str, target: str, pool: Pool) -> str:
    """Copy what comes from a pipe or device to a file: it is read several times."""
    # Without this flag, nothing could stop the wait for a program that writes to a named pipe.
    descriptor = open_file(name, os.O_RDONLY | os.O_NONBLOCK)
    try:
        with Path(target).open("wb") as file:
            while True:
                pool.wait_for(descriptor)
                if not (block := os.read(descriptor, BLOCK_BYTES)):
                    return target
                file.write(block)
    finally:
        os.close(descriptor)


def _log_conversions(names: Sequence[str], contents: Sequence[Content]) -> None:
    """Say which files are unpacked or decoded."""
    groups: dict[str, list[str]] = {}
    for name, content in zip(names, contents, strict=True):
        if content.codec:
            codec = CODEC_NAMES.get(content.codec, content.codec)
            groups.setdefault(f"compressed with {codec}, and unpacked first", []).append(name)
        if content.returns:
            groups.setdefault("written with carriage returns; the output has newlines", []).append(
                name
            )
        if content.encoding:
            encoding = content.encoding.upper()
            groups.setdefault(f"in {encoding}; the output is in UTF-8", []).append(name)
    for about, members in groups.items():
        more = f" and {len(members) - 1:,} more are" if len(members) > 1 else " is"
        LOG.info("%s%s %s", members[0], more, about)


def _unpack(
    paths: list[str],
    found: Sequence[Input],
    contents: Sequence[Content],
    workspace: Workspace,
    pool: Pool,
    on_progress: OnProgress,
) -> list[str]:
    """Make plain copies of inputs where needed. Return the paths of all inputs."""
    paths = list(paths)
    tasks: dict[str, Unpack] = {}
    sizes: dict[str, int] = {}
    for number, (path, each, content) in enumerate(zip(paths, found, contents, strict=True)):
        if path.startswith(REMOTE):
            continue
        if is_address(path) or content.codec or content.encoding or content.returns:
            paths[number] = workspace.unpacked_path(each)
            sizes[each.path] = each.size
            if not presence.exists(paths[number]):
                tasks[each.path] = Unpack(
                    each.path,
                    content.codec,
                    paths[number],
                    each.modified_ns,
                    content.encoding,
                    content.returns,
                )
    total = sum(sizes.values())
    done = total - sum(sizes[path] for path in tasks)

    def on_answer(task: Task, _: Answer) -> None:
        nonlocal done
        assert isinstance(task, Unpack)
        done += sizes[task.path]
        on_progress("unpack", done, total)

    if tasks:
        on_progress("unpack", done, total)
        pool.run(tasks.values(), on_answer)
    return paths
