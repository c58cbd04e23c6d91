"""Names one of our modules in a table, so that it is imported only when it is used.

Everywhere else a late import is an `import` statement inside a function. The import rules see only
statements, so a file that has a `LazyModule` also imports that module under `if TYPE_CHECKING`.
`tools/import_rules.py` checks this.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any


class LazyModule(str):
    """The full name of a module."""

    __slots__ = ()

    def load(self) -> Any:
        """Import the module, and return it."""
        return import_module(str(self))
