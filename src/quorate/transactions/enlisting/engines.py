"""The databases that take part in one client's transactions, by name.

A part has a name in its database, which also says in which store its record is. So what no
transaction has can be found in a database, and removed.

A database has the name that the program gives it, or else one made of its address and of what it
says about itself. It also answers to the name made of its URL alone, which older records have.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast

from quorate.errors import ConfigurationError, InvalidRequest, PermissionDenied
from quorate.handover.copies import new_id
from quorate.ledger.branches import PREFIX, is_own, part_name_in, transaction_in
from quorate.ledger.history import decisions_kept_ms, read_outcome
from quorate.ledger.records import (
    SUMMARY,
    decode_part,
    decode_transaction,
    part_key,
    transaction_key,
)
from quorate.protocol.commit import Phase
from quorate.runtime.concurrency.tasks import TaskScope, ended
from quorate.runtime.ports import Randomness
from quorate.sql.client.database import Database
from quorate.store.clock import store_time
from quorate.store.compare import version
from quorate.store.ownership import current_ownership
from quorate.store.port import Store
from quorate.store.transaction_keys import BY_ID, STORE
from quorate.store.types import Put
from quorate.transactions.enlisting import NAME_OPTION

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from sqlalchemy import Engine
    from sqlalchemy.ext.asyncio import AsyncEngine

    AnyEngine: TypeAlias = Engine | AsyncEngine

STORE_ID: Final = re.compile(r"[0-9a-f]{12}")
FORMER_IDS_MAX: Final = 4
"""Of so many stores that this one has replaced, workers still look for leftovers."""
EQUAL_ENGINES_MAX: Final = 16
IDENTIFY_SECONDS: Final = 5.0
"""How long a worker waits for databases to say which they are."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


@dataclass
class _Registration:
    engine: AnyEngine | Database
    by_url: str
    given: str = ""
    identified: str = ""
    """Empty until the database was asked."""
    own: str = ""
    """Its name among the databases of the transactions' own store, if it is one."""
    asking: asyncio.Task[None] | None = None
    refusal: InvalidRequest | None = None
    failure: str = ""
    """Why it could not be asked."""
    shares_pool: bool = False
    """Whether it gets its sessions from the same pool of a pooler as the store."""

    @property
    def name(self) -> str:
        return self.given or self.identified or self.by_url


class Engines:
    """The SQLAlchemy engines that reach the databases."""

    def __init__(
        self,
        store: Store,
        randomness: Randomness,
        own_database: Callable[[str], Database],
        scope: TaskScope,
    ) -> None:
        self._scope = scope
        self._store = store
        self._randomness = randomness
        self._own_database = own_database
        self._known: dict[object, _Registration] = {}
        self._store_id = ""
        self._undecided: set[str] = set()
        """The branches that were reported as left to a person."""

    def add(self, engine: AnyEngine | Database | str, name: str = "") -> str:
        """Use an engine for a database, and return the database's name as far as it is known.

        Raises InvalidRequest if it is no engine of SQLAlchemy, no alias of Django, and no database
        of the client.
        """
        return self._add(engine, name).name

    async def identify(self, engine: AnyEngine | Database, *, undo: bool) -> str:
        """Use an engine for a database, and return the name that records have for it.

        A branch in a database of this store is the same with and without an engine: nodes end it.
        Raises InvalidRequest if another database has this name, ConfigurationError if it would
        starve the store, and the errors of the driver.
        """
        known = self._add(engine)
        if not known.identified:
            await self._identify(known)
        if known.shares_pool:
            raise ConfigurationError(
                f"{known.name} and the store share one pool of a pooler, so transactions could "
                "hold all its sessions while they wait for the store: connect the store directly, "
                "as another user, or by another database name of the pooler"
            )
        return known.name if undo else known.own or known.name

    async def identify_all(self) -> None:
        """Ask the databases that were added, as far as they answer soon.

        Raises InvalidRequest if two have one name. The errors of drivers are logged.
        """
        unknown = (each for each in self._known.values() if not each.identified)
        waiting = [each for each in unknown if each.asking is None or each.asking.done()]
        for known in waiting:
            known.asking = self._scope.spawn(self._try(known), name="transaction-identify")
        with suppress(TimeoutError):
            async with asyncio.timeout(IDENTIFY_SECONDS):
                for task in filter(None, (each.asking for each in waiting)):
                    await ended(task)
        for each in self._known.values():
            if each.refusal is not None and not each.identified:
                raise each.refusal

    def failure_of(self, database: str) -> str:
        """Return why this process has never reached a database that it has tried, or nothing."""
        found = self._find(database)
        return "" if found is None or found.identified else found.failure

    def __contains__(self, database: str) -> bool:
        return is_own(database) or self._find(database) is not None

    def __iter__(self) -> Iterator[tuple[str, AnyEngine | Database]]:
        return iter({each.name: each.engine for each in self._known.values()}.items())

    def of(self, database: str) -> AnyEngine | Database:
        """Return the engine for a database. Raises InvalidRequest if there is none."""
        if is_own(database) and database not in self._known:
            self.add(self._own_database(database.removeprefix(PREFIX)))
        found = self._find(database)
        if found is None:
            raise InvalidRequest(
                f"this process has no engine for {database}: register one with "
                "`client.transactions.add`"
            )
        return found.engine

    def _add(self, engine: AnyEngine | Database | str, name: str = "") -> _Registration:
        if isinstance(engine, Database):
            own = PREFIX + engine.name
            self._known[own] = _Registration(engine, own, identified=own)
            return self._known[own]
        found: Any = django_support().engine_of(engine) if isinstance(engine, str) else engine
        if not hasattr(found, "dialect") or not hasattr(found, "url"):
            raise InvalidRequest(
                "expected a SQLAlchemy engine or session, a Django database alias or "
                f"client.database(...), not a {type(found).__name__}. To change a map, use "
                "tx.run(change, undo=...)"
            )
        blocking = getattr(found, "sync_engine", found)
        name = name or blocking.get_execution_options().get(NAME_OPTION, "")
        if is_own(name):
            raise InvalidRequest(f"the name {name!r} is reserved for databases of the cluster")
        # Copies from `execution_options` have the same pool, and may be made for each request.
        key = getattr(blocking, "_proxied", blocking)
        while hasattr(key, "_proxied"):
            key = key._proxied  # noqa: SLF001  the pool itself is replaced by `dispose`
        known = self._known.pop(key, None) or _Registration(found, _name_of(found))
        self._known[key] = known  # the last one in use wins among equals
        known.engine = found
        if name and name != known.given:
            known.given, known.identified = name, ""
        return known

    def _find(self, database: str) -> _Registration | None:
        if database in self._known:
            return self._known[database]
        known = list(reversed(self._known.values()))
        for each in known:
            if each.name == database and (each.given or each.identified):
                return each
        wanted = _canonical(database)
        for each in known:
            if each.identified and _canonical(each.identified) == wanted:
                return each
        # By URL alone, or for another schema. What ends a branch checks that it is the right one.
        near = [
            each
            for each in known
            if wanted.partition("?")[0]
            in {_canonical(each.by_url), _canonical(each.identified).partition("?")[0]}
        ]
        return near[0] if near else None

    async def _try(self, known: _Registration) -> None:
        try:
            await self._identify(known)
        except InvalidRequest as refusal:
            known.refusal = refusal
        except Exception as error:  # noqa: BLE001  drivers have errors of their own
            known.failure = str(error).partition("\n")[0]
            logger.warning("can't use the database %s: %s", known.name, error)

    async def _identify(self, known: _Registration) -> None:
        from quorate.transactions.databases.identity import identify

        await self.names_begin()  # so that this store has its id
        logins = getattr(self._store, "logins", ())
        identity = await identify(cast("AnyEngine", known.engine), known.by_url, logins)
        known.shares_pool = identity.shares_pool
        if identity.store_id == self._store_id:
            known.own = f"{PREFIX}{identity.instance[0]}"
        name = known.given or identity.name
        other = self._named(name, but=known)
        # The other one is asked again, since a restart changes the answer.
        if (
            other
            and (await identify(cast("AnyEngine", other.engine), other.by_url)).instance
            != identity.instance
        ):
            raise InvalidRequest(
                f"two databases have the name {name}: give each a unique name with the engine's "
                f"execution option {NAME_OPTION}, or QUORATE_NAME in Django"
            )
        known.identified = identity.name
        self._forget_equals(name)

    def _forget_equals(self, name: str) -> None:
        """Keep the last few engines of a database. Some programs make one for each request."""
        equals = [key for key, each in self._known.items() if each.identified and each.name == name]
        for key in equals[:-EQUAL_ENGINES_MAX]:
            del self._known[key]

    def _named(self, name: str, *, but: _Registration) -> _Registration | None:
        others = (each for each in reversed(self._known.values()) if each is not but)
        return next((each for each in others if each.identified and each.name == name), None)

    async def part_name(self, transaction: str, part: int, origin: str = "") -> str:
        """Return the name of a part in its database. `origin` is that of the summary."""
        await self.names_begin()
        return part_name_in(origin or self._store_id, transaction, part)

    async def origin_of(self, transaction: str) -> str:
        """Return the id of the store that began a transaction, if that was another one."""
        found = await self._store.get(part_key(transaction, SUMMARY))
        return "" if found is None else decode_part(found.value).origin

    async def owned_names_begin(self) -> list[str]:
        """Return how the names of the parts begin that this store may end. Raises StoreSealed."""
        await self.names_begin()
        ownership = await current_ownership(self._store)
        former = [each for each in ownership.owned if STORE_ID.fullmatch(each)][-FORMER_IDS_MAX:]
        ids = dict.fromkeys((self._store_id, *former))
        return [f"q-{each}-" for each in ids if ownership.owns(each)]

    def forget_store_id(self) -> None:
        """Read the store's id again when it is needed: a restore or a migration has changed it."""
        self._store_id = ""

    async def names_begin(self) -> str:
        """Return how the names of all parts begin whose records are in this store."""
        while not self._store_id:
            new = new_id(self._randomness).encode()
            await self._store.commit(when=[version(STORE) == 0], then=[Put(STORE, new)])
            found = await self._store.get(STORE)
            self._store_id = found.value.decode() if found is not None else ""
        return f"q-{self._store_id}-"

    async def has_ended(self, part_name: str) -> bool:
        """Return whether the transaction of a part has ended, or was never recorded."""
        try:
            return await self._store.get(transaction_key(transaction_in(part_name))) is None
        except PermissionDenied:
            return False  # it is another team's

    async def decision_about(self, part_name: str, *, is_own_database: bool) -> bool | None:
        """Return whether to commit a prepared branch, or None if its transaction or a person must.

        The store's own databases lose no commit. In others, a branch that the store does not know
        may have been committed, if it is so old that its outcome is forgotten.
        """
        identifier = transaction_in(part_name)
        try:
            if (found := await self._store.get(transaction_key(identifier))) is not None:
                record = decode_transaction(found.value)
                is_stuck = record.parked and record.phase is not Phase.OPEN
                return record.phase is Phase.COMMITTING if is_stuck else None
            name = await self._store.get(BY_ID + identifier.encode())
            outcome = name and await read_outcome(self._store, name.value.decode(), identifier)
        except PermissionDenied:
            return None  # it is another team's
        if outcome:
            return outcome.committed
        if is_own_database:
            return False
        age_ms = (await store_time(self._store)).stamp_ms - int(identifier[:12], 16)
        if max(age_ms, 0) < decisions_kept_ms(self._store):
            return False
        if part_name not in self._undecided:
            self._undecided.add(part_name)
            logger.error(
                "the prepared branch %s needs manual resolution, since its transaction's outcome "
                "is forgotten: commit it in its database if the transaction's other changes are "
                "there, and otherwise roll it back",
                part_name,
            )
        return None


def is_django_configured() -> bool:
    """Return whether this process has Django's settings."""
    conf = sys.modules.get("django.conf")
    return conf is not None and (
        conf.settings.configured or conf.ENVIRONMENT_VARIABLE in os.environ
    )


def django_support() -> Any:
    """Return the module for Django. Raises InvalidRequest if this is no program of Django."""
    if not is_django_configured():
        raise InvalidRequest(
            "a string is treated as a Django database alias, but Django's settings are not "
            "loaded: pass a SQLAlchemy engine from create_engine or create_async_engine"
        )
    from quorate.transactions.enlisting import django

    return django


def _canonical(name: str) -> str:
    """Return the same text for all spellings of an address."""
    name = re.sub(r"^mariadb:", "mysql:", name)
    name = re.sub(r"^(\w+://)(?:localhost|::1)(?=[:/])", r"\g<1>127.0.0.1", name)
    return re.sub(r"^(postgresql://[^/]*):5432(?=/)|^(mysql://[^/]*):3306(?=/)", r"\1\2", name)


def _name_of(engine: AnyEngine) -> str:
    """Return the name that an engine's URL alone gives to its database."""
    url = engine.url
    host = url.host or url.query.get("host") or url.query.get("unix_socket") or ""
    port = f":{url.port}" if url.port else ""
    return f"{url.get_backend_name()}://{host}{port}/{url.database or ''}"
