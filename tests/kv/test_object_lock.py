"""No command of any user loses or weakens a version that is under object lock."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from quorate.files.client.versions import name_of
from quorate.files.entries import ENTRIES, ROOT, TRASH, Entry, Extent, Kind, encode_entry, key_of
from quorate.kv.commands import (
    BATCH_FORMAT,
    Command,
    Enqueue,
    Envelope,
    GrantLease,
    Refusal,
    decode_batch,
    encode_commands,
)
from quorate.kv.machine import KeyValueMachine
from quorate.kv.retention import (
    BYPASS_NAME,
    LEGAL_HOLD,
    MARKER,
    OBJECT_LOCK,
    RETENTION,
    VERSIONED,
    VERSIONING,
)
from quorate.node.store_machine import HostedMachine
from quorate.store.compare import version
from quorate.store.port import Limits
from quorate.store.types import Commit, Delete, DeleteRange, Get, Operation, Put, prefix_end

VAULT, INNER, HIDDEN, OTHER = (name.ljust(8) for name in (b"vault", b"inner", b"hidden", b"other"))
TOP_KEY, INNER_KEY, KEY = key_of(ROOT, "vault"), key_of(VAULT, "inner"), key_of(INNER, "file")
TOP = Entry(Kind.DIRECTORY, VAULT, attributes={OBJECT_LOCK: b"Enabled", VERSIONING: b"Enabled"})
DIRECTORY = Entry(Kind.DIRECTORY, INNER)
EXTENT = Extent(b"bytes", 4, (1, 2), b"\0\1", 2)
ELSEWHERE = (replace(EXTENT, nodes=(1, 3)),)
UNTIL, REVISION, LEASE = 1_000, 7, 9
BYPASS = Get(key_of(VAULT, BYPASS_NAME))


def put(key: bytes, entry: Entry, lease: int = 0) -> Put:
    return Put(key, encode_entry(entry), lease)


def file(retention: bytes = b"COMPLIANCE 1000", **more: bytes) -> Entry:
    notes = {VERSIONED: b"", RETENTION: retention, **more}
    return Entry(Kind.FILE, extents=(EXTENT,), attributes=notes, written=REVISION)


def commit(*operations: Operation) -> Commit:
    return Commit((), operations)


def move_to(key: bytes, *more: Operation) -> Commit:
    return commit(Delete(KEY), put(key, file()), *more)


def entry_of(machine: KeyValueMachine, command: Command, now_ms: int | None, user: str) -> bytes:
    envelope = Envelope(user, 0, 0, 0, 0, 0, encode_commands([command]))
    # The leader's own clock is far ahead.
    return HostedMachine(machine, lock_time=lambda: now_ms).pack([envelope], 10 * UNTIL)


def is_refused(
    machine: KeyValueMachine, command: Command, now_ms: int | None = UNTIL - 1, user: str = "root"
) -> bool:
    entry = entry_of(machine, command, now_ms, user)
    ((_, (outcome,)),) = machine.apply(machine.applied_index + 1, entry)
    return isinstance(outcome, Refusal) and "object lock" in outcome.message


def vault(locked: Entry | None = None) -> KeyValueMachine:
    machine = KeyValueMachine(Limits())
    entries = {
        TOP_KEY: TOP,
        INNER_KEY: DIRECTORY,
        key_of(VAULT, "\0"): Entry(Kind.DIRECTORY, HIDDEN),
        key_of(ROOT, "other"): Entry(Kind.DIRECTORY, OTHER),
        KEY: locked or file(),
    }
    assert not is_refused(machine, commit(*(put(*each) for each in entries.items())))
    assert not is_refused(machine, GrantLease(LEASE, 60_000))
    return machine


OLDER = key_of(HIDDEN, name_of("inner/file", REVISION))
HARMS: dict[str, Command] = {
    "delete": Delete(KEY),
    "delete all files": DeleteRange(ENTRIES, prefix_end(ENTRIES)),
    "delete all keys": commit(DeleteRange(b"\0", b"")),
    "delete in a nested commit": Commit((version(KEY) == 0,), (), (commit(Delete(KEY)),)),
    "delete with a bypass": commit(Delete(KEY), BYPASS),
    "overwrite": Put(KEY, b"no entry"),
    "other bytes": commit(put(KEY, replace(file(), extents=()))),
    "other nodes": commit(put(KEY, replace(file(), extents=ELSEWHERE))),
    "another id": commit(put(KEY, replace(file(), written=0))),
    "shorten": commit(put(KEY, file(b"COMPLIANCE 999")), BYPASS),
    "weaken": commit(put(KEY, file(b"GOVERNANCE 1000"))),
    "lease": commit(put(KEY, file(), LEASE)),
    "lease on its directory": commit(put(INNER_KEY, DIRECTORY, LEASE)),
    "lease on its bucket": commit(put(TOP_KEY, TOP, LEASE)),
    "move out": move_to(key_of(OTHER, "file")),
    "rename": move_to(key_of(INNER, "renamed")),
    "hide under another key": move_to(key_of(HIDDEN, name_of("other", REVISION))),
    "hide where S3 does not look": move_to(key_of(HIDDEN, name_of("inner/file", 1))),
    "hide in a directory that ends": move_to(OLDER, Delete(key_of(VAULT, "\0"))),
    "turn into a marker": commit(Delete(KEY), put(OLDER, file(**{MARKER: b""}))),
    "delete its directory": commit(Delete(INNER_KEY)),
    "give its directory to the trash": commit(put(key_of(TRASH, "x"), DIRECTORY)),
    "enqueue its directory": Enqueue(ENTRIES + TRASH, encode_entry(DIRECTORY)),
    "delete its bucket": commit(Delete(TOP_KEY)),
    "rename its bucket": commit(Delete(TOP_KEY), put(key_of(ROOT, "new"), TOP)),
    "unlock its bucket": commit(put(TOP_KEY, replace(TOP, attributes={VERSIONING: b"Enabled"}))),
    "end versioning": commit(put(TOP_KEY, replace(TOP, attributes={OBJECT_LOCK: b"Enabled"}))),
}
HARMLESS: dict[str, Command] = {
    "extend": commit(put(KEY, file(b"COMPLIANCE 2000"))),
    "tag": commit(put(KEY, file(tags=b"a=b"))),
    "become noncurrent": move_to(OLDER),
    "a branch that does not run": Commit((version(KEY) == 0,), (Delete(KEY),)),
    "a lock outside of the bucket": commit(put(key_of(OTHER, "file"), file(), LEASE)),
}


@pytest.mark.parametrize("harm", HARMS)
def test_compliance_holds_against_root(harm: str) -> None:
    machine = vault()
    before = machine.revision
    assert is_refused(machine, HARMS[harm])
    assert machine.revision == before


@pytest.mark.parametrize("change", HARMLESS)
def test_a_change_that_keeps_the_version_is_taken(change: str) -> None:
    assert not is_refused(vault(), HARMLESS[change])


def test_a_retention_ends_by_the_time_in_the_log() -> None:
    machine = vault()
    assert not is_refused(machine, commit(Delete(KEY)), UNTIL)
    assert KEY not in machine.history.live


def test_governance_gives_way_only_to_a_bypass() -> None:
    machine = vault(file(b"GOVERNANCE 1000"))
    assert is_refused(machine, commit(Delete(KEY)))
    assert not is_refused(machine, commit(Delete(KEY), BYPASS))


def test_a_legal_hold_must_be_released_first() -> None:
    machine, released = vault(file(b"", **{LEGAL_HOLD: b"ON"})), put(KEY, file(b""))
    assert is_refused(machine, commit(Delete(KEY), BYPASS))
    assert is_refused(machine, commit(released))
    assert not is_refused(machine, commit(released, BYPASS))


def test_nodes_may_move_the_chunks_but_not_delete_the_version() -> None:
    assert not is_refused(vault(), HARMS["other nodes"], user="")
    assert is_refused(vault(), commit(Delete(KEY)), user="")


def test_a_node_that_has_started_from_a_snapshot_decides_alike() -> None:
    machine = KeyValueMachine(Limits())
    assert not machine.has_bucket_rules
    machine.restore(vault().capture())
    assert is_refused(machine, commit(Delete(KEY)))


def test_entries_keep_their_format_and_meaning_while_a_member_is_older() -> None:
    machine = vault()
    assert decode_batch(entry_of(machine, Delete(KEY), None, "root")).format == BATCH_FORMAT
    assert not is_refused(machine, Delete(KEY), None)
    assert KEY not in machine.history.live


def test_a_cluster_without_such_buckets_keeps_its_format() -> None:
    entry = entry_of(KeyValueMachine(Limits()), Put(b"key", b""), UNTIL, "root")
    assert decode_batch(entry).format == BATCH_FORMAT
