"""Write the blocking classes of `quorate.client` from the async ones.

`python tools/blocking_classes.py` writes the modules in `MODULES`. With `--check` it writes nothing
and fails if one of them is out of date. Each public method of an async class becomes a method that
waits, with the same arguments and docstring. The few parts that differ are written by hand, in the
modules of `BY_HAND_MODULES`.

`Client` loads the classes of `LOADED_WHEN_USED` with the first object of them, so that programs
start sooner.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef


class Module(NamedTuple):
    """A module to write."""

    docstring: str
    sources: tuple[str, ...]
    """The modules of the async classes. Where two use a name differently, the last one counts."""
    classes: dict[str, str]
    """For each blocking class the async type that it wraps."""


COMMAND: Final = "python tools/blocking_classes.py"
PACKAGE: Final = Path(__file__).parents[1] / "src" / "quorate"
BY_HAND_MODULES: Final = (
    *("client.portal", "client.sync_mixins", "client.map_mixins", "client.database_mixins"),
    *("client.transaction_mixins", "client.file_mixins", "client.topic_mixins"),
    *("client.kv_mixins", "client.lock_mixins", "client.task_mixins"),
)
MODULES: Final = {
    "client.generated.sync_recipes": Module(
        "The blocking recipes: locks, elections, queues, the service registry and others.",
        (
            *("recipes.claim", "recipes.locks", "recipes.election", "recipes.registry"),
            *("recipes.barriers", "recipes.queues", "recipes.groups", "recipes.config"),
            "recipes.counters",  # its `Sequence` is not that of `collections`
        ),
        {
            "SyncClaim": "Claim",
            "SyncSemaphore": "Semaphore",
            "SyncElection": "Election",
            "SyncCounter": "Counter",
            "SyncSequence": "Sequence",
            "SyncLatch": "Latch",
            "SyncRateLimiter": "RateLimiter",
            "SyncBarrier": "Barrier",
            "SyncDoubleBarrier": "DoubleBarrier",
            "SyncQueue": "Queue",
            "SyncMembership": "Membership",
            "SyncGroup": "Group",
            "SyncConfig": "Config[Value]",
            "SyncRegistration": "Registration",
            "SyncInstanceView": "InstanceView",
            "SyncRegistry": "Registry",
        },
    ),
    "client.generated.sync_maps": Module(
        "The blocking map API.",
        ("dht.client.maps", "dht.client.merging_maps"),
        {
            "SyncMap": "Map[KeyT, Value]",
            "SyncMergingCounter": "MergingCounter",
            "SyncMergingSet": "MergingSet",
            "SyncMergingRegister": "MergingRegister",
            "SyncMergingSiblings": "MergingSiblings",
            "SyncMergingValues": "MergingValues[NameT]",
            "SyncMergingFields": "MergingFields",
            "SyncMergingMap": "MergingMap[KeyT]",
        },
    ),
    "client.generated.sync_database": Module(
        "The blocking SQL database API.",
        ("sql.client.database",),
        {"SyncTransaction": "Transaction", "SyncDatabase": "Database"},
    ),
    "client.generated.sync_files": Module(
        "The blocking file API.",
        ("files.client.files", "files.client.editor", "files.client.writers"),
        {
            "SyncFileReader": "FileReader",
            "SyncFileWriter": "FileWriter",
            "SyncFileEditor": "FileEditor",
            "SyncFileTransaction": "FileTransaction",
            "SyncFiles": "Files",
        },
    ),
    "client.generated.sync_transactions": Module(
        "The blocking API for transactions over services and databases.",
        ("transactions.steps.caller", "transactions.transaction", "transactions.transactions"),
        {
            "SyncDistributedTransaction": "DistributedTransaction",
            "SyncTransactions": "Transactions",
        },
    ),
    "client.generated.sync_tasks": Module(
        "The blocking API for background tasks.", ("tasks.tasks",), {"SyncTasks": "Tasks"}
    ),
    "client.generated.sync_topic": Module(
        "The blocking topic API.", ("streams.client.topic",), {"SyncTopic": "Topic[Value]"}
    ),
    "client.generated.sync_znodes": Module(
        "The blocking znode API.", ("tree.client.znodes",), {"SyncZnodes": "Znodes"}
    ),
    "client.generated.sync_backups": Module(
        "The blocking backup API.", ("backup.backups",), {"SyncBackups": "Backups"}
    ),
    "client.generated.sync_base": Module(
        "The base of `Client`: its key-value store, its accounts, and its methods.",
        ("store.accounts", "client.async_client", "client.kv"),
        {"KV": "AsyncKV", "SyncAccounts": "Accounts", "ClientBase": "AsyncClient"},
    ),
}
TYPES: Final = {
    **{
        name: blocking
        for module in MODULES.values()
        for blocking, wrapped in module.classes.items()
        for name in re.findall(r"\w+", wrapped.partition("[")[0])
    },
    **dict.fromkeys(("Lock", "ReentrantLock", "ReadLock", "WriteLock", "SharedClaim"), "SyncClaim"),
    "EventStream": "Events",
    "Element": "SyncElement",
}
"""The blocking class for each async one."""
MIXINS: Final = {
    "KV": "KVBody",
    "SyncClaim": "ClaimBody",
    "SyncElection": "ElectionBody",
    "SyncMap": "MapBrackets[KeyT, Value]",
    "SyncDatabase": "DatabaseBody[SyncTransaction]",
    "SyncTransaction": "TransactionBody",
    "SyncDistributedTransaction": "DistributedTransactionBody",
    "SyncFileWriter": "FileWriterBody",
    "SyncFileEditor": "FileWriterBody",
    "SyncFiles": "FilesBody",
    "SyncTopic": "TopicBody[Value]",
    "SyncTasks": "TasksBody",
}
"""The hand-written bases of blocking classes."""
FORMER_NAMES: Final = {"KV": "kv", "SyncClaim": "lock"}
"""What the constructors of these exported classes also call their parameter `wrapped`."""
ASYNC_ONLY: Final = {
    *("store", "maps", "atlas", "follow", "tree", "reader_of"),
    *("pages", "found_pages", "change_pages", "keys", "values", "batches", "all_pages"),
    *("stream_parts", "pieces", "publish_as", "refresh", "shown", "begin", "is_in", "is_in_body"),
    *("open_transaction", "snapshot", "streams", "poll_changes", "identity", "router", "next_edge"),
    *("use_executor", "stage"),
}
HOMES: Final = {each: name for name, module in MODULES.items() for each in module.classes}
"""The module of each blocking class."""
LOADED_WHEN_USED: Final = frozenset(
    each
    for each, home in HOMES.items()
    if home not in ("client.generated.sync_base", "client.generated.sync_recipes")
)
BY_HAND: Final = {
    *(("SyncClaim", each) for each in ("held", "locked", "acquire", "try_acquire", "release")),
    ("SyncElection", "proclaim"),
    ("SyncDatabase", "run"),
    ("SyncTransaction", "commit"),
    ("SyncDatabase", "timeout"),
    ("SyncFiles", "watch"),
    ("SyncTopic", "producer"),
    ("SyncTopic", "consume"),
    ("SyncDistributedTransaction", "enlist"),
    ("SyncDistributedTransaction", "send"),
    ("SyncDistributedTransaction", "add"),
    ("SyncDistributedTransaction", "start"),
    ("SyncTasks", "start"),
}
"""Methods and attributes that a hand-written base has."""
PAGES: Final = {
    ("KV", "items"): "pages",
    ("SyncMap", "items"): "pages",
    ("SyncDatabase", "watch"): "watch",
    ("SyncMap", "find"): "found_pages",
    ("SyncMergingMap", "items"): "pages",
    ("SyncDatabase", "stream"): "batches",
    ("SyncFiles", "each"): "pages",
    ("SyncFiles", "stream"): "stream_parts",
    ("SyncFiles", "walk"): "all_pages",
}
"""Iterators that have a method for whole pages, so that not every item waits for the loop."""
DIRECT: Final = {
    *(("KV", each) for each in ("get", "put", "delete", "commit")),
    *(("SyncMap", each) for each in ("get", "get_entry", "put", "delete")),
    *(("SyncDatabase", each) for each in ("execute", "executemany", "batch")),
    ("SyncTransaction", "execute"),
    ("SyncTopic", "send"),
}
"""Methods that the caller's thread may do by itself: see `client/direct.py`."""
THREAD_SAFE: Final = {"SyncMergingValues"}
"""Classes whose plain methods need not run on the loop."""
ONLY_NAMING: Final = {
    *(("ClientBase", each) for each in ("lock", "reentrant_lock", "read_lock", "write_lock")),
    *(("ClientBase", each) for each in ("semaphore", "counter")),
    ("SyncDatabase", "transaction"),
}
"""The same for methods that make an object and touch nothing else."""
GO_ON: Final = {
    *("put", "delete", "delete_range", "commit", "rollback", "prepare", "add", "change", "set"),
    *("compare_and_set", "setdefault", "pop", "increment", "decrement", "send"),
    *("enqueue", "revoke", "resize", "count_down", "raise_", "lift", "retry", "roll_back"),
    *("rename", "make_directory", "commit_prepared", "rollback_prepared", "seek"),
    *("add_user", "delete_user", "change_password", "add_role", "delete_role", "enable", "disable"),
    *("grant_role", "revoke_role", "grant_permission", "revoke_permission"),
    *((each, "update") for each in ("SyncMembership", "SyncConfig", "SyncRegistration", "SyncMap")),
    *((each, "remove") for each in ("SyncMergingSet", "SyncMergingFields")),
    *(("SyncDatabase", each) for each in ("executemany", "batch")),
}
"""Short writes, of any class or of one. They go on if they are interrupted: see `Portal.call`."""
BLOCKING_CHECK: Final = "Callable[[], bool | Awaitable[bool]]"
"""The type of a parameter `check`, which runs in a thread."""
DOCSTRINGS: Final = {
    "SyncClaim": """A lock: take it with `with lock as held:`, as a decorator, or with `acquire`.

A thread can't be cancelled when the lock is lost, so check `held.lost`.""",
    "ClientBase": "The methods of `Client`.",
}
"""Where the docstring of the async class is wrong for threads."""


def main() -> int:
    """Write the modules, or check them."""
    outdated = []
    for name, module in MODULES.items():
        path = _path(name)
        text = _formatted(_source(name, module), path)
        if not path.exists() or path.read_text() != text:
            outdated.append(str(path.relative_to(PACKAGE)))
            if "--check" not in sys.argv:
                path.write_text(text)
    if outdated and "--check" in sys.argv:
        print(f"{', '.join(outdated)}: out of date, run `.venv/bin/{COMMAND}`")
        return 1
    return 0


def _path(module: str) -> Path:
    return PACKAGE / f"{module.replace('.', '/')}.py"


def _formatted(text: str, path: Path) -> str:
    ruff = Path(sys.executable).with_name("ruff")
    for command in ("check --quiet --fix-only --select F401,I001", "format"):
        run: list[str | Path] = [ruff, *command.split(), "--stdin-filename", path, "-"]
        text = subprocess.run(run, input=text, capture_output=True, text=True, check=True).stdout
    return text


def _source(name: str, module: Module) -> str:
    """Return the text of a module, not formatted yet."""
    sources = (*BY_HAND_MODULES, *module.sources)
    trees = {source: ast.parse(_text(source)) for source in sources}
    definitions = {
        node.name: node
        for tree in trees.values()
        for node in tree.body
        if isinstance(node, ast.ClassDef)
    }
    classes = [
        _blocking_class(definitions[re.split(r"\W", wrapped)[0]], blocking, wrapped)
        for blocking, wrapped in module.classes.items()
    ]
    imports: dict[str, str] = {}
    for_types: dict[str, str] = {}
    """The same for names that only annotations need."""
    for source, tree in trees.items():
        imports |= _names(source, tree.body)
        for node in tree.body:
            if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
                for_types |= _names(source, node.body)
    lazy, own = _lazy_names(), set(module.classes)
    for_types |= {each: line for each, line in lazy.items() if each not in imports}
    for other, home in HOMES.items():
        if home != name:
            into = for_types if other in LOADED_WHEN_USED and other in lazy else imports
            into[other] = f"from quorate.{home} import {other}"
    body = _with_lazy_names("\n\n".join(classes), (for_types.keys() & lazy.keys()) - own)
    imports["renamed"] = "from quorate.runtime.interpreter.renamed import renamed"
    imports["contextmanager"] = "from quorate.client.blocks import contextmanager"
    imports["lazy"] = "from quorate.client import lazy"
    used = {node.id for node in ast.walk(ast.parse(body)) if isinstance(node, ast.Name)}
    used -= module.classes.keys()
    docstring = f"{module.docstring}\n\nGenerated by `{COMMAND}`: edit the async classes."
    lines = [f'"""{docstring}\n"""', "from __future__ import annotations"]
    lines += [imports[each] for each in sorted(used & imports.keys() - for_types.keys())]
    if used & for_types.keys():
        lines += ["from typing import TYPE_CHECKING", "if TYPE_CHECKING:"]
        lines += [f"    {for_types[each]}" for each in sorted(used & for_types.keys())]
    return "\n".join([*lines, body])


def _text(source: str) -> str:
    """Return a module's code, with plain names for the types that it loads lazily."""
    return re.sub(r"\blazy\.(?=[A-Z])", "", _path(source).read_text())


def _lazy_names() -> dict[str, str]:
    """Return the types that `client.lazy` loads when they are used."""
    tree = ast.parse((PACKAGE / "client" / "lazy.py").read_text())
    return next(_names("client.lazy", node.body) for node in tree.body if isinstance(node, ast.If))


def _with_lazy_names(code: str, names: set[str]) -> str:
    """Return code that takes these names from `client.lazy`."""
    lines = code.encode().split(b"\n")
    found = [each for each in ast.walk(ast.parse(code)) if isinstance(each, ast.Name)]
    for node in sorted(found, key=lambda each: -each.col_offset):
        if node.id in names:
            line = lines[node.lineno - 1]
            lines[node.lineno - 1] = line[: node.col_offset] + b"lazy." + line[node.col_offset :]
    return b"\n".join(lines).decode()


def _names(module: str, body: list[ast.stmt]) -> dict[str, str]:
    """Return each name that statements import or define, with a statement that imports it."""
    names = {}
    for node in body:
        if isinstance(node, ast.ImportFrom):
            for alias in node.names:
                statement = f"from {node.module} import {ast.unparse(alias)}"
                names[alias.asname or alias.name] = statement
        for target in getattr(node, "targets", [getattr(node, "target", node)]):
            name = getattr(target, "id", getattr(target, "name", None))
            if name is not None:
                names[name] = f"from quorate.{module} import {name}"
    return names


def _blocking_class(source: ast.ClassDef, name: str, wrapped: str) -> str:
    translated = [_translate(base) for base in source.bases]
    bases = [base for base in translated if base.startswith(("Generic", "Sync"))]
    is_derived = any(base.startswith("Sync") for base in bases)
    if not is_derived:
        bases.insert(0, f"Blocking[{wrapped}]")
    if name in MIXINS:
        bases.insert(0, MIXINS[name])
    lines = [f"class {name}({', '.join(bases)}):", _docstring(source, name)]
    attributes = list(_attributes(source, name))
    # These inherit a wider type of `_wrapped`, which their constructor narrows.
    narrows = is_derived or list(MIXINS.values()).count(MIXINS.get(name, "")) > 1
    if attributes or narrows or name in FORMER_NAMES:
        lines += [
            f"    @renamed({FORMER_NAMES[name]}='wrapped')" if name in FORMER_NAMES else "",
            f"    def __init__(self, portal: Portal, wrapped: {wrapped}) -> None:",
            "        self._portal = portal",
            f"        self._wrapped: {wrapped} = wrapped",
            *attributes,
        ]
    for node in source.body:
        if isinstance(node, Function) and not node.name.startswith("_"):
            skipped = node.name in ASYNC_ONLY or (name, node.name) in BY_HAND
            lines += [] if skipped else _method(node, name)
    return "\n".join(lines)


def _attributes(source: ast.ClassDef, name: str) -> Iterator[str]:
    """Give the lines of a constructor that copy the public attributes."""
    for node in ast.walk(source):
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Attribute):
            attribute, kind = node.target.attr, _translate(node.annotation)
            if not attribute.startswith("_") and (name, attribute) not in BY_HAND:
                yield f"        self.{attribute}: {kind} = {_wrap(f'wrapped.{attribute}', kind)}"


def _method(method: Function, owner: str) -> Iterator[str]:
    """Give the lines of a blocking method."""
    decorators = {ast.unparse(each) for each in method.decorator_list} - {"whole_or_error"}
    parameters = ast.unparse(method.args).replace("check: Check", f"check: {BLOCKING_CHECK}")
    assert method.returns is not None
    returns = _translate(method.returns)
    yield ""
    yield from (f"    @{each.removeprefix('async')}" for each in decorators)
    generic = f"[{', '.join(map(ast.unparse, method.type_params))}]" if method.type_params else ""
    yield f"    def {method.name}{generic}({parameters}) -> {returns}:"
    if "overload" in decorators:
        yield "        ..."
        return
    yield _docstring(method, f"{owner}.{method.name}")
    if any(each.startswith("deprecated(") for each in decorators):
        yield f"        {ast.unparse(method.body[-1]).replace('await ', '')}"
    else:
        yield from _body(method, owner, decorators, returns)


def _body(method: Function, owner: str, decorators: set[str], returns: str) -> Iterator[str]:
    """Give the lines that call the async method, and wait for it."""
    called = PAGES.get((owner, method.name), method.name)
    yield from _collections(method.args)
    target = f"self._wrapped.{called}"
    call = f"{target}({', '.join(_arguments(method.args))})"
    work = target if call.endswith("()") else f"lambda: {call}"
    run = "call" if isinstance(method, ast.AsyncFunctionDef) else "run"
    goes_on = ", goes_on=True" * (run == "call" and bool({called, (owner, called)} & GO_ON))
    if (owner, called) == ("SyncDatabase", "execute"):
        goes_on = ", goes_on=may_write(sql)"
    work += goes_on
    kind = re.split(r"\W", returns)[0]
    if (owner, called) == ("SyncDatabase", "execute"):
        yield "        if (found := self._read_locally(sql, parameters, consistency)) is not None:"
        yield "            return found"
    if kind in LOADED_WHEN_USED and HOMES[kind] != HOMES[owner]:
        made = target if "property" in decorators else f"self._portal.{run}({work})"
        module = HOMES[kind].removeprefix("client.generated.")
        yield f"        from quorate.client.generated import {module}"
        yield f"        return {module}.{kind}(self._portal, {made})"
    elif (owner, method.name) in DIRECT:
        yield f"        return self._call(lambda wrapped: {call.removeprefix('self._')}{goes_on})"
    elif "property" in decorators:
        yield f"        return {_wrap(target, returns)}"
    elif "asynccontextmanager" in decorators:
        yield f"        with entered(self._portal, {call}) as found:"
        yield f"            yield {_wrap('found', returns.removeprefix('Iterator['))}"
    elif returns.startswith("Iterator["):
        function = "follow" if called == method.name else "iterate"
        yield f"        return {function}(self._portal, {call})"
    elif returns == "None":
        yield f"        self._portal.{run}({work})"
    elif _wrap("made", returns) != "made":
        is_safe = owner in THREAD_SAFE or (owner, method.name) in ONLY_NAMING
        yield f"        made = {call if is_safe else f'self._portal.{run}({work})'}"
        yield f"        return {_wrap('made', returns)}"
    else:
        yield f"        return self._portal.{run}({work})"


def _collections(parameters: ast.arguments) -> Iterator[str]:
    """Give the lines that read iterable arguments before the call goes to the event loop."""
    for each in parameters.args:
        if each.annotation and ast.unparse(each.annotation).startswith(("Iterable[", "Mapping[")):
            yield f"        {each.arg} = collected({each.arg})"


def _arguments(parameters: ast.arguments) -> Iterator[str]:
    """Give the arguments that pass a method's parameters on."""
    yield from (each.arg for each in parameters.args[1:])
    if parameters.vararg:
        yield f"*{parameters.vararg.arg}"
    for each in parameters.kwonlyargs:
        yield f"{each.arg}={'in_thread(check)' if each.arg == 'check' else each.arg}"


def _translate(annotation: ast.expr) -> str:
    """Return a type with blocking classes in the place of async ones."""
    text = re.sub(r"^AsyncGenerator\[(.*)\]$", r"Iterator[\1]", ast.unparse(annotation))
    text = text.replace("AsyncIterator[", "Iterator[")
    return re.sub(r"\w+", lambda word: TYPES.get(word[0], word[0]), text)


def _wrap(value: str, kind: str) -> str:
    """Return the expression that makes a blocking object of an async one; others stay."""
    name = re.split(r"\W", kind)[0]
    make = "blocking_element" if name == "SyncElement" else name
    return f"{make}(self._portal, {value})" if name in TYPES.values() else value


def _docstring(node: ast.ClassDef | Function, name: str) -> str:
    text = DOCSTRINGS.get(name) or ast.get_docstring(node) or ""
    text = text.replace("an `async with", "a `with").replace("async with", "with")
    end = "\n" if "\n" in text else ""
    return textwrap.indent(f'"""{text}{end}"""', " " * (4 if isinstance(node, ast.ClassDef) else 8))


if __name__ == "__main__":
    sys.exit(main())
