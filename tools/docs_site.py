"""Builds the documentation site in `build/site`. It fails on any warning, such as a broken link.

The pages keep their places in the tree, so that their links work both there and on the site. The
API reference is made from the docstrings.
"""

from __future__ import annotations

import inspect
import shutil
import subprocess
import sys
from collections import defaultdict
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import public_api

ROOT: Final = Path(__file__).parents[1]
BUILD: Final = ROOT / "build"
PAGES: Final = BUILD / "pages"
COPIED: Final = ("docs", "examples", "packaging")
API: Final = {
    "clients": ("Clients", "client.async_client", "client.sync_client", "runtime", "engines"),
    "store": (
        "Key-value store",
        "store",
        "client.kv",
        "client.generated.sync_base",
        "client",
        "migration",
    ),
    "recipes": ("Locks and other recipes", "recipes", "client.generated.sync_recipes", "discovery"),
    "fencing": ("Fencing", "fencing"),
    "maps": ("Maps", "dht", "client.generated.sync_maps", "protocol"),
    "databases": ("Databases", "sql", "client.generated.sync_database", "drivers"),
    "files": ("Files", "files", "client.generated.sync_files"),
    "streams": ("Event streams", "streams", "client.generated.sync_topic", "client.topic_mixins"),
    "znodes": ("Znodes", "tree", "client.generated.sync_znodes"),
    "tasks": ("Background tasks", "tasks", "client.generated.sync_tasks", "ledger.task_records"),
    "transactions": ("Transactions", "transactions", "client.generated.sync_transactions"),
    "sorting": ("Sorting", "sorting"),
    "backups": ("Backups", "backup", "client.generated.sync_backups"),
    "testing": ("Testing", "testing", "simulation"),
    "errors": ("Errors", "errors"),
}
"""For each page its title, and the modules whose names it has. The longest match counts."""
BLOCKING: Final = "Classes whose names begin with `Sync` are what the blocking `Client` returns."


def main() -> int:
    """Gather the pages, and build the site."""
    shutil.rmtree(PAGES, ignore_errors=True)
    for name in COPIED:
        shutil.copytree(ROOT / name, PAGES / name, ignore=shutil.ignore_patterns("__pycache__"))
    for page in ROOT.glob("*.md"):
        shutil.copy(page, PAGES)
    for name, text in api_pages().items():
        (PAGES / "docs/api").mkdir(exist_ok=True)
        (PAGES / f"docs/api/{name}.md").write_text(text, encoding="utf-8")
    builder = Path(sys.executable).parent / "zensical"
    return subprocess.run(
        [builder, "build", "--strict", "--clean"], cwd=ROOT, check=False
    ).returncode


def api_pages() -> dict[str, str]:
    """Return the text of each page of the API reference."""
    imported: dict[int, str] = {}
    sections: dict[str, list[str]] = defaultdict(list)
    for path, value in public_api.exported().items():
        if public_api.is_ours(value):
            imported.setdefault(id(value), path)
    for each in sorted(public_api.classes_and_functions(), key=_order):
        sections[_page_of(each.__module__)].append(_entry(each, imported.get(id(each))))
    others: dict[str, list[str]] = defaultdict(list)
    for path, value in public_api.exported().items():
        if not public_api.is_ours(value):
            others[_page_of(path)].append(f"| `{path}` | {_describe(path, value)} |")
    pages = {}
    for name, (title, *_) in API.items():
        rest = [
            "## Constants and aliases",
            "\n".join(["| name | is |", "|---|---|", *others[name]]),
        ]
        note = [BLOCKING] if any(".Sync" in each for each in sections[name]) else []
        pages[name] = "\n\n".join(
            [f"# {title}", *note, *sections[name], *rest * bool(others[name])]
        )
    return pages


def _order(thing: Any) -> tuple[bool, bool, str]:
    return thing.__name__.startswith("Sync"), not inspect.isclass(thing), thing.__name__


def _page_of(module: str) -> str:
    matches = [
        (len(prefix), name)
        for name, (_, *prefixes) in API.items()
        for prefix in prefixes
        if f"{module}.".startswith(f"quorate.{prefix}.")
    ]
    return max(matches)[1]


def _entry(thing: Any, imported: str | None) -> str:
    heading = f"    options:\n      heading: {imported or thing.__name__}\n"
    if hidden := "|".join(_hidden_in(thing)):
        heading += f'      filters: ["!^_", "!^test_", "!^({hidden})$"]\n'
    if inspect.isclass(thing) and issubclass(thing, Exception):
        heading += "      inherited_members: false\n"
    return (
        f"::: {thing.__module__}.{thing.__qualname__}\n{heading}      toc_label: {thing.__name__}"
    )


def _hidden_in(thing: Any) -> list[str]:
    members = inspect.getmembers_static(thing) if inspect.isclass(thing) else []
    functions = ((name, getattr(each, "fget", each)) for name, each in members)
    return [
        name
        for name, each in functions
        if inspect.isfunction(each) and not public_api.is_shown(each)
    ]


def _describe(path: str, value: object) -> str:
    module, _, name = path.rpartition(".")
    if module == "quorate.sql" and hasattr(import_module("sqlite3"), name):
        return "as in Python's `sqlite3`"
    text = repr(sorted(map(str, value)) if isinstance(value, frozenset | set) else value)
    return f"<code>{text.replace('|', '&#124;').replace('<', '&lt;')}</code>"


if __name__ == "__main__":
    sys.exit(main())
