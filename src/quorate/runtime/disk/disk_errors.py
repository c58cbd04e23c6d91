"""Turns the operating system's errors of files into those that callers tell apart."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from quorate.errors import DiskFull, StorageFailed
from quorate.runtime.ports import NO_RESOURCES, NO_SPACE


class OutOfResources(DiskFull):
    """The process has no free descriptor or memory. That is never damage.

    It is a DiskFull because callers do the same for both: nothing is lost, and they try again.
    """


def lacks_resources(error: BaseException | None) -> bool:
    """Return whether an error only says that descriptors or memory were short."""
    is_raw = isinstance(error, OSError) and error.errno in NO_RESOURCES
    return is_raw or isinstance(error, OutOfResources)


def raise_if_passing(error: OSError, path: str) -> None:
    """Raise OutOfResources for an error that must not be taken for damage."""
    if lacks_resources(error):
        raise OutOfResources(f"{path} can't be used at the moment: {error.strerror}") from error


@contextmanager
def disk_errors(path: str) -> Iterator[None]:
    """Convert an OSError to DiskFull, OutOfResources or StorageFailed."""
    try:
        yield
    except OSError as error:
        raise_if_passing(error, path)
        if error.errno in NO_SPACE:
            raise DiskFull(f"no space left for {path}") from error
        raise StorageFailed(f"{path} could not be read or written: {error}") from error
