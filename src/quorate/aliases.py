"""Other names for modules: the public paths of the drivers, and the paths that stored data has.

A driver stands on the client, so it can't be in the package of its subject, which is below that.
Both names give the same module, also for submodules. Type checkers read the `.pyi` files.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Final

ALIASES: Final = {
    "quorate.sql.asgi": "quorate.drivers.asgi",
    "quorate.sql.dbapi": "quorate.drivers.dbapi",
    "quorate.sql.django": "quorate.drivers.django",
    "quorate.sql.peewee": "quorate.drivers.peewee",
    "quorate.sql.sqlalchemy": "quorate.drivers.sqlalchemy",
    "quorate.tasks.django": "quorate.drivers.django_tasks",
    "quorate.files.fsspec_files": "quorate.drivers.fsspec_files",
    "quorate.files.fsspec_filesystem": "quorate.drivers.fsspec_filesystem",
    "quorate.files.mount": "quorate.drivers.mount",
    "quorate.files.universal_path": "quorate.drivers.universal_path",
    # Records of transactions and users' pickles name classes and functions by these paths.
    "quorate.transactions.caller": "quorate.transactions.steps.caller",
    "quorate.transactions.results": "quorate.transactions.coordination.results",
    "quorate.transactions.services": "quorate.transactions.steps.services",
    "quorate.transactions.values": "quorate.transactions.encoding.values",
}


class _AliasImporter:
    """Finds and loads the aliases for the import system."""

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        alias = ".".join(name.split(".")[:3])
        found = find_spec(ALIASES[alias] + name.removeprefix(alias)) if alias in ALIASES else None
        if found is None:
            return None
        spec = ModuleSpec(name, self, origin=found.origin, loader_state=found.name)  # type: ignore[arg-type]  # importlib.abc is slow to import
        spec.submodule_search_locations = found.submodule_search_locations
        return spec

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let the import system make a placeholder."""

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


_IMPORTER: Final = _AliasImporter()


def install_aliases() -> None:
    """Make the aliases importable."""
    if _IMPORTER not in sys.meta_path:
        # First: the usual finder would load the submodules of an alias a second time.
        sys.meta_path.insert(0, _IMPORTER)
