"""What the leader decides about a user's write before it proposes it, and records afterwards.

These rules are not the machine's, so the log has nothing that a node of an earlier release would
apply differently.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

import msgspec

from quorate.kv.commands import ChangePassword, Command, Envelope, Outcome, Refusal, RefusalCode
from quorate.kv.growth import CONSUMERS
from quorate.kv.machine import KeyValueMachine
from quorate.kv.refusals import CommandRefusedError, permission_denied
from quorate.node.clients.auth import ClientAuthenticator
from quorate.node.clients.changes import Change, changes_of_write
from quorate.node.clients.store_shares import StoreShares
from quorate.runtime.host import ProposalFailed
from quorate.runtime.monitoring.audit import Origin
from quorate.runtime.transport.connection import Connection
from quorate.store.accounts import ROOT
from quorate.store.types import CommitResult

OnOutcome: TypeAlias = Callable[[list[Outcome] | ProposalFailed], None]
_BUSY: Final = Refusal(RefusalCode.UNAVAILABLE, "the accounts are being changed: try again")
_NOT_ALONE: Final = Refusal(
    RefusalCode.LIMIT_EXCEEDED, "a change of your own password must be sent without other writes"
)
"""With this code, clients send the commands again, apart."""


class WriteAdmission:
    """Admits the writes of one node's clients."""

    def __init__(self, machine: KeyValueMachine, authenticator: ClientAuthenticator) -> None:
        self._machine = machine
        self._authenticator = authenticator
        self._shares = StoreShares(machine)
        self._changes_by_root = 0
        """How many writes that may change accounts are proposed, but not applied."""

    def admit(
        self, connection: Connection, envelope: Envelope, commands: Sequence[Command]
    ) -> tuple[Envelope, OnOutcome | None]:
        """Return the envelope to propose now, and what has to get its outcome.

        Raises `CommandRefusedError`.
        """
        machine, size = self._machine, 0
        changes = changes_of_write(commands, envelope.body, machine.history)
        accounts, rights = machine.accounts, None
        if accounts.enabled:
            rights = accounts.rights(envelope.principal, envelope.auth_revision)
        is_root = rights is None or rights.root
        if rights is not None and (not is_root or self._is_for_users(connection, envelope)):
            session = machine.sessions.get(envelope.session)
            if session is None or envelope.sequence not in session.outcomes:
                self._shares.admit(rights, commands, len(envelope.body))
                size = len(envelope.body)
        if not is_root and any(
            type(each) is ChangePassword and each.name == envelope.principal for each in commands
        ):
            envelope, is_root = self._as_root(connection, envelope, commands), True
        if is_root and not changes and not size:
            return envelope, None
        self._shares.proposed_bytes += size
        is_root = is_root and bool(changes)
        self._changes_by_root += is_root
        # The origin is read now: the write may end the login, or outlast the connection.
        origin = self._authenticator.origin(connection)
        return envelope, partial(self._done, origin, changes, size, is_root)

    def _is_for_users(self, connection: Connection, envelope: Envelope) -> bool:
        """Return whether it is a write of Kafka's coordinator, which has one share for all."""
        names_them = any(each in envelope.body for each in CONSUMERS)
        return names_them and self._authenticator.origin(connection).is_quiet

    def _as_root(
        self, connection: Connection, envelope: Envelope, commands: Sequence[Command]
    ) -> Envelope:
        """Return the envelope for users who change their own password, which only root may do."""
        if len(commands) > 1:
            raise CommandRefusedError(_NOT_ALONE)
        if not self._authenticator.has_shown_password(connection, envelope.principal):
            # Else a token or a certificate could be turned into a login that outlasts it.
            raise permission_denied("to change your own password, log in with the current one")
        if self._changes_by_root:  # it must not undo a reset that is before it in the log
            raise CommandRefusedError(_BUSY)
        root = self._machine.accounts.user(ROOT)
        assert root is not None
        return msgspec.structs.replace(envelope, principal=ROOT, auth_revision=root.since)

    def _done(
        self,
        origin: Origin,
        changes: list[tuple[int, Change]],
        size: int,
        is_root: bool,  # noqa: FBT001  a callback
        outcomes: list[Outcome] | ProposalFailed,
    ) -> None:
        self._shares.proposed_bytes -= size
        self._changes_by_root -= is_root
        if isinstance(outcomes, ProposalFailed):
            for _, change in changes if outcomes.placed else ():
                origin.record("change", **change, outcome="unknown")
            return
        for outcome in outcomes if Refusal in map(type, outcomes) else ():
            if type(outcome) is Refusal and outcome.code is RefusalCode.PERMISSION_DENIED:
                origin.record("denied", reason=outcome.message)
        for place, change in changes:
            outcome = outcomes[min(place, len(outcomes) - 1)]
            has_failed = isinstance(outcome, CommitResult) and not outcome.succeeded
            if not has_failed and not isinstance(outcome, Refusal):
                origin.record("change", **change)
