"""Years fail if the product is wrong. Each fault is planted with the procedures that it hits."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import pytest
from tests.operations.years import simulate

from quorate.backup.restore import Restore
from quorate.dht.server import recovery as map_recovery
from quorate.dht.server.recovery import Source
from quorate.files.server import recovery as file_recovery
from quorate.hosting.status import ReplicaSet
from quorate.runtime.ports import Background
from quorate.sql.server.copies.recovery import DatabaseFiles

SEEDS = range(10)


class Fault(NamedTuple):
    owner: object
    name: str
    replacement: Any
    procedures: tuple[str, ...]
    complaint: str


async def do_nothing(*_: object) -> None:
    pass


WRONG_VALUE = "its last writes"
RECOVER = ("lose_majority",)
FAULTS = {
    "a restore does not raise the revision": Fault(
        Restore, "_raise_revision", do_nothing, (*RECOVER, "back_up", "restore_everything"), "token"
    ),
    "a recovery leaves out the maps' logs": Fault(
        map_recovery, "last_changes", lambda _: {}, RECOVER, WRONG_VALUE
    ),
    "a recovery merges no entries of maps": Fault(
        Source, "records", lambda *_: iter(()), RECOVER, WRONG_VALUE
    ),
    "a recovery does not name lost databases": Fault(
        DatabaseFiles, "title", lambda *_: "", ("change_copies", "grow", *RECOVER), "database"
    ),
    "a recovery copies no chunks": Fault(
        file_recovery, "_copy_chunks", lambda *_: None, ("grow", *RECOVER), "not named"
    ),
    "the health counts the copies of nodes that are down": Fault(
        ReplicaSet,
        "usable",
        lambda self, _: list(self.nodes),
        ("change_copies", "grow", "lose_minority"),
        "a health that says",
    ),
    "the log is not synced": Fault(
        Background,
        "sync",
        lambda self, done, _: self.start(done, lambda: None),
        ("restart_all",),
        f"{WRONG_VALUE}|stops|its damaged log lost",
    ),
}


@pytest.mark.soak
@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_a_planted_fault_is_found(fault: Fault, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fault.owner, fault.name, fault.replacement)
    # A fault has several symptoms, and which seed shows which changes with the product's timing.
    others = []
    for seed in SEEDS:
        try:
            simulate(seed, len(fault.procedures), fault.procedures)
        except AssertionError as complaint:
            if re.search(fault.complaint, str(complaint)):
                return
            others.append(complaint)
    pytest.fail(f"no seed complains of {fault.complaint!r}; other complaints: {others}")
