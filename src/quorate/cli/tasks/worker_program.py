"""Loads the program whose transactions a worker ends, and finds its databases and services."""

from __future__ import annotations

import logging
import os
import sys
import sysconfig
import types
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Any

from quorate.errors import InvalidRequest
from quorate.tasks.outbox.table import dialect_of
from quorate.transactions import Service
from quorate.transactions.encoding.imports import import_for_worker
from quorate.transactions.enlisting.engines import django_support
from quorate.transactions.steps.own_sessions import use_app


@dataclass
class Program:
    """What a worker needs to know of the user's modules and settings."""

    resources: list[object] = field(default_factory=list)
    """For `client.transactions.add`."""
    outboxes: list[object] = field(default_factory=list)
    """For `client.tasks.add_outbox`."""
    queues: list[str] = field(default_factory=list)
    limits: dict[str, dict[str, Any]] = field(default_factory=dict)
    url: str | None = None
    """The store that Django's settings name."""


def load_program(modules: Sequence[str]) -> Program:
    """Import modules, and find the databases and services among their variables.

    With DJANGO_SETTINGS_MODULE, Django is set up first, and its databases and tasks count too.
    Functions will run in contexts of a Flask application that is among the variables.
    Raises InvalidRequest if something can't be imported.
    """
    # As with `python -m`, the modules of the current directory count.
    sys.path.insert(0, os.getcwd())  # noqa: PTH109  a text
    program = Program()
    name = os.environ.get("DJANGO_SETTINGS_MODULE", "")
    try:
        if name:
            _load_django(program)
        for name in modules:
            program.resources += _resources(list(_variables(import_for_worker(name))))
    except ImportError as error:
        raise InvalidRequest(f"the module {name!r} can't be imported: {error}") from error
    engines = [each for each in (*program.resources, *_own_engines()) if _may_have_outbox(each)]
    program.outboxes += dict.fromkeys(engines)
    return program


def log_to_stderr(level: int) -> None:
    """Write Quorate's logs as text. Call it last, since modules may set up logging of their own."""
    log = logging.StreamHandler()
    log.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    logger = logging.getLogger("quorate")
    logger.addHandler(log)
    logger.propagate = False
    logger.setLevel(max(level, logging.WARNING))
    for name in ("quorate", "quorate.transactions", "quorate.worker"):
        logging.getLogger(name).disabled = False
    for name in ("quorate.transactions", "quorate.worker"):
        logging.getLogger(name).setLevel(level)


def _load_django(program: Program) -> None:
    import django
    from django.apps import apps

    django.setup()
    if find_spec("sqlalchemy") is not None:  # without it, no transaction has a branch in Django
        program.resources += django_support().aliases()
    if not apps.is_installed("quorate.drivers.django_tasks"):
        return
    from quorate.drivers.django_tasks.backend import configured_backends

    for backend in configured_backends():
        backend.load_tasks()
        program.url = program.url or backend.url
        program.outboxes += backend.databases
        program.queues += sorted(backend.queues)
        program.limits |= backend.limits


def _own_engines() -> Iterator[object]:
    """Iterate over the engines in all modules of the program itself, as after `import db`."""
    if "sqlalchemy" in sys.modules:
        libraries = tuple(sysconfig.get_path(each) for each in ("stdlib", "purelib", "platlib"))
        for module in list(sys.modules.values()):
            names = vars(module) if type(module) is types.ModuleType else {}
            if not (names.get("__file__") or libraries[0]).startswith(libraries):
                yield from _resources([x for x in list(names.values()) if _is_of_sqlalchemy(x)])


def _is_of_sqlalchemy(value: object) -> bool:
    return any(each.__module__.startswith("sqlalchemy") for each in type(value).__mro__)


def _may_have_outbox(resource: object) -> bool:
    with suppress(InvalidRequest):
        return bool(dialect_of(resource))
    return False


def _variables(module: types.ModuleType) -> Iterator[object]:
    """Iterate over the values of a module's names, also those that it has imported with `lazy`."""
    for name, value in list(vars(module).items()):
        if type(value) is not getattr(types, "LazyImportType", None):
            yield value
            continue
        with suppress(ImportError):  # the program may never use it
            yield getattr(module, name)


def _resources(values: Sequence[Any], *, is_nested: bool = False) -> Iterator[object]:
    for value in values:
        # By its type alone: a lazy object would be evaluated by `isinstance`.
        kind = type(value)
        names = {each.__name__ for each in kind.__mro__ if each.__module__.startswith("sqlalchemy")}
        if issubclass(kind, Service) or names & {"Engine", "AsyncEngine"}:
            yield value
        elif names & {"scoped_session", "async_scoped_session"}:
            yield from _resources([value.session_factory])
        elif names & {"sessionmaker", "async_sessionmaker"}:
            yield from _resources([value.kw.get("bind")])
        elif any(each.__module__ == "flask.app" for each in kind.__mro__):
            use_app(value)
            if (database := value.extensions.get("sqlalchemy")) is not None:
                with value.app_context():
                    engines = list(database.engines.values())
                yield from engines
        elif kind in {dict, list, tuple} and not is_nested:
            inner = value.values() if isinstance(value, Mapping) else value
            yield from _resources(list(inner), is_nested=True)
