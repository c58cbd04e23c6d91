"""Checks one call of a public method: the types of its arguments, and the caller's event loop.

This is the part of `arguments` that runs for every call, so a release compiles it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorate.errors import InvalidRequest
from quorate.platforms import forks
from quorate.runtime.interpreter.process_bound import FORKED
from quorate.store.credentials import without_password
from quorate.store.owning_loop import OwningLoop

SHOWN: Final = 60
"""How many characters of a wrong value a message shows."""


class Parameter:
    """What an argument has to be.

    `place` is None if it can only be given by name. `kind` says in words what `fits`. All values of
    the `exact` types fit: they are the usual ones, and need no call. `plain` converts the others
    to such a type: another library's number, whose arithmetic may wrap around, or 1 for True.
    """

    def __init__(
        self,
        name: str,
        place: int | None,
        kind: str,
        fits: Callable[[Any], object],
        exact: frozenset[type],
        *,
        plain: Callable[[Any], object] | None,
    ) -> None:
        self.name = name
        self.place = place
        self.kind = kind
        self.fits = fits
        self.exact = exact
        self.plain = plain


class CallCheck:
    """The check of one method. If it `waits`, only its client's event loop may call it.

    If it waits or `iterates`, a forked child may not call it on an object of its parent.
    `parameters` is called for the first call with arguments, as modules import each other.
    """

    def __init__(
        self,
        name: str,
        parameters: Callable[[], list[Parameter]],
        *,
        waits: bool,
        iterates: bool = False,
    ) -> None:
        self._name = name
        self._find_parameters = parameters
        self._parameters: list[Parameter] | None = None
        self._waits = waits
        self._needs_client = waits or iterates

    def check(self, arguments: tuple[object, ...], named: dict[str, object]) -> tuple[object, ...]:
        """Return the arguments as values of the annotated types, and convert those in `named`.

        Raises InvalidRequest if an argument does not fit, or the caller is in the wrong place.
        """
        count = len(arguments)
        if named or count > 1:
            if self._parameters is None:
                self._parameters = self._find_parameters()
            for parameter in self._parameters:
                if parameter.place is not None and parameter.place < count:
                    value = arguments[parameter.place]
                elif parameter.name in named:
                    value = named[parameter.name]
                else:
                    continue
                if type(value) not in parameter.exact:
                    arguments = self._admit(parameter, value, arguments, named)
        if self._needs_client:
            self._check_caller(arguments[0])
        return arguments

    def _check_caller(self, called: object) -> None:
        home: OwningLoop | None = getattr(getattr(called, "_store", None), "home", None)
        if home is not None and self._waits:
            home.check()
        elif home is not None:  # a blocking caller makes an iterator in its own thread
            home.check_process()
        if forks.count and getattr(called, "_forks", forks.count) != forks.count:
            raise InvalidRequest(FORKED)

    def _admit(
        self,
        parameter: Parameter,
        value: object,
        arguments: tuple[object, ...],
        named: dict[str, object],
    ) -> tuple[object, ...]:
        if not parameter.fits(value):
            raise self._refusal(parameter, value)
        if parameter.plain is None or (converted := parameter.plain(value)) is value:
            return arguments
        place = parameter.place
        if place is not None and place < len(arguments):
            return (*arguments[:place], converted, *arguments[place + 1 :])
        named[parameter.name] = converted
        return arguments

    def _refusal(self, parameter: Parameter, value: object) -> InvalidRequest:
        text = without_password(repr(value)) if parameter.name == "url" else repr(value)
        shown = text if len(text) <= SHOWN else f"{text[:SHOWN]}..."
        return InvalidRequest(
            f"{self._name}(): {parameter.name} must be {parameter.kind}, not {shown}"
        )
