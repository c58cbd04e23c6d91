"""Groups of workloads that run together in one world, each with its checkers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from tests.simulation.workloads.accounts import (
    ROOT,
    AttemptLog,
    RightLog,
    alarmist,
    ann,
    bob,
    check_rights,
    keeper,
)
from tests.simulation.workloads.barriers import (
    PartyLog,
    check_barriers,
    check_latches,
    check_meetings,
    guard,
    opener,
    party,
)
from tests.simulation.workloads.calls import CallLog
from tests.simulation.workloads.config import VersionsLog, check_configs, configured, configurer
from tests.simulation.workloads.counters import (
    GrantLog,
    check_counter,
    check_limits,
    check_sequence,
    spender,
    teller,
)
from tests.simulation.workloads.etcd import etcd_leaseholder, etcd_register, etcd_watcher
from tests.simulation.workloads.groups import (
    MemberLog,
    RegistrationLog,
    SightingsLog,
    check_groups,
    check_registrations,
    check_sightings,
    directory,
    follower,
    looker,
    member,
    offerer,
    picker,
)
from tests.simulation.workloads.locks import (
    ElementLog,
    SharedHold,
    check_queue,
    check_shares,
    consumer,
    nester,
    producer,
    sharer,
)
from tests.simulation.workloads.maps import (
    MAP_FUNCTIONS,
    FindLog,
    MapCall,
    MapOperation,
    MergeCall,
    changer,
    check_finds,
    check_maps,
    check_merging,
    finder,
    mapper,
    mender,
    merger,
    mirror,
    updater,
)
from tests.simulation.workloads.transactions import buyer, worker
from tests.simulation.workloads.transactions import check as check_transactions

from quorate.simulation.checkers.linearizability import check_linearizability
from quorate.simulation.checkers.locks import check_holders
from quorate.simulation.history import RunHistory
from quorate.simulation.plan import DRIFT_MAX
from quorate.simulation.workloads import Mix, register, watcher
from quorate.simulation.workloads.mixes import BULK, DATABASES, FILES, STREAMS, ZNODES
from quorate.store.credentials import Credentials


def check_numbers(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Check counters, sequences, latches, rate limiters and configurations."""
    calls, changes = history.logs(CallLog), history.changes
    return {
        "counter": check_counter(calls, changes),
        "sequence": check_sequence(calls),
        "latch": check_latches(calls),
        "rate limiter": check_limits(history.logs(GrantLog), changes, drift=DRIFT_MAX),
        "configuration": check_configs(calls, history.logs(VersionsLog), changes),
    }


def check_claims(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Check semaphores, elections, read-write and re-entrant locks, and queues."""
    shares = history.logs(SharedHold)
    return {
        "shared claims": [*check_shares(shares), *check_holders(shares, history.changes)],
        "queue": check_queue(history.logs(ElementLog), history.changes),
    }


def check_presence(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Check barriers, groups, registries and re-entrant locks."""
    calls = history.logs(CallLog)
    return {
        **check_claims(history),
        "barrier": check_barriers(calls),
        "double barrier": check_meetings(history.logs(PartyLog)),
        "groups": [
            *check_groups(calls, history.logs(MemberLog)),
            *check_registrations(history.logs(RegistrationLog), history.changes),
            *check_sightings(history.logs(SightingsLog)),
        ],
    }


def check_callers(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Check the rights of users."""
    return {"rights": check_rights(history.logs(RightLog), history.logs(AttemptLog))}


def check_all_maps(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Check maps, unless an operator removed most owners of a key."""
    if history.lost_partitions:
        return {}
    calls = history.logs(MapCall)
    return {
        "maps": check_maps(calls),
        "finds": check_finds(history.logs(FindLog), calls),
        "merging maps": check_merging(history.logs(MergeCall)),
        "serial maps": check_linearizability(history.logs(MapOperation)).violations,
    }


CLAIMS: Final = Mix(
    (sharer, sharer, sharer, sharer, producer, consumer, consumer, register, watcher),
    check_claims,
)
"""Locks with several holders, elections, and a queue."""
NUMBERS: Final = Mix(
    (
        teller,
        teller,
        teller,
        opener,
        opener,
        opener,
        spender,
        spender,
        configurer,
        configurer,
        configured,
        register,
        watcher,
    ),
    check_numbers,
)
"""Recipes that keep one key which many clients change."""
PRESENCE: Final = Mix(
    (
        guard,
        guard,
        party,
        party,
        party,
        party,
        member,
        member,
        looker,
        follower,
        offerer,
        offerer,
        picker,
        directory,
        nester,
        nester,
    ),
    check_presence,
)
"""Recipes that depend on which clients are there."""
CALLERS: Final = Mix(
    (
        keeper,
        ann,
        ann,
        bob,
        alarmist,
        etcd_register,
        etcd_register,
        etcd_register,
        etcd_leaseholder,
        etcd_watcher,
    ),
    check_callers,
    identities={
        **dict.fromkeys((keeper, alarmist, etcd_register, etcd_leaseholder, etcd_watcher), ROOT),
        ann: Credentials(user="ann", password="ann"),
        bob: Credentials(user="bob", password="bob"),
    },
    root=ROOT,
)
"""Users whose rights change, an alarm, and clients that use etcd's API."""
MAPS: Final = Mix(
    (
        mapper,
        mapper,
        mapper,
        changer,
        changer,
        changer,
        merger,
        merger,
        merger,
        mirror,
        mirror,
        finder,
        updater,
        updater,
        mender,
        register,
    ),
    check_all_maps,
    MAP_FUNCTIONS,
)
"""Maps of all kinds, next to a client of the store."""
TRANSACTIONS: Final = Mix((buyer, buyer, buyer, worker, worker, register), check_transactions)
"""Clients that run transactions over services."""
MIXES: Final = {
    "numbers": NUMBERS,
    "presence": PRESENCE,
    "callers": CALLERS,
    "maps": MAPS,
    "databases": DATABASES,
    "files": FILES,
    "transactions": TRANSACTIONS,
    "streams": STREAMS,
    "znodes": ZNODES,
    "bulk": BULK,
}
"""The mixes that `seeds.txt` names."""
