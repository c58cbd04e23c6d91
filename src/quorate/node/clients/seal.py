"""Refuses the requests of programs once the store is sealed: see `quorate.store.ownership`.

The leader decides before it proposes a write. So the log has nothing that a node of an earlier
release would apply differently.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from quorate.kv.accounts import Rights
from quorate.kv.commands import Refusal, decode_commands
from quorate.kv.machine import KeyValueMachine
from quorate.kv.refusals import CommandRefusedError, refusal_of
from quorate.kv.requests import Write
from quorate.store.ownership import OWNERSHIP, changes_only_ownership, refusal_in
from quorate.store.types import Get, KeyValue, Range, RangeResult


class Seal:
    """The seal of one node's store, if that has one."""

    def __init__(self, machine: KeyValueMachine) -> None:
        self._machine = machine
        self._revision = 0
        self._of_reads: Refusal | None = None
        self._of_writes: Refusal | None = None

    def refusal(self, *, writes: bool = False) -> Refusal | None:
        """Return why requests are refused, or None."""
        keys = self._machine.history.live
        if (found := keys.get(OWNERSHIP)) is None:
            return None
        if found.mod_revision != self._revision:
            self._revision = found.mod_revision
            errors = refusal_in(keys, writes=False), refusal_in(keys, writes=True)
            self._of_reads, self._of_writes = (refusal_of(x) if x else None for x in errors)
        return self._of_writes if writes else self._of_reads

    def check(self, *, writes: bool = False) -> None:
        """Raise CommandRefusedError if the seal forbids a request."""
        if (refusal := self.refusal(writes=writes)) is not None:
            raise CommandRefusedError(refusal)

    def refusal_of_write(self, request: Write) -> Refusal | None:
        """Return why a write is refused, or None."""
        if (refusal := self.refusal(writes=True)) is None:
            return None
        session = self._machine.sessions.get(request.session)
        if session is not None and request.sequence in session.outcomes:
            return None  # it happened before the seal, and its client has to learn that
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            if all(map(changes_only_ownership, decode_commands(request.body))):
                return None
        return refusal

    def read(
        self, operations: Sequence[Get | Range], rights: Rights | None
    ) -> list[KeyValue | RangeResult | Refusal | None]:
        """Read as the machine does. Every user may read the record, also in a sealed store."""
        machine, refusal = self._machine, self.refusal()
        if refusal is None and rights is None:
            return machine.read(operations)
        results: list[KeyValue | RangeResult | Refusal | None]
        results = [refusal] * len(operations) if refusal else machine.read(operations, rights)
        for place, operation in enumerate(operations):
            if type(operation) is Get and operation.key == OWNERSHIP:
                results[place] = machine.read((operation,))[0]
        return results
