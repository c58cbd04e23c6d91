"""All nodes decide alike about scoped rights: by the entry's format, and by the live keys alone."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.files.entries import ROOT, Entry, Extent, Kind, encode_entry, key_of
from quorate.kv.commands import (
    BATCH_FORMAT,
    AddRole,
    AddUser,
    Command,
    Compact,
    EnableAccounts,
    Envelope,
    GrantPermission,
    GrantRole,
    Outcome,
    Refusal,
    decode_batch,
    encode_commands,
)
from quorate.kv.machine import KeyValueMachine
from quorate.kv.scopes.file_index import extent_id
from quorate.node.store_machine import HostedMachine
from quorate.store.accounts import Access, Permission
from quorate.store.port import Limits
from quorate.store.types import Commit, Delete, Put

RED, BLUE, A, B = (name.encode().ljust(8) for name in ("red", "blue", "a", "b"))
MAKE_RED = Put(key_of(ROOT, "red"), encode_entry(Entry(Kind.DIRECTORY, RED)))


def entry_of(machine: KeyValueMachine, user: str, *commands: Command, mixed: bool = False) -> bytes:
    account = machine.accounts.user(user)
    envelope = Envelope(
        user, account.since if account else 0, 0, 0, 0, 0, encode_commands(commands)
    )
    return HostedMachine(machine, lambda: not mixed).pack([envelope], 0)


def apply(machine: KeyValueMachine, entry: bytes) -> list[Outcome]:
    return machine.apply(machine.applied_index + 1, entry)[0][1]


def guarded() -> KeyValueMachine:
    machine = KeyValueMachine(Limits())
    commands: list[Command] = [AddUser("root", None), GrantRole("root", "root")]
    commands += [AddUser("red", None), AddRole("red"), GrantRole("red", "red")]
    commands += [GrantPermission("red", Permission.on_directory("red", Access.READ_WRITE))]
    commands += [Put(key_of(ROOT, "blue"), encode_entry(Entry(Kind.DIRECTORY, BLUE)))]
    entry = entry_of(machine, "anonymous", *commands, EnableAccounts(bytes(32)))
    assert decode_batch(entry).format == BATCH_FORMAT
    apply(machine, entry)
    return machine


def test_scoped_rights_do_not_count_while_a_member_lacks_them() -> None:
    machine = guarded()
    mixed = entry_of(machine, "red", MAKE_RED, mixed=True)
    assert decode_batch(mixed).format == BATCH_FORMAT
    assert isinstance(apply(machine, mixed)[0], Refusal)
    assert not isinstance(apply(machine, entry_of(machine, "red", MAKE_RED))[0], Refusal)


keys = st.builds(key_of, st.sampled_from([RED, BLUE, A, B]), st.sampled_from("xy"))
extents = st.sampled_from([extent_id(bytes(10), top) for top in (b"red", b"blue")])
values = st.one_of(
    st.sampled_from([A, B, RED, BLUE]).map(lambda each: Entry(Kind.DIRECTORY, each)),
    st.builds(
        lambda each, shared: Entry(
            Kind.FILE, extents=(Extent(each, 1, (1,), b"\0", 1),), shared=shared
        ),
        extents,
        st.booleans(),
    ),
).map(encode_entry)
operations = st.lists(st.builds(Put, keys, values) | st.builds(Delete, keys), max_size=3)


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["root", "red"]), operations, st.booleans())))
def test_a_node_that_has_just_restored_a_snapshot_decides_like_the_others(
    steps: list[tuple[str, list[Put | Delete], bool]],
) -> None:
    steady = guarded()
    apply(steady, entry_of(steady, "red", MAKE_RED))
    for user, changes, compacts in steps:
        restored = KeyValueMachine(Limits())
        restored.restore(list(steady.capture()))
        commands: list[Command] = [Commit((), tuple(changes))]
        commands += [Compact(steady.revision + 1)] if compacts else []
        entry = entry_of(steady, user, *commands)
        assert apply(steady, entry) == apply(restored, entry)
