"""An operator's year: the procedures of the guides in any order, each followed by an audit."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from random import Random
from typing import NamedTuple

import pytest
from tests.operations.audit import Audit, Found, unavailable_in
from tests.operations.kinds import KINDS, NAMES, UNREADABLE, items_of, things_in, things_of
from tests.operations.ledger import Ledger, State, Thing
from tests.operations.programs import CHARGES, PASSING, Programs
from tests.operations.site import ROOT, Halt, Site, work_briefly

from quorate import Access, Credentials, Permission
from quorate.errors import InvalidRequest, MembershipRefused, PermissionDenied, Unauthenticated
from quorate.hosting.recovery import LOST, Damage, Loss
from quorate.store.health import STORE

MONTHS = 12
MEMBERS_MAX = 5
BACKUPS_KEPT = 2
ANN = Credentials(user="ann", password="her secret")
"""She may read the keys below red/."""


class Backup(NamedTuple):
    id: str
    state: State
    """All values that the items had while it was saved."""
    has_accounts: bool


class Year:
    """`diary` says what was done."""

    def __init__(self, site: Site, seed: int) -> None:
        self.diary: list[str] = []
        self._site = site
        self._chance = Random(seed)
        self._ledger = Ledger()
        self._programs = Programs(self._ledger, Random(f"programs/{seed}"))
        self._audit = Audit(site, self._ledger, self._programs)
        self._names = (f"new{number}" for number in itertools.count(1))
        self._backups: list[Backup] = []
        self._fewest_copies = 1
        """Of any entry of a map, since all copies were last equal."""
        self._fewest_own_copies = MEMBERS_MAX
        """That a database was ever given."""

    _has_set_copies = False

    async def run(self, months: int = MONTHS, first: Sequence[str] = ()) -> None:
        """Fill a cluster, and do one procedure a month: the `first` ones, and then drawn ones."""
        self._found(3 if first else self._chance.choice((1, 3, 3, 3, 4, 5)))
        self._programs.client = self._site.client(None)
        try:
            await self._audit.check()
            await self._programs.fill()
            await self._settle()
            for month in range(months):
                possible = self._possible()
                name = first[month] if month < len(first) else self._chance.choice(possible)
                self.diary.append(f"{name} ({' '.join(self._site.members)})")
                await getattr(self, name)()
                await self._audit.check()
                if settles := self._chance.random() < 0.5 or month == months - 1:
                    await self._settle()
                await self._programs.write_some(may_fail=not settles)
            await self._audit.check()
        finally:
            await self._programs.client.close()
        assert not self._site.failures(), self._site.failures()

    def _possible(self) -> list[str]:
        site, size = self._site, len(self._site.members)
        weights = {
            "restart_one": 2,
            "restart_all": 2,
            "grow": (size < MEMBERS_MAX) + 4 * (size < 3),
            "shrink": size > 1,
            "replace": 1,
            "change_addresses": 1,
            "lose_disk": size > 2,
            "lose_file_disk": bool(site.file_disks),
            "lose_minority": 2 * (size > 2),
            "lose_majority": 2 * (size > 1),
            "back_up": 2,
            "restore_everything": 2 * bool(self._backups),
            "rehearse": 2,
            "try_move": 1,
            "hand_over": 1,
            "set_clock_wrong": 2 * site.can_set_clocks,
            "restore_one": 2 * bool(self._backups),
            "turn_accounts_on": site.login is None,
            "fill_disks": site.can_fill_disks,
            "change_copies": 2,
        }
        return [name for name, weight in weights.items() for _ in range(weight)]

    async def restart_one(self) -> None:
        (name,) = self._some(1)
        async with self._load():
            await self._halt([name])
            await self._write_perhaps()
            self._site.start(name)

    async def restart_all(self) -> None:
        async with self._load():
            await self._halt(self._site.members)
            await self._start(self._some(len(self._site.members)))

    async def grow(self) -> None:
        async with self._load():
            room = MEMBERS_MAX - len(self._site.members)
            for _ in range(self._chance.randint(1, min(room, 2))):
                await self._add(next(self._names))

    async def shrink(self) -> None:
        async with self._load():
            await self._retire(*self._some(1))

    async def replace(self) -> None:
        (name,) = self._some(1)
        async with self._load():
            await self._add(next(self._names))
            await self._retire(name)

    async def change_addresses(self) -> None:
        """members.md"""
        size = len(self._site.members)
        moving = self._some(self._chance.choice((size, size, self._chance.randint(1, size))))
        async with self._load():
            await self._halt(moving)
        self._site.move(moving)
        await self._start(moving)
        await self._restart_programs()
        async for _ in self._audit.attempts("the new addresses"):
            with suppress(*PASSING):
                members = (await self._audit.store.members()).members
                if all(each.address == self._site.address(each.name) for each in members):
                    break

    async def lose_disk(self) -> None:
        """production.md: the member returns empty, is refused, and is added anew by its name."""
        (name,) = self._some(1)
        tolerated = await self._failures_tolerated()
        async with self._load():
            await self._halt([name])
            await self._site.start_without_data(name)
        await self._give_up([name], tolerated)
        await self._add(name)

    async def lose_file_disk(self) -> None:
        """files.md: an empty disk in its place is filled."""
        (name,) = self._some(1)
        tolerated = await self._failures_tolerated()
        await self._halt([name])
        self._site.exchange_file_disk(name, self._chance.choice(self._site.file_disks))
        self._site.start(name)
        await asyncio.sleep(2)
        _, found = await self._audit.check_damaged()
        gone = _unreadable_files(found)
        assert not (gone and tolerated), f"one node could fail, but {gone} are lost"
        await self._deal_with_losses(gone, whole=not gone)

    async def lose_minority(self) -> None:
        """recovery.md and health.md"""
        lost = self._some(self._chance.randint(1, (len(self._site.members) - 1) // 2))
        tolerated = await self._failures_tolerated()
        async with self._load():
            await self._halt(lost)
        await self._give_up(lost, tolerated)
        if self._chance.random() < 0.3:
            self._note("they return with their old data")
            await self._start(lost)
            async with self._programs.running():
                await asyncio.sleep(1)
            await self._audit.check()
            await self._halt(lost)
        for _ in lost[: self._chance.randint(0, 2)]:
            await self._add(next(self._names))

    async def lose_majority(self) -> None:
        """recovery.md. Some disks of lost machines can be read, and a survivor may lag behind."""
        site, chance = self._site, self._chance
        name, *rest = self._some(len(site.members))
        others = rest[: chance.choice((0, chance.randint(0, len(rest))))]
        self._note(f"recover {name} with {others}")
        if len(rest) > 1 and chance.random() < 0.4:
            await self._halt([chance.choice([name, *others])])
            await self._programs.write_some(2, may_fail=True)
        async with self._load():
            await self._halt(rest)
            await self._halt([name])
        foreseen = await site.recover(name, others, dry_run=True)
        losses = await site.recover(name, others, dry_run=False)
        assert losses == foreseen, f"the dry run named {foreseen}, the recovery {losses}"
        assert len(others) < len(rest) or not losses, f"lost with all directories: {losses}"
        self._note(f"named: {[(each.service, each.name, each.damage.value) for each in losses]}")
        self._excuse(losses)
        site.members = [name]
        site.start(name)
        await self._restart_programs()
        lost = [each for each in losses if each.damage != Damage.UNCONFIRMED]
        gone = [(each.service, each.name) for each in lost]
        gone += [(e.service, thing.name) for e in lost for thing in things_in(e.service, e.text)]
        await self._deal_with_losses(gone, whole=not losses)
        for _ in range(chance.choice((0, 2, 2))):
            await self._add(next(self._names))

    async def back_up(self) -> None:
        await self._back_up(self._load())

    async def _back_up(self, load: AbstractAsyncContextManager[None]) -> Backup:
        async with load:
            begin = self._ledger.mark()
            backup = await self._site.save(BACKUPS_KEPT)
            saved = Backup(backup, self._ledger.since(begin), self._site.login is not None)
        self._backups = [*self._backups, saved][-BACKUPS_KEPT:]
        return saved

    async def restore_everything(self) -> None:
        """backup.md"""
        backup = self._chance.choice(self._backups)
        await self._halt(self._site.members)
        self._site.login = None
        self._found(self._chance.choice((1, 2, 3, 3, 5)))
        await self._site.restore(backup.id, handover=True)
        await self._go_on_from(backup)

    async def rehearse(self) -> None:
        """backup.md: with all that production does, beside production."""
        await self._settle()
        order = await self._programs.queue_charge()
        await self.back_up()
        other = self._site.beside()
        other.found(1)
        await other.restore(self._backups[-1].id)
        other.login = self._site.login
        async with self._load(), other.client(other.login) as client:
            await work_briefly(client)
            await other.save(keep=1)
        await other.halt(*other.members, Halt.KILL)
        for backup in self._backups:
            await self._site.verify(backup.id)
        await self._check_charged_by_production(order)

    async def try_move(self) -> None:
        """migrate.md"""
        await self._settle()
        order = await self._programs.queue_charge()
        await self._site.try_move()
        await self._check_charged_by_production(order)

    async def hand_over(self) -> None:
        """backup.md: to a new cluster, while the old one and its worker were forgotten."""
        await self._settle()
        backup, old = await self._back_up(nullcontext()), self._site
        self._site = self._audit.site = old.beside()
        async with old.client(old.login) as forgotten:
            working = asyncio.ensure_future(forgotten.transactions.work())
            self._found(self._chance.choice((1, 3)))
            await self._restore_in_place_of(old, backup)
            for call in (working, forgotten.kv.put("red/a", "0")):
                with pytest.raises(InvalidRequest, match="handed over"):
                    await call
        await asyncio.gather(*(old.halt(name, Halt.KILL) for name in old.members))
        await self._go_on_from(backup)

    async def _restore_in_place_of(self, old: Site, backup: Backup) -> None:
        self._site.login = None
        if old.login is not None:  # the same login has to seal the old cluster
            async with self._site.client(None) as client:
                await client.accounts.add_user(ROOT.user, ROOT.password)
                await client.accounts.grant_role(ROOT.user, "root")
                await client.accounts.enable()
            self._site.login = ROOT
        await self._site.restore(backup.id, handover=True)

    async def set_clock_wrong(self) -> None:
        """By days, for a while: that of the programs, or of one of at least three members."""
        members = self._site.members
        names = self._chance.choice(([""], *[self._some(len(members))] * 2 * (len(members) > 2)))
        seconds = self._chance.choice((-9, 3, 9)) * 86_400
        await self._settle()
        for name in names:
            self._note(f"the clock of {name or 'the programs'} is off by {seconds} s")
            self._site.shift_clock(name, seconds)
            self._programs.is_clock_ahead = not name and seconds > 0
            await self._programs.write_some(may_fail=True)
            self._programs.is_clock_ahead = False
            await asyncio.sleep(5)
            self._site.shift_clock(name, -seconds)
            await asyncio.sleep(10)

    async def _check_charged_by_production(self, order: str) -> None:
        assert not CHARGES[order], "a copy has called production's service"
        await self._audit.check()
        assert CHARGES[order] == 1

    async def _go_on_from(self, backup: Backup) -> None:
        self._site.login = ROOT if backup.has_accounts else None
        self._ledger.restore(backup.state)
        await self._restart_programs()
        await self._audit.check()
        await self._settle()

    async def restore_one(self) -> None:
        """backup.md"""
        backup, chance = self._chance.choice(self._backups), self._chance
        option = chance.choice(("prefix", "map", "database", "path", "topic", "znode"))
        name, to = chance.choice(NAMES), chance.choice(NAMES)
        await self._restore_one(backup, option, name, to)

    async def turn_accounts_on(self) -> None:
        """users.md"""
        accounts = self._programs.client.accounts
        for user in (ROOT, ANN):
            await accounts.add_user(user.user, user.password)
        await accounts.grant_role(ROOT.user, "root")
        await accounts.add_role("reader")
        await accounts.grant_permission("reader", Permission.on_prefix("red/", Access.READ))
        await accounts.grant_role(ANN.user, "reader")
        await self._site.enable_accounts()
        self._site.login = ROOT
        await self._restart_programs()
        await self._settle()

    async def fill_disks(self) -> None:
        """configuration.md: reads go on, and nodes continue by themselves once there is room."""
        full = self._some(self._chance.choice((1, len(self._site.members))))
        free = self._chance.choice((0, 5_000, 100_000))
        self._note(f"{full} have {free} bytes left")
        filled = self._ledger.mark()
        for name in full:
            self._site.limit_disk(name, free)
        await self._programs.write_some(3, may_fail=True)
        await asyncio.sleep(1)
        await self._programs.write_some(may_fail=True)
        await self._audit.check_full(filled)
        for name in full:
            self._site.limit_disk(name, None)
        await self._audit.check()
        await self._settle()

    async def change_copies(self) -> None:
        """ring.md: of the cluster, or of one database or top directory."""
        client, chance = self._programs.client, self._chance
        copies, name = chance.choice((1, 2, 3, 3, 5)), chance.choice(NAMES)
        what = chance.choice(("cluster", "cluster", "database", "files"))
        self._note(f"{copies} of the {what} ({name})")
        self._has_set_copies = True
        if what == "cluster":
            self._fewest_copies = min(self._fewest_copies, copies)
            async with self._load():
                await self._site.set_copies(copies)
        elif what == "database":
            await self._programs.write(Thing("database", name), "a", None)
            self._fewest_own_copies = min(self._fewest_own_copies, copies)
            await client.database(name).set_copies(copies)
        else:
            await client.files.make_directory(name)
            await client.files.set_copies(name, copies)

    def _note(self, text: str) -> None:
        self.diary.append(f"    {text}")

    def _some(self, count: int) -> list[str]:
        return self._chance.sample(self._site.members, count)

    def _found(self, size: int) -> None:
        self._note(f"a new cluster of {size}")
        self._site.found(size)

    def _load(self) -> AbstractAsyncContextManager[None]:
        if self._chance.random() < 0.4:
            return nullcontext()
        self._note("while programs write")
        return self._programs.running()

    async def _write_perhaps(self) -> None:
        if len(self._site.members) > 2 and self._chance.random() < 0.7:
            await self._programs.write_some(2, may_fail=True)

    async def _interrupt_perhaps(self) -> None:
        """Restart a member while data moves."""
        if self._chance.random() < 0.25:
            await asyncio.sleep(self._chance.choice((0, 0.01, 0.1, 0.5)))
            names = self._some(1)
            await self._halt(names)
            await self._start(names)

    async def _halt(self, names: Sequence[str]) -> None:
        how = self._chance.choice(list(Halt))
        self._note(f"{how}: {' '.join(names)}")
        await asyncio.gather(*(self._site.halt(name, how) for name in names))

    async def _start(self, names: Sequence[str]) -> None:
        for name in names:
            self._site.start(name)
            await asyncio.sleep(self._chance.choice((0, 0, 0.3)))

    async def _restart_programs(self) -> None:
        await self._programs.client.close()
        self._programs.client = self._site.client(self._site.login)

    async def _settle(self) -> None:
        """Wait for all copies. From then on, no call may fail."""
        await self._audit.wait_until_replicated()
        self._fewest_copies = min((await self._audit.health()).copies, len(self._site.members))
        if self._site.login is None:
            return
        async with self._site.client(None) as nobody, self._site.client(ANN) as ann:
            await ann.kv.get("red/a")
            with pytest.raises(PermissionDenied):
                await ann.kv.get("green/a")
            with pytest.raises(Unauthenticated):
                await nobody.kv.get("red/a")

    async def _insist(self, name: str, part: str, command: Callable[[], Awaitable[None]]) -> None:
        """Repeat a command until a member has this part: it may be refused, or meet an election."""
        refusals: list[str] = []
        async for _ in self._audit.attempts((name, part or "removed", refusals)):
            try:
                members = (await self._audit.store.members()).members
                if next((each.part for each in members if each.name == name), "") == part:
                    return
                await command()
            except (MembershipRefused, *PASSING) as error:
                refusals[:] = [repr(error)]

    async def _add(self, name: str) -> None:
        self._note(f"add {name}")
        await self._insist(name, "learner", lambda: self._site.add(name))
        await self._site.join(name)
        await self._insist(name, "voter", lambda: self._site.promote(name))
        self._site.members.append(name)
        await self._interrupt_perhaps()

    async def _remove(self, name: str, *, force: bool = False) -> None:
        self._note(f"remove {name}{' by force' * force}")
        await self._insist(name, "", lambda: self._site.remove(name, force=force))
        self._site.members.remove(name)
        self._fewest_copies = min(self._fewest_copies, len(self._site.members))

    async def _retire(self, name: str) -> None:
        """ring.md"""
        async for _ in self._audit.attempts(f"an answer to the drain of {name}"):
            with suppress(*PASSING):
                await self._site.drain(name)
                break
        await self._interrupt_perhaps()
        async for _ in self._audit.attempts(f"the drain of {name}"):
            if any(e.drained for e in (await self._audit.health()).nodes if e.name == name):
                break
        await self._remove(name)
        await self._halt([name])

    async def _failures_tolerated(self) -> int:
        health = await self._audit.health()
        # The health speaks of now, and surplus copies may be about to go.
        may_fall, self._has_set_copies = self._has_set_copies, False
        return 0 if health.problems or may_fall else health.failures_tolerated

    async def _give_up(self, lost: Sequence[str], tolerated: int) -> None:
        """health.md: remove members that will never return, by force only if data is at stake."""
        health, found = await self._audit.check_damaged()
        troubled = unavailable_in(health)
        self._note(f"unavailable: {troubled}")
        assert not troubled or tolerated < len(lost), f"{tolerated} nodes could fail"
        gone = _unreadable_files(found)
        for service, name in troubled:
            if service == "maps":
                self._audit.excuse(things_of(service), wholly=len(lost) >= self._fewest_copies)
            elif service == "databases":
                try:
                    await self._site.recover_database(name)
                    self._audit.excuse(things_of(service, name))
                    if len(lost) >= min(self._fewest_copies, self._fewest_own_copies):
                        self._audit.excuse_any_age(things_of(service, name))
                except PASSING as error:
                    self._note(repr(error))
                    gone.append((service, name))
            elif service in ("streams", "znodes"):
                gone.append((service, name))
        for name in lost:
            await self._remove(name, force=bool(troubled))
        if troubled:
            await self._deal_with_losses(gone, whole=False)

    def _excuse(self, losses: Sequence[Loss]) -> None:
        named = {each.name for each in losses if each.service == "maps"}
        for loss in losses:
            if loss.service == STORE:
                self._audit.excuse_store()
            elif loss.service == "maps":
                unnamed = [each for each in things_of("maps") if each.name not in named]
                things = things_of("maps", loss.name) if loss.name else unnamed
                self._audit.excuse(things, wholly=loss.damage is not Damage.UNCONFIRMED)
                if loss.damage is not Damage.UNCONFIRMED:
                    self._audit.excuse_any_age(things)  # of a partition that the node had once
            elif loss.service == "databases":
                self._audit.excuse(things_of(loss.service, loss.name))
            else:
                self._audit.excuse(things_in(loss.service, loss.text))

    async def _deal_with_losses(self, gone: Sequence[tuple[str, str]], *, whole: bool) -> None:
        """recovery.md: what can't be read was named. Restore it, or give it up."""
        client = self._programs.client
        _, found = await self._audit.check_damaged()
        if any(found[thing] is None for thing in things_of("znodes")):
            await self._programs.give_up_znodes()
        for thing in (*things_of("databases"), *things_of("streams"), *things_of("znodes")):
            kind = KINDS[thing.kind]
            assert (found[thing] is None) == ((kind.service, thing.name) in gone), (thing, gone)
            if found[thing] is not None:
                continue
            backup = self._chance.choice([None, *self._backups])
            names = thing.name, thing.name
            if not (backup and await self._restore_one(backup, kind.restored_as, *names)):
                await self._programs.drop(thing)
        for service, path in _unreadable_files(found):
            assert (service, path) in gone, f"{path} is lost, but was not named"
            top, _, key = path.partition("/")
            problems = (await client.files.check(top)).problems
            assert path in [each.path for each in problems], f"files check misses {path}"
            await self._programs.write(Thing("files", top), key, None)
        await client.files.drop("probe")
        await client.kv.delete_range(prefix=LOST)
        await self._audit.check(whole=whole)
        await self._programs.order_all()
        await self._settle()

    async def _restore_one(self, backup: Backup, option: str, name: str, to: str) -> bool:
        """Return False if the backup may lack the thing."""
        kinds = [kind for kind in KINDS if KINDS[kind].restored_as == option]
        saved = {
            (Thing(thing.kind, to), key): backup.state[thing, key]
            for thing, key in items_of(*(Thing(kind, name) for kind in kinds))
        }
        if all(None in values for values in saved.values()):
            return False
        self._note(f"restore the {option} {name} as {to}")
        self._programs.dropped.update(Thing(kind, to) for kind in kinds)
        form = {"prefix": "{}/", "znode": "/{}"}.get(option, "{}").format
        with self._ledger.writing(saved):
            await self._site.restore_one(backup.id, option, form(name), form(to))
        return True


def _unreadable_files(found: Found) -> list[tuple[str, str]]:
    items = items_of(*things_of("files"))
    lost = ((thing, key) for thing, key in items if (found[thing] or {}).get(key) == UNREADABLE)
    return [("files", f"{thing.name}/{key}") for thing, key in lost]
