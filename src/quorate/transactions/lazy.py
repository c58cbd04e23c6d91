"""Types of files in annotations. Most programs have no files, so they load when they are used."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from quorate.files.client.files import Files
    from quorate.files.client.writers import FileTransaction

__all__ = ["FileTransaction", "Files"]


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from quorate.files.client.files import Files
    from quorate.files.client.writers import FileTransaction

    return Files if name == "Files" else FileTransaction
