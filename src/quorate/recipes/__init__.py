"""Locks, elections, counters, barriers, queues, groups and a service registry, for every engine."""

from quorate.recipes.barriers import Barrier, DoubleBarrier
from quorate.recipes.claim import Claim
from quorate.recipes.config import Config, Version
from quorate.recipes.counters import Counter, Latch, RateLimiter, Sequence
from quorate.recipes.election import Election, Leader
from quorate.recipes.groups import ChangeKind, Group, Member, MemberChange, Membership, View
from quorate.recipes.held_lock import HeldLock
from quorate.recipes.leases import HoldState, LeaseKeeper, SharedLease
from quorate.recipes.locks import Lock, ReadLock, ReentrantLock, Semaphore, WriteLock
from quorate.recipes.queues import Element, Queue
from quorate.recipes.registry import Instance, InstanceChange, InstanceView, Registration, Registry

__all__ = [
    "Barrier",
    "ChangeKind",
    "Claim",
    "Config",
    "Counter",
    "DoubleBarrier",
    "Election",
    "Element",
    "Group",
    "HeldLock",
    "HoldState",
    "Instance",
    "InstanceChange",
    "InstanceView",
    "Latch",
    "Leader",
    "LeaseKeeper",
    "Lock",
    "Member",
    "MemberChange",
    "Membership",
    "Queue",
    "RateLimiter",
    "ReadLock",
    "ReentrantLock",
    "Registration",
    "Registry",
    "Semaphore",
    "Sequence",
    "SharedLease",
    "Version",
    "View",
    "WriteLock",
]
