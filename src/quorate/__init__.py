"""Locks, keys, maps, SQL databases, files, streams and transactions for distributed programs.

`AsyncClient(url)` and `Client(url)` have the same API. The URL selects the engine: `memory:` keeps
the data in this process, `file:PATH` in a directory, and `quorate://host:port,...` on a Quorate
cluster. `postgresql://`, `etcd://` and `zookeeper://` use those servers.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

# Before any late import begins, since a fork must wait for those.
from quorate.platforms import forks as _forks  # noqa: F401  it registers its hooks

if TYPE_CHECKING:
    from quorate.public import *  # noqa: F403  its list of names says which

    __version__: str


def __getattr__(name: str) -> Any:
    """Import what a name needs once somebody asks for it; a command may need no client."""
    if name == "__version__":
        return importlib.import_module("importlib.metadata").version("quorate")
    if name.startswith("__") and name != "__all__":
        raise AttributeError(name)
    import quorate.public as public  # noqa: PLR0402  `from` would come back here

    if name != "__all__" and name not in public.__all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found = globals()[name] = getattr(public, name)
    return found


def __dir__() -> list[str]:
    """Return all public names, also before the first one is used."""
    return sorted({*globals(), "__version__", *__getattr__("__all__")})
