"""A damaged log keeps all that it can prove, says what it has lost, and heals while it is open."""

from __future__ import annotations

import errno
from random import Random

import pytest
from tests.examples import share_of

from quorate.errors import LogDamaged, StorageFailed
from quorate.hosting.log_care import open_log
from quorate.protocol.raft.messages import HardState
from quorate.runtime.wal import GroupWrite, RecoveredGroup, Wal
from quorate.simulation.bit_rot import stored
from quorate.simulation.disk import PowerLost, VirtualFiles, random_draw

from .wal_cases import DIRECTORY, SMALL, entries, open_wal, segments


def healed(files: VirtualFiles, *, is_alone: bool = False) -> dict[int, RecoveredGroup]:
    wal, groups, _ = open_log(
        files, DIRECTORY, segment_bytes=SMALL, salt=78, is_alone=lambda _: is_alone
    )
    wal.close()
    return groups


def flip_in(files: VirtualFiles, text: bytes) -> None:
    (path,) = (each for each in segments(files) if text in files.content(each))
    files.flip(path, files.content(path).index(text) * 8)


def follow_leaders(wal: Wal, draw: Random) -> None:
    """Write as the follower of three groups does: leaders change, and replace uncommitted ends."""
    states = {group: (HardState(1), 0, 0) for group in (1, 2, 3)}
    terms: dict[tuple[int, int], int] = {}
    for _ in range(40):
        group = draw.choice((1, 1, 1, 2, 2, 3))
        state, last, base = states[group]
        term, first, commit = state.term, last + 1, draw.randint(state.commit, last)
        if draw.random() < 0.2:
            term, first = term + 1, draw.randint(commit + 1, last + 1)
        new = entries(first, first + draw.randrange(3), term, draw.randbytes(30))
        terms |= {(group, each.index): term for each in new}
        state = HardState(term, draw.randrange(3), commit)
        wal.append([GroupWrite(group, state, new)])
        if commit > base and draw.random() < 0.15:
            base = commit
            wal.append([GroupWrite(group, snapshot=(base, terms[group, base]))])
            wal.release(group, base + 1)
        states[group] = state, new[-1].index, base


@pytest.mark.parametrize("seed", range(share_of(600)))
def test_each_group_is_whole_or_has_a_floor_at_its_last_entry(seed: int) -> None:
    draw, files = Random(seed), VirtualFiles()
    wal, _ = open_wal(files)
    follow_leaders(wal, draw)
    wal.close()
    true = healed(files.copy())
    records = [e for each in stored(files, spared_batches=0) for e in each if ".log" in e.path]
    for record in draw.sample(records, draw.choice((1, 1, 3))):
        if draw.random() < 0.7:
            record.flip(files, draw)
        else:
            files.open(record.path).write(record.start // 512 * 512, bytes(512))
    found = healed(files)
    assert found.keys() == true.keys()
    for number, log in found.items():
        before, (index, term) = true[number], true[number].last
        wanted = before.continuing(*before.snapshot)
        kept = log.continuing(*log.snapshot)
        assert log.snapshot == before.snapshot
        if log.hard_state.floor is None:
            assert (log.hard_state, kept) == (before.hard_state, wanted)
        else:
            assert log.hard_state == HardState(before.hard_state.term + 1, floor=(term, index))
            assert kept == wanted[: len(kept)]
            assert all(each.index <= before.hard_state.commit for each in kept)
    assert healed(files) == found


def two_groups(*, closes: bool = True) -> VirtualFiles:
    files = VirtualFiles()
    wal, _ = open_wal(files)
    wal.append([GroupWrite(2, HardState(7, 3), entries(1, 2, 7))])
    for index, data in enumerate((b"first", b"second", b"third", b"fourth"), 1):
        wal.append([GroupWrite(1, HardState(1, 2, index - 1), entries(index, index, 1, data))])
    if closes:
        wal.close()
    return files


def test_only_the_group_of_a_damaged_batch_loses_entries() -> None:
    files = two_groups()
    flip_in(files, b"third")
    assert healed(files) == {
        1: RecoveredGroup(HardState(2, floor=(1, 4)), entries(1, 1, 1, b"first"), (0, 0)),
        2: RecoveredGroup(HardState(7, 3), entries(1, 2, 7), (0, 0)),
    }


@pytest.mark.parametrize(("is_alone", "closes"), [(True, True), (False, False)])
def test_it_is_left_alone_if_nobody_could_help_or_its_votes_are_unknown(
    *, is_alone: bool, closes: bool
) -> None:
    files = two_groups(closes=closes)
    flip_in(files, b"third")
    before = {path: files.content(path) for path in files.paths()}
    with pytest.raises(LogDamaged, match="batch 4 is damaged"):
        healed(files, is_alone=is_alone)
    assert {path: files.content(path) for path in files.paths()} == before


def test_a_log_without_terms_keeps_the_entries_after_the_damage() -> None:
    files = VirtualFiles()
    wal, _ = open_wal(files)
    for index, data in enumerate((b"first", b"second", b"third"), 1):
        wal.append([GroupWrite(1, entries=entries(index, index, 1, data))])
    wal.close()
    flip_in(files, b"second")
    (log,) = healed(files).values()
    assert [each.data for each in log.entries] == [b"first", b"third"]
    assert log.hard_state.floor is not None


def test_a_power_cut_at_any_point_of_the_salvage_changes_nothing_of_its_result() -> None:
    damaged = two_groups()
    flip_in(damaged, b"third")
    whole = damaged.copy()
    expected = healed(whole)
    for point in range(whole.operations):
        files = damaged.copy()
        files.lose_power(point)
        with pytest.raises(PowerLost):
            healed(files)
        assert healed(files.crash(random_draw(point))) == expected


def test_a_scrub_finds_damage_and_the_segment_goes_once_no_group_needs_it() -> None:
    files = two_groups()
    wal, groups = open_wal(files)
    flip_in(files, b"third")
    place = (0, 0)
    while place is not None:
        place = wal.check(*place)
    assert segments(files)[0] in wal.damage
    assert wal.shed_damage() == [1, 2]
    wal.append([GroupWrite(number, entries=each.entries) for number, each in groups.items()])
    assert (wal.shed_damage(), wal.damage) == ([], "")
    assert open_wal(files.crash(lambda: False))[1] == groups


def test_a_sector_that_can_not_be_read_is_damage_like_any_other() -> None:
    files = two_groups()
    for _ in range(3):  # the attempt to open it, and both passes of the salvage
        files.fail("read", errno.EIO, segments(files)[0])
    assert [log.hard_state.floor for log in healed(files).values()] == [(1, 4), (7, 2)]


def test_a_log_whose_files_were_deleted_takes_no_more_writes() -> None:
    files = two_groups()
    wal, _ = open_wal(files)
    wal.require_files()
    files.remove_tree(DIRECTORY)
    for call in (wal.require_files, lambda: wal.append([GroupWrite(1, HardState(9))])):
        with pytest.raises(StorageFailed, match="has to stop"):
            call()
