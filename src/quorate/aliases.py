"""Other names for modules: the public paths of the drivers, and the paths of earlier releases.

A driver stands on the client, so it can't be in the package of its subject, which is below that.
Both names give the same module, also for submodules. Type checkers read the `.pyi` files.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Final


def _moved(old: str, new: str, modules: str) -> dict[str, str]:
    return {f"quorate.{old}.{name}": f"quorate.{new}.{name}" for name in modules.split()}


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
    # Programs import these. A node or a worker that runs during an upgrade starts some with `-m`.
    **_moved("cli", "cli.access", "auth certs role user"),
    **_moved("cli", "cli.backups", "backup migrate migrate_znodes owner recover snapshot"),
    **_moved(
        "cli", "cli.cluster", "demo dev gateway_worker node_signals serve sort_worker systemd"
    ),
    **_moved("cli", "cli.coordinate", "barrier elect lock queue registry run_command semaphore"),
    **_moved("cli", "cli.coordinate", "transaction undo_triggers"),
    **_moved("cli", "cli.data", "database files group_recovery kv map mount standard_input"),
    **_moved("cli", "cli.data", "sql sql_connection sql_files sql_output sql_session sql_shell"),
    **_moved("cli", "cli.data", "sql_statements topic topic_messages znode"),
    **_moved("cli", "cli.operate", "alarm console copies doctor gossip health health_check"),
    **_moved("cli", "cli.operate", "member monitoring ring status"),
    **_moved("cli", "cli.shell", "completion"),
    **_moved("cli", "cli.sorting", "sort sort_check sort_generate"),
    **_moved("cli", "cli.tasks", "task worker worker_child worker_program"),
    **_moved("cli", "cli.testing", "cap simulate"),
    **_moved("cli", "csv_import", "csv_file csv_numbers sql_import"),
    **_moved("cli", "files", "file_copies"),
    **_moved("cli", "platforms", "supervisor"),
    "quorate.cli.local_cluster": "quorate.local_cluster",
    "quorate.cli.migrate_maps": "quorate.cutover.maps",
    **_moved("client", "client.generated", "sync_backups sync_base sync_database sync_files"),
    **_moved("client", "client.generated", "sync_maps sync_recipes sync_tasks sync_topic"),
    **_moved("client", "client.generated", "sync_transactions sync_znodes"),
}


class _AliasImporter:
    """Finds and loads the aliases for the import system."""

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        found = find_spec(real) if (real := _real_name(name)) else None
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

    def get_code(self, name: str) -> CodeType | None:
        """Return the code that `python -m` runs."""
        found = find_spec(_real_name(name))
        assert found is not None
        assert isinstance(found.loader, SourceFileLoader)
        return found.loader.get_code(found.name)


def _real_name(name: str) -> str:
    """Return the module that an alias or its submodule stands for, or "" for any other name."""
    alias = ".".join(name.split(".")[:3])
    return ALIASES[alias] + name.removeprefix(alias) if alias in ALIASES else ""


_IMPORTER: Final = _AliasImporter()


def install_aliases() -> None:
    """Make the aliases importable."""
    if _IMPORTER not in sys.meta_path:
        # First: the usual finder would load the submodules of an alias a second time.
        sys.meta_path.insert(0, _IMPORTER)
