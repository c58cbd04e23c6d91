"""Fails if a program or a script that worked with an earlier release would break.

It compares the public Python API, and the commands with their options, with those of `RELEASES`.
`describe_api.py` says what is public. The releases come from the repository's history.
"""

from __future__ import annotations

import builtins
import json
import math
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import griffe

ROOT: Final = Path(__file__).parents[1]
RELEASES: Final = ("47cb391", "a61d43b", "9dee3d4e", "dde42f43")
NEVER_PUBLIC: Final = {
    # It led to the layer below maps. No release exported or documented it, or its class.
    "quorate.AsyncClient.atlas().cells",
}
NOW_BLOCKING: Final = {"wait_lost"}
"""Methods for which the blocking client gave a coroutine, which only its own loop could await."""
BLOCKING_PATHS: Final = r"quorate\.(client\.)?(Client|Sync)"
NEW_DEFAULTS: Final = {"quorate.transactions.Plan.step(retry)"}
"""Defaults that were changed on purpose since the newest release. The changelog names each."""
VALUES: Final = {None: (1, 1), "?": (0, 1), "*": (0, math.inf), "...": (0, math.inf)}
"""The least and the most values for an `nargs` of argparse. All others take one or more."""

Entry = dict[str, Any]


def main() -> int:
    """Print what this tree breaks."""
    found = breaks_since({commit: describe_release(commit) for commit in RELEASES}, ROOT)
    print("\n".join(found) or f"nothing breaks since {', '.join(RELEASES)}")
    return 1 if found else 0


def breaks_since(releases: dict[str, Entry], tree: Path) -> list[str]:
    """Return a line for each promise that a tree does not keep. The newest release comes last.

    Defaults are compared with that one alone: no tree could keep two that differ.
    """
    new = describe(tree, {path for each in releases.values() for path in each["names"]})
    found = []
    for name, old in releases.items():
        of_names = _Comparison(old, new, has_defaults=name == [*releases][-1]).breaks()
        of_commands = _command_breaks(old["commands"], new["commands"])
        found += (f"since {name}: {each}" for each in sorted({*of_names, *of_commands}))
    return found


def describe(tree: Path, paths: Iterable[str] = ()) -> Entry:
    """Return what a tree promises, and what it has at these further dotted paths."""
    command = [sys.executable, ROOT / "tools/describe_api.py", tree, *paths]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def describe_release(commit: str) -> Entry:
    """Return what a commit promised. Raises CalledProcessError if the history lacks it."""
    archive = subprocess.run(
        ["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True
    )
    with tempfile.TemporaryDirectory() as tree:
        subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
        return describe(Path(tree))


class _Comparison:
    """Compares the public names, and then the classes that they are or return.

    A class that programs only get from a call may change its name and its constructor.
    """

    def __init__(self, old: Entry, new: Entry, *, has_defaults: bool) -> None:
        self._old, self._new = old, new
        self._ignored = None if has_defaults else griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT
        self._classes: dict[tuple[str, str], str] = {}
        """The old and the new class at one place, and the path to that place."""

    def breaks(self) -> Iterator[str]:
        yield from self._members("", self._old["names"], self._new["names"])
        public = {path.rpartition(".")[2] for path in self._old["names"]}
        compared: set[tuple[str, str]] = set()
        while waiting := [pair for pair in self._classes if pair not in compared]:
            for pair in waiting:
                compared.add(pair)
                path = self._classes[pair]
                old, new = self._old["classes"][pair[0]], self._new["classes"][pair[1]]
                for base in set(old["bases"]) - set(new["bases"]):
                    if base in public or hasattr(builtins, base):
                        yield f"{path}: it is no {base} any more"
                # What a base class of another package has taken over is still there.
                theirs = {name for name in new["inherited"] if name[0] != "_"} - set(new["members"])
                own = {name: each for name, each in old["members"].items() if name not in theirs}
                yield from self._members(f"{path}.", own, new["members"])

    def _changes(self, path: str, old: griffe.Module, new: griffe.Module) -> Iterator[str]:
        for each in griffe.find_breaking_changes(old, new):
            parameter = each.old_value or each.new_value
            about = f"({parameter.name})" if isinstance(parameter, griffe.Parameter) else ""
            is_default = each.kind is griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT
            if each.kind is not self._ignored and not (is_default and path + about in NEW_DEFAULTS):
                yield f"{path}{about}: {each.kind.value.lower()}"

    def _members(self, prefix: str, old: Entry, new: Entry) -> Iterator[str]:
        for name, before in old.items():
            path, after = prefix + name, new.get(name)
            if path in NEVER_PUBLIC:
                continue
            for form in _models(before):
                # It is enough if one of the new forms takes the old calls.
                found = (list(self._changes(path, form, each)) for each in _models(after))
                yield from min(found, key=len)
            if after is None:
                continue
            is_corrected = name in NOW_BLOCKING and re.match(BLOCKING_PATHS, path)
            if before.get("is_async", False) != after.get("is_async", False) and not is_corrected:
                yield f"{path}: only one of the two is a coroutine function"
            if "class" in before and "class" in after:
                self._classes.setdefault((before["class"], after["class"]), path)
            for pair in _pairs(before.get("returns", []), after.get("returns", [])):
                self._classes.setdefault(pair, f"{path}()")


def _pairs(old: list[str], new: list[str]) -> Iterable[tuple[str, str]]:
    """Match the classes in two annotations: by their names, or else by their places."""
    by_name = {each.rpartition(".")[2]: each for each in new}
    for place, each in enumerate(old):
        if (name := each.rpartition(".")[2]) in by_name:
            yield each, by_name[name]
        elif len(old) == len(new):
            yield each, new[place]


def _models(entry: Entry | None) -> list[griffe.Module]:
    """Return a module of griffe for each form of an entry, with that as its only member."""
    if entry is None:
        return [griffe.Module("api")]
    members = [
        griffe.Function("member", parameters=griffe.Parameters(*map(_parameter, form)))
        for form in entry.get("forms", ())
    ] or [griffe.Attribute("member", value=entry.get("value"))]
    modules = [griffe.Module("api") for _ in members]
    for module, member in zip(modules, members, strict=True):
        module["member"] = member
    return modules


def _parameter(described: list[Any]) -> griffe.Parameter:
    name, kind, default = described
    return griffe.Parameter(name, kind=griffe.ParameterKind(kind), default=default)


def _command_breaks(old: Entry, new: Entry) -> Iterator[str]:
    for command, before in old.items():
        if (after := new.get(command)) is None:
            yield f"{command}: the command was removed"
            continue
        for name in before.keys() - after.keys():
            yield f"{command} {name}: it was removed"
        for name, now in after.items():
            if now["is_required"] and not before.get(name, {}).get("is_required"):
                yield f"{command} {name}: it is now required"
            if name in before:
                yield from (f"{command} {name}: {each}" for each in _narrowed(before[name], now))


def _narrowed(old: Entry, new: Entry) -> Iterator[str]:
    (least, most), (new_least, new_most) = _counts(old["values"]), _counts(new["values"])
    if new_least > least or new_most < most:
        yield "it takes another number of values"
    if new["choices"] is not None:
        lost = ["any value"] if old["choices"] is None else {*old["choices"]} - {*new["choices"]}
        yield from (f"it no longer takes {each}" for each in lost)


def _counts(values: int | str | None) -> tuple[float, float]:
    return (values, values) if isinstance(values, int) else VALUES.get(values, (1, math.inf))


if __name__ == "__main__":
    sys.exit(main())
