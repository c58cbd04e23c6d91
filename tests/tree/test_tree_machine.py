"""What the tree's machine does with commands that no real ZooKeeper can be asked about."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from quorate.codecs.zookeeper.records import Code
from quorate.errors import ConfigurationError, SnapshotDamaged
from quorate.kv.commands import Refusal
from quorate.tree.commands import (
    Administer,
    Check,
    Collect,
    Connect,
    Create,
    Delete,
    Expire,
    Multi,
    SetAcl,
    SetData,
    Write,
    decode_entry,
    encode_batch,
    encode_entry,
)
from quorate.tree.data_tree import DataTree
from quorate.tree.listener import Listener
from quorate.tree.machine import LOAD_IDLE_MS, TreeMachine
from quorate.tree.requests import DeleteZnode, PublishZnodes, PutZnode, StageZnodes
from quorate.tree.server.expiry import Expiry
from quorate.tree.state import TreeState, decode_state, encode_state
from quorate.tree.znodes import BUILT_IN, CONTAINER, SEQUENCE_MAX, Znode

SECOND = 1_000_000_000
NOW = 1_800_000_000_000


class Driver(Listener):
    """A machine with one session, whose connection has the token 1."""

    def __init__(self) -> None:
        self.machine = TreeMachine(TreeState())
        self.machine.listener = self
        self.results, self.events, self.sessions, self.lost = [], [], {}, []
        self.time_ms = NOW
        self.apply(Connect(1, 0, b"secret", 4000, 0))
        self.session = self.sessions[1]

    def changed(self, events, _zxid) -> None:
        self.events += [each[:2] for each in events]

    def answered(self, _token, result) -> None:
        self.results.append(result)

    def connected(self, token, session) -> None:
        self.sessions[token] = session

    def disconnected(self, token) -> None:
        self.lost.append(token)

    @property
    def znodes(self):
        return self.machine.tree.znodes

    def apply(self, *commands):
        return self.machine.apply(
            decode_entry(encode_entry(self.time_ms, [encode_batch(commands)]))
        )

    def write(self, *operations):
        first = self.machine.sessions[self.session].writes
        self.apply(Write(self.session, 1, first, (), list(operations)))
        return self.results[-1]

    def administer(self, request):
        return self.apply(Administer(request))[0]

    def load(self, path, znodes, *, token=7, replaces=False, zxid=0):
        self.administer(StageZnodes(0, token, 0, znodes))
        return self.administer(PublishZnodes(0, token, 1, path, replaces, zxid))

    def resume(self, token, zxid=None) -> None:
        seen = self.machine.tree.zxid if zxid is None else zxid
        self.apply(Connect(token, self.session, b"secret", 4000, seen))


@pytest.fixture
def driver() -> Driver:
    return Driver()


def assert_consistent(tree: DataTree) -> None:
    anew = DataTree(dict(tree.znodes), tree.zxid)
    for index in ("children", "ephemerals", "perishable", "size_bytes"):
        assert getattr(tree, index) == getattr(anew, index), index
    assert all(each.children == len(tree.children.get(p, ())) for p, each in tree.znodes.items())


def test_writes_that_come_again_or_after_a_gap_have_no_effect(driver: Driver) -> None:
    creates = [Create(f"/{name}", b"", ()) for name in "abc"]
    for first, end in ((1, 3), (0, 1), (2, 3), (0, 2), (0, 3), (1, 3)):
        driver.apply(Write(driver.session, 1, first, (), creates[first:end]))
    assert [path for path, _ in driver.results] == ["/a", "/b", "/c"]


def test_a_session_that_has_moved_takes_no_write_of_its_old_connection(driver: Driver) -> None:
    driver.resume(2)
    driver.apply(Write(driver.session, 1, 0, (), [Create("/late", b"", ())]))
    assert driver.lost == [1]
    assert "/late" not in driver.znodes


def test_a_late_handshake_does_not_take_a_session_back(driver: Driver) -> None:
    before = driver.machine.tree.zxid
    driver.resume(2)
    driver.resume(3, before)
    assert (driver.sessions[3], driver.lost) == (None, [1])


def test_a_session_that_was_resumed_outlives_an_earlier_decision_to_expire(driver: Driver) -> None:
    driver.write(Create("/lock", b"", (), is_ephemeral=True))
    driver.resume(2)
    driver.apply(Expire(driver.session, 1))
    assert "/lock" in driver.znodes
    driver.apply(Expire(driver.session, 2))
    assert "/lock" not in driver.znodes


def test_the_leader_renews_no_session_that_it_has_decided_to_expire(driver: Driver) -> None:
    expiry, own = Expiry(driver.machine, 0), [(driver.session, 1)]
    assert [expiry.expired(at * SECOND) for at in range(4)] == [[]] * 4
    assert expiry.renew(own, 3 * SECOND) == []
    assert [expiry.expired(at * SECOND) for at in range(4, 7)] == [[]] * 3
    assert expiry.expired(7 * SECOND) == [Expire(driver.session, 1)]
    assert expiry.renew(own, 7 * SECOND) == [1]


def test_the_time_in_which_a_leader_was_frozen_does_not_count(driver: Driver) -> None:
    expiry = Expiry(driver.machine, 0)
    assert [expiry.expired(at * SECOND) for at in (0, 60, 61, 62, 63)] == [[]] * 5
    assert expiry.expired(64 * SECOND)


def test_a_container_that_got_a_child_again_is_not_collected(driver: Driver) -> None:
    child = Create("/box/a", b"", ())
    driver.write(Create("/box", b"", (), ttl=CONTAINER), child, Delete("/box/a", -1), child)
    driver.apply(Collect("/box"))
    assert "/box/a" in driver.znodes


def test_the_last_sequence_number_is_followed_by_a_refusal(driver: Driver) -> None:
    driver.load("/queue", [("", Znode(sequence=SEQUENCE_MAX))])
    create = Create("/queue/n", b"", (), is_sequential=True)
    assert driver.write(create)[0] == "/queue/n2147483647"
    assert driver.write(create) == Code.BAD_ARGUMENTS


@pytest.mark.parametrize(("version", "following"), [(2**31 - 1, -(2**31)), (-2, 0)])
def test_a_version_wraps_and_is_never_the_one_that_matches_any(driver, version, following) -> None:
    driver.load("/a", [("", Znode(version=version))])
    assert driver.write(SetData("/a", b"", version))[1].version == following


PATHS = st.sampled_from(["/a", "/a/b", "/a/b/c", "/a/", "/b", "/", "/a/0000000000", "/a/b/"])
STEPS = st.one_of(
    st.builds(Create, PATHS, st.none(), st.just(()), st.booleans(), st.booleans()),
    st.builds(Create, PATHS, st.binary(max_size=3), st.just(()), ttl=st.sampled_from([0, -1, 5])),
    st.builds(Delete, PATHS, st.just(-1)),
    st.builds(SetData, PATHS, st.binary(max_size=3), st.just(-1)),
)


@given(st.lists(STEPS, min_size=1, max_size=8), st.lists(STEPS, max_size=12))
def test_a_multi_that_fails_leaves_no_trace(before, steps) -> None:
    driver, probe = Driver(), Driver()
    for each in (driver, probe):
        each.write(*before)
    succeeding = [step for step in steps if not (isinstance(r := probe.write(step), int) and r)]
    znodes, events = dict(driver.znodes), list(driver.events)
    results = driver.write(Multi([*succeeding, Check("/missing", -1)]))
    assert len(results) == len(succeeding) + 1
    assert (driver.znodes, driver.events) == (znodes, events)
    assert_consistent(driver.machine.tree)


def test_staged_znodes_appear_at_once_and_only_once(driver: Driver) -> None:
    pages = [[("/b/c", Znode(None))], [("/b", Znode(sequence=9)), ("", Znode(b"root"))]]
    for number in (0, 0, 1, 0, 1):
        driver.administer(StageZnodes(0, 7, number, pages[number]))
    assert driver.znodes.keys() == set(BUILT_IN)
    publish = PublishZnodes(0, 7, 2, "/x/y", replaces=False, zxid=2**60)
    assert [driver.administer(publish), driver.administer(publish)] == [3, 3]
    assert (driver.znodes["/x/y/b/c"].data, driver.znodes["/x/y/b"].sequence) == (None, 9)
    assert driver.znodes["/x/y/b"].mzxid > 2**60
    assert {(1, "/x/y"), (1, "/x/y/b/c"), (4, "/")} <= set(driver.events)
    assert_consistent(driver.machine.tree)


def test_a_replaced_subtree_keeps_its_sequence_numbers_rising(driver: Driver) -> None:
    driver.write(Create("/q", b"", ()), *[Create("/q/n", b"", (), is_sequential=True)] * 3)
    assert isinstance(driver.load("/q", [("", Znode())]), Refusal)
    assert driver.load("/q", [("", Znode()), ("/old", Znode())], token=8, replaces=True) == 2
    assert list(driver.machine.tree.children["/q"]) == ["old"]
    assert driver.write(Create("/q/n", b"", (), is_sequential=True))[0] == "/q/n0000000004"
    assert_consistent(driver.machine.tree)


@pytest.mark.parametrize(
    ("path", "znodes", "reason"),
    [
        ("/", [("", Znode())], "a live session owns '/lock'"),
        ("/lock/a/b", [("", Znode())], "is ephemeral"),
        ("/a", [("", Znode()), ("/b/c", Znode())], "has no parent"),
        ("/a", [("/b", Znode())], "have no root"),
        ("/a", [("", Znode()), ("/..", Znode())], "invalid znode path"),
        ("/", [("", Znode()), ("/zookeeper/quota/a", Znode())], "quotas"),
    ],
)
def test_a_load_is_refused_before_it_changes_anything(driver, path, znodes, reason) -> None:
    driver.write(Create("/lock", b"", (), is_ephemeral=True))
    before = dict(driver.znodes)
    assert reason in driver.load(path, znodes, replaces=True).message
    assert driver.znodes == before


def test_a_load_that_was_abandoned_is_dropped(driver: Driver) -> None:
    driver.administer(StageZnodes(0, 7, 0, [("", Znode())]))
    driver.time_ms += LOAD_IDLE_MS + 1
    assert "idle" in driver.administer(PublishZnodes(0, 7, 1, "/a", replaces=False, zxid=0)).message


def test_deleting_the_root_leaves_the_built_in_znodes(driver: Driver) -> None:
    driver.administer(PutZnode(0, "/a/b/c", b""))
    assert driver.administer(DeleteZnode(0, "/", is_recursive=True)) == 3
    assert driver.znodes.keys() == set(BUILT_IN)
    assert_consistent(driver.machine.tree)


def test_replaced_data_gets_a_version_that_the_znode_never_had(driver: Driver) -> None:
    driver.write(Create("/a", b"bad", ()))
    driver.load("/a", [("", Znode(b"good"))], replaces=True)
    assert driver.write(SetData("/a", b"stale", 0)) == Code.BAD_VERSION


def test_children_that_come_back_count_as_created(driver: Driver) -> None:
    driver.write(Create("/q", b"", ()), Create("/q/a", b"", ()), Delete("/q/a", -1))
    driver.load("/q", [("", Znode(sequence=1)), ("/a", Znode())], replaces=True)
    assert driver.znodes["/q"].cversion == 3


def test_the_ttl_of_a_restored_znode_begins_again(driver: Driver) -> None:
    driver.load("/a", [("", Znode(ttl=8000, mtime=NOW - 9000))])
    driver.apply(Collect("/a"))
    assert "/a" in driver.znodes


def test_deleting_the_root_unlocks_it(driver: Driver) -> None:
    driver.write(SetData("/", b"old", -1), SetAcl("/", ((31, "digest", "lost:hash"),), -1))
    driver.administer(DeleteZnode(0, "/", is_recursive=True))
    assert driver.write(Create("/a", b"", ()))[0] == "/a"
    assert driver.znodes["/"].data == b""


def test_a_snapshot_has_the_state_of_its_moment(driver: Driver) -> None:
    driver.write(*(Create(f"/{n}", bytes(100_000), ((1, "ip", "::1"),)) for n in range(9)))
    driver.administer(StageZnodes(0, 7, 0, [("", Znode())]))
    captured = driver.machine.capture()
    expected = decode_state(encode_state(captured))
    assert expected == captured
    driver.write(Delete("/0", -1))
    driver.administer(StageZnodes(0, 7, 1, [("/a", Znode())]))
    assert captured == expected != driver.machine.capture()


def test_a_snapshot_of_a_newer_release_is_not_taken_for_damage() -> None:
    head, *rest = encode_state(replace(TreeState(), zxid=5))
    with pytest.raises(ConfigurationError, match="newer release"):
        decode_state([b"\x02" + head[1:], *rest])
    with pytest.raises(SnapshotDamaged):
        decode_state([head[:-1], *rest])


def test_a_subtree_goes_with_the_events_and_the_state_of_single_deletions() -> None:
    at_once, singly = Driver(), Driver()
    creates = [
        *(Create(path, b"data", ()) for path in ("/a", "/a/b", "/a/b/c", "/a/d", "/stays")),
        Create("/a/b/own", b"", (), is_ephemeral=True),
        Create("/a/box", b"", (), ttl=CONTAINER),
    ]
    for each in (at_once, singly):
        each.write(*creates)
        each.events.clear()
    assert at_once.administer(DeleteZnode(0, "/a", is_recursive=True)) == len(creates) - 1
    paths = [path for _, path in at_once.events[::2]]
    singly.write(Multi([Delete(path, -1) for path in paths]))
    assert (at_once.events, at_once.znodes) == (singly.events, singly.znodes)
    assert_consistent(at_once.machine.tree)


def test_the_search_for_garbage_goes_on_where_it_has_stopped(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.tree.server.expiry.SEARCHED_MAX", 2)
    driver.write(*(Create(f"/{number}", b"", (), ttl=1) for number in range(5)))
    expiry, left = Expiry(driver.machine, 0), []
    driver.time_ms += 2
    for _ in range(4):
        driver.apply(*expiry.garbage(driver.time_ms))
        left.append(len(driver.machine.tree.perishable))
    assert left == [5, 3, 1, 0]
