"""Pairs each `__exit__` with its `__enter__`, and notices an `__exit__` that never ran.

Python tells `__exit__` nothing about its block, although many blocks may be open on one object, and
a block may end in another task or thread. And a signal handler's exception may come at the entry of
`__exit__`, where no `try` can catch it.

But a `with` statement looks up `__exit__` just before it calls `__enter__`, and keeps what it got
until the block is left. So does an `ExitStack`. Here, each gets an `__exit__` of its own.
"""

from __future__ import annotations

import dis
import sys
import threading
from collections.abc import Callable
from functools import partial
from types import MethodType
from typing import Any, Final, cast
from weakref import ReferenceType, ref

_BEGINS_WITH: Final = {
    dis.opmap.get(name) for name in ("BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")
}
_ENTERS_STACK: Final = ("enter_context", "enter_async_context")
"""Only these two and a statement are known to call `__enter__` right after the lookup."""
_looked_up: Final = threading.local()
"""Its `exit` describes the `__exit__` that this thread has looked up last."""


class WithBlock:
    """One execution of a `with` statement, or one entry of an `ExitStack`."""

    def __init__(self, *, is_statement: bool) -> None:
        self.state: Any = None
        """What `__enter__` leaves for `__exit__`."""
        self.is_statement = is_statement
        self.rescue: ReferenceType[Any] | None = None
        """Set it to None when the block has ended properly."""


class _OwnExit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., Any]:
        method, asking = self._method, sys._getframe(1)  # noqa: SLF001  documented
        # From Python 3.15 on, a stack asks through these two.
        while asking.f_back and asking.f_code.co_name in ("_descriptor_get", "_lookup_special"):
            asking = asking.f_back
        is_statement = asking.f_code.co_code[asking.f_lasti] in _BEGINS_WITH
        if not is_statement and asking.f_code.co_name not in _ENTERS_STACK:
            return method if manager is None else MethodType(method, manager)
        block = WithBlock(is_statement=is_statement)
        # Not a function, which the traceback of an interruption would keep alive.
        own = partial(method, *(() if manager is None else (manager,)), block=block)
        _looked_up.exit = ref(own), ref(block), None if manager is None else id(manager)
        return own


def own_exit[Method: Callable[..., Any]](method: Method) -> Method:
    """Give `__exit__` or `__aexit__` the keyword `block`, if `begin_block` has returned one."""
    return cast("Method", _OwnExit(method))


def begin_block(manager: object, rescue: Callable[[], object] | None = None) -> WithBlock | None:
    """Return the block that `__enter__` begins, or None if the program has called it by itself.

    `rescue` is called if a statement is left while the block's `rescue` is still set. That is not
    so for an `ExitStack`, which a program may drop to keep its blocks open.
    """
    found = vars(_looked_up).pop("exit", None)
    if found is None or (own := found[0]()) is None or found[2] not in (None, id(manager)):
        return None
    block: WithBlock = found[1]()
    if rescue is not None and block.is_statement:
        block.rescue = ref(own, lambda _: rescue())
    return block
