"""Random histories of moves, backups and programs keep the invariants in `dht/home.py`.

No acknowledged entry is lost, no program reads abandoned data, and each error's advice leads out.
"""

from __future__ import annotations

import itertools
import json
import random
import shlex
from contextlib import ExitStack

import pytest
from tests.dht.engines.places import one_node

from quorate import Access, Client, ConfigurationError, InvalidRequest, Permission, PermissionDenied
from quorate import Unavailable as Failure
from quorate.dht.client import migration, move_lock
from quorate.dht.home import HOME, NODES

pytestmark = pytest.mark.soak

STEPS = 25
REFUSED = (ConfigurationError, InvalidRequest, PermissionDenied)
USERS = {
    "web": {HOME: Access.READ, "maps/users/": Access.READ_WRITE},
    "blind": {HOME: Access.READ},
    "mover": {HOME: Access.READ_WRITE, "maps/": Access.READ_WRITE},
}


class History:
    def __init__(self, seed, new_database, directory, quorate, stack):
        self.chance = random.Random(seed)
        self.new_database, self.directory, self.stack = new_database, directory, stack
        self.command = quorate
        self.numbers = itertools.count()
        self.places = [NODES, new_database(), new_database()]
        self.truth = {}
        self.apart = {}  # the entries of databases that were in use when their store was lost
        self.backups = []
        self.new_store()
        self.add_users()
        self.write(self.chance.choice(self.places), "root")

    def start_node(self):
        return self.stack.enter_context(one_node(self.directory / f"store{next(self.numbers)}"))

    def use(self, store):
        self.store = store
        self.root = self.stack.enter_context(Client(store, maps="", timeout=60))

    def new_store(self):
        self.stack.close()
        self.use(self.start_node())

    def add_users(self):
        accounts = self.root.accounts
        for user in ("root", *USERS):
            if user != "root":
                accounts.add_role(user)
            for prefix, access in USERS.get(user, {}).items():
                accounts.grant_permission(user, Permission.on_prefix(prefix, access))
            accounts.add_user(user, "secret")
            accounts.grant_role(user, user)
        accounts.enable()

    def quorate(self, *arguments, user="root"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("QUORATE_USER", user)
            return self.command(*arguments)

    def program(self, place, user):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("QUORATE_USER", user)
            return Client(self.store, maps="" if place == NODES else place, timeout=60)

    def home(self):
        found = self.root.kv.get(HOME)
        url = json.loads(found.value)["url"] if found else ""
        return next((each for each in self.places if each.partition("?")[0] == url), NODES)

    def write(self, place, user):
        key = next(self.numbers)
        with self.program(place, user) as client:
            users = client.map("users")
            assert dict(users) == self.truth, f"{user} has read abandoned data in {place}"
            users[key] = self.truth[key] = b"new"
            if len(self.truth) > 3:
                del users[min(self.truth)], self.truth[min(self.truth)]

    def run_programs(self):
        for place in self.places:
            before = dict(self.truth)
            try:
                self.write(place, self.chance.choice(["root", "web", "blind"]))
            except REFUSED:
                self.truth = before

    def move_arguments(self, target):
        return "migrate", self.store, "--source-maps", self.home(), "--target-maps", target

    def move(self):
        """Move the maps, and perhaps fail or die just before or after one of the changes."""
        source = self.home()
        target = self.chance.choice([each for each in self.places if each != source])
        left, is_killed = self.chance.randrange(1, 20), self.chance.random() < 0.6

        def step():
            nonlocal left
            left -= 1
            if left == 0 or (left < 0 and is_killed):
                raise Failure("interrupted")

        def interrupted(function):
            async def call(*arguments):
                step()
                result = await function(*arguments)
                step()
                return result

            return call

        with pytest.MonkeyPatch.context() as patch:
            for owner in (move_lock, migration):
                for name in {"write_home", "write_mark", "write_rows"} & set(vars(owner)):
                    patch.setattr(owner, name, interrupted(getattr(owner, name)))
            self.quorate(*self.move_arguments(target), user="mover")

    def follow_advice(self):
        """Do what the errors say, until a program with the least rights works again."""
        for _ in range(4):
            before = dict(self.truth)
            try:
                return self.write(self.home(), "web")
            except REFUSED as error:
                self.truth, advice = before, str(error)
            if "--unlock-maps" in advice:
                assert self.quorate("status", "--url", self.store).code == 1
                assert self.quorate("migrate", self.store, "--unlock-maps").code == 0
            else:
                assert "--adopt-maps" in advice
                self.adopt(self.place_named_in(advice))
        raise AssertionError(f"this advice leads nowhere: {advice}")

    def place_named_in(self, advice):
        if "have moved from" not in advice:
            return self.home()
        named = (each for each in self.places if f"to {each.partition('?')[0]}:" in advice)
        return next(named, NODES)

    def adopt(self, place):
        done = self.quorate("migrate", self.store, "--adopt-maps", place, user="mover")
        if "--force" in done.error:  # the move had compared it, and was killed in its last steps
            done = self.quorate(
                "migrate", self.store, "--adopt-maps", place, "--force", user="mover"
            )
        assert done.code == 0, done.error

    def finish_a_move(self):
        self.follow_advice()
        target = self.chance.choice([each for each in self.places if each != self.home()])
        for _ in range(3):
            done = self.quorate(*self.move_arguments(target), user="mover")
            if done.code == 0:
                assert self.home() == target
                return self.write(target, "web")
            if "quorate map drop" in done.error:
                assert self.quorate(*shlex.split(done.error.split("`")[1])[1:]).code == 0
            else:
                assert "an empty keyspace or database" in done.error
                self.places.append(target := self.new_database())
        raise AssertionError(f"this advice leads nowhere: {done.error}")

    def save(self):
        place = f"{self.directory}/backup{next(self.numbers)}"
        done = self.quorate("backup", "save", place, "--url", self.store)
        assert done.code == 0, done.error
        self.backups.append((place, self.home(), dict(self.truth)))

    def restore(self):
        if not self.backups:
            return self.save()
        self.follow_advice()
        if (newest := self.home()) != NODES:
            self.apart[newest] = self.truth
        place, home, entries = self.chance.choice(self.backups)
        self.new_store()
        done = self.quorate("backup", "restore", place, "--url", self.store)
        assert done.code == 0, done.error
        assert self.quorate("owner", "take", "--force", "--url", self.store).code == 0
        if home == NODES or home in self.apart:
            self.truth = self.apart.pop(home, dict(entries))
        else:
            self.truth = {"refused": b""}  # the maps have left the database that the record names
            self.run_programs()
            self.adopt(home if newest == NODES else newest)
            with self.program(self.home(), "root") as client:
                self.truth = self.apart.pop(newest, None) or dict(client.map("users"))
            assert self.truth
        return self.follow_advice()

    def move_store(self):
        target = self.start_node()
        move = "migrate", "--once", "--copy", self.store, target
        if (done := self.quorate(*move, *self.maps_options())).code:
            assert "--unlock-maps" in done.error or "--adopt-maps" in done.error
            self.follow_advice()
            done = self.quorate(*move, *self.maps_options())
        assert done.code == 0, done.error
        if self.home() != NODES:
            self.follow_advice()  # a mark may name the nodes of this store
        home = self.home()
        self.use(target)
        for user in ("root", *USERS):
            self.root.accounts.change_password(user, "secret")
        if not self.root.accounts.list().enabled:
            self.root.accounts.enable()
        assert self.quorate("owner", "take", "--force", "--url", self.store).code == 0
        assert self.home() == home

    def maps_options(self):
        if self.home() != NODES and self.chance.random() < 0.5:
            return ()
        return "--source-maps", self.home(), "--target-maps", self.home()

    def check_databases_apart(self):
        for place, entries in self.apart.items():
            with Client("memory:", maps=place, timeout=60) as client:
                assert dict(client.map("users")) == entries, f"{place} has lost entries"


@pytest.mark.parametrize(
    ("engine", "seed"), [*(("mongodb", seed) for seed in range(6)), ("cassandra", 6)]
)
def test_no_history_loses_an_entry_or_serves_an_abandoned_one(
    engine, seed, places, tmp_path, quorate, monkeypatch
):
    monkeypatch.setenv("QUORATE_USER", "root")
    monkeypatch.setenv("QUORATE_PASSWORD", "secret")
    with ExitStack() as stack:
        history = History(seed, lambda: places.new(engine), tmp_path, quorate, stack)
        weights = {"move": 5, "finish_a_move": 3, "save": 3, "restore": 2, "move_store": 1}
        for step in history.chance.choices(list(weights), list(weights.values()), k=STEPS):
            getattr(history, step)()
            history.run_programs()
            history.check_databases_apart()
        history.follow_advice()
