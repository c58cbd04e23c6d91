"""An entry that is applied in steps has the results of one that is not, and shows no half of it."""

from __future__ import annotations

import pytest
from tests.tree.test_tree_machine import NOW, Driver

from quorate.kv import steps
from quorate.tree.commands import Administer, Close, Create, Entry, Expire, Write
from quorate.tree.requests import DeleteZnode, PublishZnodes, PutZnode, StageZnodes
from quorate.tree.znodes import Znode

NAMES = [f"/{number % 3}/{number}" for number in range(30)]


def filled() -> Driver:
    driver = Driver()
    driver.apply(*(Administer(PutZnode(0, "/old" + name, b"x")) for name in NAMES))
    creations = [Create(f"/{number}", b"", (), is_ephemeral=True) for number in range(30)]
    driver.apply(Write(driver.session, 1, 0, (), creations))
    staged = [(name, Znode(b"new")) for name in ("", "/0", "/1", "/2", "/0/new", *NAMES[5:])]
    driver.apply(Administer(StageZnodes(0, 9, 0, staged)))
    return driver


COMMANDS = {
    "delete": lambda _: Administer(DeleteZnode(0, "/old", is_recursive=True)),
    "delete all": lambda _: Administer(DeleteZnode(0, "/", is_recursive=True)),
    "restore": lambda _: Administer(PublishZnodes(0, 9, 1, "/new", replaces=False, zxid=0)),
    "replace": lambda _: Administer(PublishZnodes(0, 9, 1, "/old", replaces=True, zxid=0)),
    "refused": lambda _: Administer(PublishZnodes(0, 9, 1, "/old", replaces=False, zxid=0)),
    "expire": lambda session: Expire(session, 1),
    "moved": lambda session: Expire(session, 2),
    "close": lambda session: Write(session, 1, 30, (), [Create("/last", b"", ()), Close()]),
}


@pytest.mark.parametrize("name", COMMANDS)
def test_steps_change_no_result_and_show_only_whole_transactions(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    stepped, whole = filled(), filled()
    before, tree = whole.machine.capture(), stepped.machine.tree
    entry = Entry(NOW, [[COMMANDS[name](whole.session), Administer(PutZnode(0, "/z", b""))]])
    expected = whole.machine.apply(entry)
    monkeypatch.setattr(steps, "STEP_ITEMS", 2)
    seen, count = {}, 0
    for _ in stepped.machine.steps_before(entry):
        count += 1
        assert stepped.machine.capture() == before
        now = dict(tree.znodes), len(stepped.events)
        assert seen.setdefault(tree.zxid, now) == now
    assert count > 10
    assert stepped.machine.apply(entry) == expected
    assert stepped.machine.leftovers
    steps.at_once(steps.emptied(stepped.machine.leftovers))
    assert not any(stepped.machine.leftovers)
    assert stepped.machine.capture() == whole.machine.capture()
    assert (stepped.events, stepped.results) == (whole.events, whole.results)
    for index in ("children", "ephemerals", "perishable", "size_bytes"):
        assert getattr(tree, index) == getattr(whole.machine.tree, index)
