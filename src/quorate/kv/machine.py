"""The state machine of the key-value store: applies log entries and returns their outcomes.

Invariants: `apply` depends on the log entries alone, so all nodes get the same state. It reads no
clock and does not depend on the order of hashes. An invalid command is refused and never stops a
node. An entry that this version can't read stops the node, because nodes that guess would differ.
An entry that one node can't read must be unreadable on all: so no decision may depend on how deep
the caller's stack is.

An entry that deletes very many keys can be applied in steps, with the same result. Between them,
readers find the state before or after a command, and captures that before the entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from quorate.errors import LogDamaged
from quorate.kv import reads, snapshot
from quorate.kv.accounts import Accounts, AccountsImage, Rights
from quorate.kv.authorization import check_alarms, check_rights
from quorate.kv.bucket_rules import LOCK_MARK, BucketRules, marks_in, may_add_marks
from quorate.kv.change_log import ChangeLog
from quorate.kv.commands import (
    ACCOUNT_COMMANDS,
    BATCH_FORMAT,
    LEADER_COMMANDS,
    RULED_BATCH_FORMAT,
    SCOPED_BATCH_FORMAT,
    AccountCommand,
    Alarm,
    Batch,
    CheckpointLeases,
    Command,
    Compact,
    DisarmAlarm,
    Enqueue,
    Envelope,
    ExpireLeases,
    ExpireSessions,
    GrantLease,
    Outcome,
    OutcomeForgotten,
    RaiseAlarm,
    RaiseRevision,
    Refusal,
    RefusalCode,
    RevokeLease,
    SetSystem,
    decode_batch,
    decode_commands,
    decode_outcomes,
    encode_outcomes,
)
from quorate.kv.commits import CommitRun, check_commit, check_key_value, commit_depth
from quorate.kv.deletions import deleted_by, deleted_by_entry, may_delete_many
from quorate.kv.history import History
from quorate.kv.leases import LeaseTable
from quorate.kv.refusals import (
    CommandRefusedError,
    check_revision,
    compacted,
    empty_key,
    invalid,
    lease_not_found,
    limit_exceeded,
    quota_exceeded,
)
from quorate.kv.scopes.commands import check_scoped
from quorate.kv.scopes.directory_rules import DirectoryRules
from quorate.kv.scopes.file_index import FileIndex
from quorate.kv.scopes.reads import check_watch
from quorate.kv.sessions import Session, SessionTable
from quorate.kv.state import State
from quorate.kv.steps import Steps, is_large
from quorate.store.port import Limits
from quorate.store.types import (
    Commit,
    CommitResult,
    Delete,
    DeleteRange,
    DeleteResult,
    Enqueued,
    Get,
    KeyValue,
    Put,
    Range,
    RangeResult,
)

COMMANDS_MAX: Final = 65_536
"""More commands than clients put into one envelope."""
NODES_ONLY: Final = Refusal(
    RefusalCode.INVALID_REQUEST,
    "only nodes end and save leases and sessions by themselves, and write the system's state",
)
MALFORMED: Final = Refusal(
    RefusalCode.INVALID_REQUEST, "the commands can't be read, or nest commits too deeply"
)
SESSION_EXPIRED: Final = Refusal(
    RefusalCode.SESSION_EXPIRED,
    "the session, or this write's place in its window, is gone: the write may have happened"
    " before; read to find out",
)
QUOTA: Final = "quota"
"""The internal register with the largest size of the store, as a decimal number."""
LEASE_ID_END: Final = 1 << 63
REVISION_MAX: Final = 1 << 62
"""The highest revision that can be set, far below the limit of a client's 64 bits."""
_SHOWN: Final = 64
"""How many bytes of a key a message shows. Outcomes are kept, so they must be short."""
_SWEEP_PER_ENTRY: Final = 64
"""The memory of at least this many compacted changes is freed with each log entry."""
_CHANGES_MAX: Final = 10_000
"""An entry with more changes archives and frees no more than one with so many."""

Answers: TypeAlias = list[tuple[Envelope, list[Outcome]]]


class Observer(Protocol):
    """Gets all changes as they are applied; usually the watches. It must not change the machine."""

    def publish(self, revision: int, changes: Sequence[KeyValue]) -> None:
        """Take the changes of one revision. A version number of 0 means a deletion."""

    def publish_in_steps(self, revision: int, changes: Sequence[KeyValue]) -> Steps[None]:
        """Do what `publish` does, for very many changes."""

    def restored(self) -> None:
        """Called after a snapshot replaced the whole state."""


class KeyValueMachine:
    """The replicated key-value state, and the commands that change it.

    `limits` must be the same on all nodes of a cluster, because refusals are part of the outcome.
    `new_log` returns an empty log for the history, and so decides where old versions are kept.
    """

    def __init__(self, limits: Limits, new_log: Callable[[], ChangeLog] = ChangeLog) -> None:
        self._limits = self._given_limits = limits
        self._new_log = new_log
        self._state = State(limits.session_window, new_log())
        self._heard: Accounts | None = None
        self._last_changes = 0
        self._observer: Observer | None = None
        self._index = 0
        self._scopes_count = False
        self._rules_count = False
        self._lock_time: int | None = None
        self._rules: BucketRules | None = None
        self._marks: set[bytes] | None = None
        """Which rules buckets may have. It may say too much, so nodes may differ in this."""
        self._replay_end = 0
        self._log_length = 0
        """Before the entry that is being applied."""
        self._before_steps: snapshot.Moment | None = None
        self._answers_of_steps: Answers | None = None
        self._commands: dict[type, Callable[[Any], Outcome]] = {
            Put: self._put,
            Delete: self._delete,
            DeleteRange: self._delete_range,
            Commit: self._commit,
            Enqueue: self._enqueue,
            GrantLease: self._grant_lease,
            RevokeLease: self._revoke_lease,
            Compact: self._compact,
            ExpireLeases: self._expire_leases,
            CheckpointLeases: self._checkpoint_leases,
            ExpireSessions: self._expire_sessions,
            RaiseAlarm: self._raise_alarm,
            DisarmAlarm: self._disarm_alarm,
            RaiseRevision: self._raise_revision,
            SetSystem: self._set_system,
            **dict.fromkeys(ACCOUNT_COMMANDS, self._change_accounts),
        }
        self._client_commands = {
            command: execute
            for command, execute in self._commands.items()
            if command not in LEADER_COMMANDS
        }

    @property
    def limits(self) -> Limits:
        """The limits for commands."""
        return self._limits

    @property
    def revision(self) -> int:
        """The revision of the last commit that changed something."""
        return self._state.history.revision

    @property
    def compact_revision(self) -> int:
        """The oldest readable revision; watches must start above it. 0: never compacted."""
        return self._state.history.compact_revision

    @property
    def applied_index(self) -> int:
        """The log index of the last entry applied."""
        return self._state.applied_index

    @property
    def time_ms(self) -> int:
        """The time of the last entry in Unix milliseconds, for information only."""
        return self._state.time_ms

    @property
    def size_bytes(self) -> int:
        """The size of all readable versions, which the quota limits."""
        return self._state.history.size_bytes

    @property
    def full_at(self) -> int:
        """The current revision if the store is full, so that it takes no new data; otherwise 0."""
        history = self._state.history
        return history.revision if history.size_bytes >= self._limits.quota_bytes else 0

    @property
    def history(self) -> History:
        """All versions. `restore` replaces this object."""
        return self._state.history

    @property
    def lease_table(self) -> LeaseTable:
        """The leases. `restore` replaces this object."""
        return self._state.leases

    @property
    def sessions(self) -> SessionTable:
        """The sessions. `restore` replaces this object."""
        return self._state.sessions

    @property
    def accounts(self) -> Accounts:
        """The newest users and roles that this node knows. Don't change them.

        They judge clients. Entries are judged by those of the log alone, as on all other nodes.
        """
        own, heard = self._state.accounts, self._heard
        return heard if heard is not None and heard.version > own.version else own

    def hear_of(self, image: AccountsImage) -> None:
        """Take committed accounts from another node, which the log may not have reached yet."""
        if (image.revision, image.enabled) > self.accounts.version:
            self._heard = Accounts()
            self._heard.load(image)

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        """The raised alarms, oldest first."""
        return tuple(self._state.alarms)

    def system(self, name: str) -> tuple[int, bytes] | None:
        """Return the version and value of an internal register, or None if it was never written.

        The value is empty if the cluster was restored from another one's data.
        """
        return self._state.system.get(name)

    def observe(self, observer: Observer | None) -> None:
        """Send every change from now on to `observer`. None: to nobody."""
        self._observer = observer

    def apply(self, index: int, data: bytes) -> Answers:
        """Apply one log entry and return its envelopes, each with the outcomes of its commands.

        Raises `LogDamaged` for an unreadable entry, and ValueError for one that was applied before.
        Both must stop the node.
        """
        answers, self._answers_of_steps = self._answers_of_steps, None
        if answers is None:
            batch = self._begin_entry(index, data)
            answers = [(envelope, self._apply_envelope(envelope)) for envelope in batch.envelopes]
        self._end_entry()
        return answers

    def steps_before(self, index: int, data: bytes) -> Steps[None] | None:
        """Return steps that leave little for `apply` to do, or None if the entry is not large.

        They must all be done before the next `apply`, or be dropped after a restore. Raises what
        `apply` does.
        """
        state = self._state
        if self._replay_end or not may_delete_many(data) or not is_large(len(state.history.live)):
            return None
        if not is_large(deleted_by_entry(read_batch(index, data).envelopes, state)):
            return None
        return self._entry_steps(index, data)

    def _begin_entry(self, index: int, data: bytes) -> Batch:
        state = self._state
        if index <= state.applied_index:
            raise ValueError(f"entry {index} came after entry {state.applied_index} was applied")
        batch = read_batch(index, data)
        self._index = index
        self._scopes_count = batch.format != BATCH_FORMAT
        self._rules_count = batch.format == RULED_BATCH_FORMAT
        if self._rules_count:
            may_lock = LOCK_MARK in self._bucket_marks() or LOCK_MARK in data
            self._lock_time = batch.time_ms if may_lock else None
        if self._marks is not None and may_add_marks(data, self._marks):
            self._marks = None
        history = state.history
        # Before the entry, so that its own changes are in memory for those who follow them.
        history.archive(_SWEEP_PER_ENTRY + 2 * self._last_changes)
        self._log_length = history.log_length()
        state.time_ms = max(state.time_ms, batch.time_ms)
        return batch

    def _end_entry(self) -> None:
        state, self._before_steps = self._state, None
        history = state.history
        state.applied_index = self._index
        if state.file_index is not None:
            state.file_index.follow()
        self._last_changes = min(history.log_length() - self._log_length, _CHANGES_MAX)
        # This frees more changes than the entry made, so that they can't pile up.
        history.sweep(_SWEEP_PER_ENTRY + 2 * self._last_changes)
        if self._replay_end:
            self._end_replay()

    def _apply_envelope(self, envelope: Envelope) -> list[Outcome]:
        session = self._admit(envelope)
        if isinstance(session, list):
            return session
        commands = self._commands_in(envelope)
        if isinstance(commands, Refusal):
            return self._remember(session, envelope, refuse_all(envelope.body, commands))
        outcomes = self._execute_all(envelope, commands, must_check=self._begin_commands(envelope))
        return self._remember(session, envelope, outcomes)

    def _admit(self, envelope: Envelope) -> Session | list[Outcome] | None:
        """Return an envelope's session, if it has one, or its outcomes if it must not run."""
        if not envelope.session:
            return None
        admitted = self._state.sessions.admit(
            envelope.session, envelope.birth, envelope.sequence, envelope.acked_upto, self._index
        )
        if admitted is None:
            return refuse_all(envelope.body, SESSION_EXPIRED)
        return decode_outcomes(admitted) if isinstance(admitted, bytes) else admitted

    def _remember(
        self, session: Session | None, envelope: Envelope, outcomes: list[Outcome]
    ) -> list[Outcome]:
        if session is not None:
            session.outcomes[envelope.sequence] = encode_for_retry(
                outcomes, self._limits.outcome_bytes_kept
            )
        return outcomes

    def _commands_in(self, envelope: Envelope) -> list[Command] | Refusal:
        try:
            commands = decode_commands(envelope.body)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return MALFORMED
        allowed = self._client_commands if envelope.principal else self._commands
        depth_limit = self._limits.commit_depth
        for command in commands:
            if type(command) is Put:
                continue
            if type(command) is Commit and commit_depth(command) > depth_limit:
                return MALFORMED
            if type(command) not in allowed:
                return NODES_ONLY
        return commands

    def _begin_commands(self, envelope: Envelope) -> bool:
        """Set the rules for an envelope's commands. Return whether each needs `_check`."""
        state, self._rules = self._state, None
        if self._rules_count:
            self._rules = BucketRules(state, self._lock_time, is_node=not envelope.principal)
        return bool(envelope.principal) and (state.accounts.enabled or bool(state.alarms))

    def _execute_all(
        self, envelope: Envelope, commands: list[Command], *, must_check: bool
    ) -> list[Outcome]:
        execute, rules = self._commands, self._rules
        outcomes: list[Outcome] = []
        for command in commands:
            try:
                if must_check:
                    self._check(envelope, command)
                if rules is not None and type(command) is not Commit:
                    rules.check_plain(command)
                if type(command) is Put:  # the usual one: a direct call is faster
                    outcomes.append(self._put(command))
                else:
                    outcomes.append(execute[type(command)](command))
            except CommandRefusedError as refused:
                outcomes.append(refused.refusal)
        return outcomes

    def _entry_steps(self, index: int, data: bytes) -> Steps[None]:
        self._before_steps = snapshot.Moment(self._state)  # its pin also stops all sweeps
        answers: Answers = []
        for envelope in self._begin_entry(index, data).envelopes:
            outcomes = yield from self._envelope_steps(envelope)
            answers.append((envelope, outcomes))
        self._marks = None  # they may have been read between two steps
        self._answers_of_steps = answers

    def _envelope_steps(self, envelope: Envelope) -> Steps[list[Outcome]]:
        """Do what `_apply_envelope` does, in steps. That one saves small entries a generator."""
        session = self._admit(envelope)
        if isinstance(session, list):
            return session
        commands = self._commands_in(envelope)
        if isinstance(commands, Refusal):
            return self._remember(session, envelope, refuse_all(envelope.body, commands))
        must_check = self._begin_commands(envelope)
        outcomes: list[Outcome] = []
        for command in commands:
            if is_large(deleted_by((command,), self._state)):
                try:
                    if must_check:
                        self._check(envelope, command)
                    outcome = yield from self._command_steps(command)
                except CommandRefusedError as refused:
                    outcome = refused.refusal
                outcomes.append(outcome)
            else:
                outcomes += self._execute_all(envelope, [command], must_check=must_check)
            yield
        return self._remember(session, envelope, outcomes)

    def _command_steps(self, command: Command) -> Steps[Outcome]:
        """Run a command that may delete very many keys. Raises `CommandRefusedError`."""
        state, rules = self._state, self._rules
        if isinstance(command, Commit):
            check_commit(command, self._limits)
            return (yield from self._commit_steps(command, rules))
        if rules is not None:
            rules.check_plain(command)
        if isinstance(command, DeleteRange):
            result = yield from self._commit_steps(Commit((), (command,)), None)
            assert isinstance(result.results[0], DeleteResult)
            return result.results[0]
        if isinstance(command, RevokeLease):
            yield from self._lease_steps(command.id)
        elif isinstance(command, ExpireLeases):
            for lease, generation in command.leases:
                if self._is_expired(lease, generation):
                    yield from self._lease_steps(lease)
                state.leases.touch(lease)  # only now, or the lessor would let it be renewed
        return None

    def _commit_steps(self, commit: Commit, rules: BucketRules | None) -> Steps[CommitResult]:
        run = CommitRun(self._state, self._limits)
        run.check(commit, rules)
        draft = yield from self._state.draft()
        result = yield from run.perform_in_steps(commit, draft)
        yield from self._adopt(draft)
        return result

    def _lease_steps(self, lease: int) -> Steps[None]:
        state = self._state
        if is_large(len(state.leases.attached(lease))):
            draft = yield from state.draft()
            yield from draft.empty_lease_in_steps(lease, state.history.revision + 1)
            state.leases.remove(lease)
            yield from self._adopt(draft)
        else:
            self._end_leases((lease,))
        yield

    def _adopt(self, draft: State) -> Steps[None]:
        """Go to the next revision, which consists of the changes in a draft, if it has any."""
        history = self._state.history
        changes = draft.history.log_length() - history.log_length()
        if changes:
            history.adopt(draft.history)
            history.revision += 1
            if self._observer is not None:
                published = history.last_changes(changes)
                yield from self._observer.publish_in_steps(history.revision, published)

    def _check(self, envelope: Envelope, command: Command) -> None:
        """Refuse a command that its author may not run, or that an alarm stops."""
        state = self._state
        if state.accounts.enabled:
            rights = state.accounts.rights(envelope.principal, envelope.auth_revision)
            if self._scopes_count and rights.is_scoped:
                if type(command) is Commit:
                    check_commit(command, self._limits)
                check_scoped(command, rights, state)
            else:
                check_rights(command, rights, state.leases)
        check_alarms(command, state.alarms)

    def read(
        self, operations: Sequence[Get | Range], rights: Rights | None = None
    ) -> list[KeyValue | RangeResult | Refusal | None]:
        """Read from the current state. Returns one result or refusal per operation.

        `rights` are the reader's permissions. Without them, everything may be read.
        """
        return reads.read_all(self._state, self._limits, operations, rights)

    def check_watch(self, start: bytes, end: bytes | None, since: int, rights: Rights) -> None:
        """Raise `CommandRefusedError` unless a user may watch a range from a revision (0: now)."""
        check_watch(start, end, since, rights, self._state)

    def check_renewal(self, lease: int, rights: Rights) -> None:
        """Raise `CommandRefusedError` unless a user may renew a lease: as it may to revoke it."""
        if rights.is_scoped:
            check_scoped(RevokeLease(lease), rights, self._state)
        else:
            check_rights(RevokeLease(lease), rights, self._state.leases)

    @property
    def rights_version(self) -> tuple[bool, int, int]:
        """Changes whenever a user may have lost the right to read some keys."""
        state = self._state
        moves = 0 if state.file_index is None else state.file_index.moves
        return self.accounts.enabled, self.accounts.revision, moves

    def directory_rules(self, rights: Rights) -> DirectoryRules:
        """Return what a user with rights on top directories may do, as the files are now."""
        return DirectoryRules(self._state.history, self._state.current_file_index(), rights)

    @property
    def has_bucket_rules(self) -> bool:
        """Whether a top directory may have versioning, object lock or a quota."""
        return bool(self._bucket_marks())

    def _bucket_marks(self) -> set[bytes]:
        if self._marks is None:
            self._marks = marks_in(self._state.history)
        return self._marks

    def guarded_by(self, extent: bytes) -> list[KeyValue]:
        """Return the entries that have some bytes, if any file may be under object lock."""
        if LOCK_MARK not in self._bucket_marks():
            return []
        keys = self._state.current_file_index().extents.get(extent, ())
        return [self._state.history.live[key] for key in keys]

    def sweep(self, limit: int) -> bool:
        """Free the memory of up to `limit` compacted changes. Return whether there are more.

        Every `apply` does some of this. It has no visible effect.
        """
        return self._state.history.sweep(limit)

    def digest(self) -> int:
        """Return a 64-bit hash of the whole state, which is equal on equal replicas."""
        return snapshot.digest(self.capture())

    def capture(self, *, with_secret: bool = True) -> Iterator[bytes]:
        """Return the current state in parts of about 256 KiB. Later changes are not in it.

        The memory of compacted versions is not freed until the iterator is used up or dropped.
        """
        return (self._before_steps or snapshot.Moment(self._state)).frames(with_secret=with_secret)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the whole state by a captured one.

        Raises `SnapshotDamaged`, and then nothing was replaced.
        """
        state = State(self._limits.session_window, self._new_log())
        state.history.delay_sorting()
        for _ in snapshot.rebuild(chunks, state):
            pass
        self._replace_state(state)

    def restore_in_steps(self, chunks: Iterable[bytes]) -> Iterator[None]:
        """Do what `restore` does, in short steps between which the machine may be used.

        Only the step that ends the iteration replaces the state.
        """
        state = State(self._limits.session_window, self._new_log())
        yield from snapshot.rebuild(chunks, state)
        if self._state.file_index is not None or state.accounts.has_scopes:
            state.file_index = FileIndex(state.history)
            yield from state.file_index.build()
        self._replace_state(state)

    def _replace_state(self, state: State) -> None:
        self._state, self._rules, self._marks = state, None, None
        self._before_steps = self._answers_of_steps = None
        self._end_replay()
        self._read_quota()
        if self._observer is not None:
            self._observer.restored()

    def replay_until(self, index: int) -> None:
        """Prepare for a snapshot, and the entries up to `index`, that a starting node has.

        They are read faster, because the keys are sorted after the last one.
        """
        self._replay_end = index
        self._state.history.delay_sorting()
        self._end_replay()

    def _end_replay(self) -> None:
        """Sort the keys if the last entry was replayed."""
        if self._state.applied_index >= self._replay_end:
            self._replay_end = 0
            self._state.history.sort()
            if self._state.accounts.has_scopes:
                self._state.current_file_index()  # or the first check would have to build it

    def reset_for_new_cluster(
        self,
        raise_by: int,
        registers: Mapping[str, bytes] | None = None,
        without: Sequence[bytes] = (),
        *,
        changes: Sequence[Put | Delete] = (),
        added: Sequence[str] = (),
    ) -> None:
        """Turn this state into the first state of a new cluster.

        The old cluster may have continued after this state was saved. So the revision rises by
        `raise_by`, and the history is compacted there: fencing tokens keep rising, and no watch can
        resume from a revision that only the old cluster had.

        Sessions and alarms are dropped, because they belong to the old cluster's clients and
        members. The internal registers get new values, or become empty, and their versions rise
        like the revision. The `added` ones are created.
        Leases, users and roles stay, and all keys but those of `without` and of the `changes`.

        Raises ValueError unless `raise_by` is positive.
        """
        if raise_by < 1:
            raise ValueError(f"the revision can't rise by {raise_by}")
        state = self._state
        for change in (*map(Delete, without), *changes):
            if isinstance(change, Put):
                state.put(change.key, change.value, 0, state.history.revision + 1)
            else:
                state.delete(change.key, state.history.revision + 1)
        state.history.revision += raise_by
        state.history.compact(state.history.revision)
        state.sessions.clear()
        state.alarms.clear()
        state.system = {
            name: (version + raise_by, (registers or {}).get(name, b""))
            for name, (version, _) in (dict.fromkeys(added, (0, b"")) | state.system).items()
        }
        self._read_quota()
        if self._observer is not None:
            self._observer.restored()

    def _publish(self, changes: int) -> None:
        """Go to the next revision, which consists of the last `changes` changes."""
        history = self._state.history
        history.revision += 1
        if self._observer is not None:
            self._observer.publish(history.revision, history.last_changes(changes))

    def _check_quota(self) -> None:
        size = self._state.history.size_bytes
        if size >= self._limits.quota_bytes:
            raise quota_exceeded(size, self._limits.quota_bytes)

    def _put(self, command: Put) -> Outcome:
        key, value, lease = command.key, command.value, command.lease
        state = self._state
        history = state.history
        limits = self._limits
        if not key or len(key) > limits.key_bytes or len(value) > limits.value_bytes:
            check_key_value(key, value, limits)
        if lease and lease not in state.leases:
            raise lease_not_found(lease)
        if history.size_bytes >= limits.quota_bytes:
            raise quota_exceeded(history.size_bytes, limits.quota_bytes)
        revision = history.revision + 1
        previous = history.put(key, value, lease, revision)
        if lease or (previous is not None and previous.lease):
            state.reattach(key, previous, lease)
        history.revision = revision
        if self._observer is not None:
            self._observer.publish(revision, history.last_changes(1))
        return revision

    def _delete(self, command: Delete) -> Outcome:
        if not command.key:
            raise empty_key()
        deleted = self._state.delete(command.key, self._state.history.revision + 1)
        if deleted:
            self._publish(deleted)
        return DeleteResult(deleted, self._state.history.revision)

    def _delete_range(self, command: DeleteRange) -> Outcome:
        deleted = self._state.delete_range(
            command.start, command.end, self._state.history.revision + 1
        )
        if deleted:
            self._publish(deleted)
        return DeleteResult(deleted, self._state.history.revision)

    def _commit(self, command: Commit) -> Outcome:
        check_commit(command, self._limits)
        history = self._state.history
        before = history.log_length()
        result = CommitRun(self._state, self._limits).execute(command, self._rules)
        changes = history.log_length() - before
        if changes:
            self._publish(changes)
        return result

    def _enqueue(self, command: Enqueue) -> Outcome:
        state = self._state
        revision = state.history.revision + 1
        key = command.prefix + b"%016x" % revision
        check_key_value(key, command.value, self._limits)
        if command.lease and command.lease not in state.leases:
            raise lease_not_found(command.lease)
        if key in state.history.live:
            raise invalid(f"{key[:_SHOWN]!r} exists: somebody else wrote under the queue's prefix")
        self._check_quota()
        state.put(key, command.value, command.lease, revision)
        self._publish(1)
        return Enqueued(key, revision)

    def _grant_lease(self, command: GrantLease) -> Outcome:
        if not 0 < command.id < LEASE_ID_END:
            raise invalid(f"lease id {command.id} is not between 1 and 2**63 - 1")
        shortest = int(self._limits.lease_ttl_min * 1000)
        longest = int(self._limits.lease_ttl_max * 1000)
        if command.ttl_ms < shortest:
            raise invalid(f"a ttl of {command.ttl_ms} ms is below {shortest} ms")
        if command.ttl_ms > longest:
            raise limit_exceeded("milliseconds of a ttl", command.ttl_ms, longest)
        if command.id in self._state.leases:
            raise CommandRefusedError(
                Refusal(RefusalCode.LEASE_EXISTS, f"lease {command.id:x} is alive")
            )
        self._state.leases.grant(command.id, command.ttl_ms, self._index)
        return None

    def _revoke_lease(self, command: RevokeLease) -> Outcome:
        if command.id not in self._state.leases:
            raise lease_not_found(command.id)
        self._end_leases((command.id,))
        return None

    def _end_leases(self, leases: Sequence[int]) -> None:
        revision = self._state.history.revision + 1
        deleted = 0
        for lease in leases:
            deleted += self._state.end_lease(lease, revision)
        if deleted:
            self._publish(deleted)

    def _compact(self, command: Compact) -> Outcome:
        history = self._state.history
        check_revision(command.revision, history.revision, 0)
        if command.revision <= history.compact_revision:
            raise CommandRefusedError(compacted(command.revision, history.compact_revision))
        if self._state.file_index is not None:
            self._state.file_index.follow()  # afterwards it would have to read all entries
        history.compact(command.revision)
        return None

    def _expire_leases(self, command: ExpireLeases) -> Outcome:
        for lease, generation in command.leases:
            self._state.leases.touch(lease)
            if self._is_expired(lease, generation):
                self._end_leases((lease,))
        return None

    def _is_expired(self, lease: int, generation: int) -> bool:
        known = self._state.leases.get(lease)
        return known is not None and known.generation == generation

    def _checkpoint_leases(self, command: CheckpointLeases) -> Outcome:
        for lease, remaining_ms in command.leases:
            self._state.leases.checkpoint(lease, remaining_ms, self._index)
        return None

    def _expire_sessions(self, command: ExpireSessions) -> Outcome:
        for session, last_index in command.sessions:
            self._state.sessions.expire(session, last_index)
        return None

    def _change_accounts(self, command: AccountCommand) -> Outcome:
        self._state.accounts.execute(command)
        return None

    def _raise_alarm(self, command: RaiseAlarm) -> Outcome:
        self._state.alarms[command.alarm] = None
        return None

    def _disarm_alarm(self, command: DisarmAlarm) -> Outcome:
        self._state.alarms.pop(command.alarm, None)
        return None

    def _raise_revision(self, command: RaiseRevision) -> Outcome:
        if command.revision > REVISION_MAX:
            raise limit_exceeded("revision", command.revision, REVISION_MAX)
        history = self._state.history
        history.revision = max(history.revision, command.revision)
        return history.revision

    def _set_system(self, command: SetSystem) -> Outcome:
        registers = self._state.system
        version, _ = registers.get(command.name, (0, b""))
        if version != command.expected_version:
            raise invalid(
                f"the register {command.name[:_SHOWN]!r} is at version {version}, not "
                f"{command.expected_version}"
            )
        registers[command.name] = version + 1, command.value
        if command.name == QUOTA:
            self._read_quota()
        return version + 1

    def _read_quota(self) -> None:
        """Use the quota that the log has set, if any: it must be the same on all nodes."""
        _, value = self._state.system.get(QUOTA, (0, b""))
        self._limits = self._given_limits
        if value:
            self._limits = msgspec.structs.replace(self._limits, quota_bytes=int(value))


def refuse_all(body: bytes, refusal: Refusal) -> list[Outcome]:
    """Refuse every command of a body without decoding it.

    The number of commands is read from the head of the array. A decoder's limit on nesting depends
    on the depth of the caller's stack, and so would differ between nodes. If the head claims more
    commands than any client sends, the result is one refusal, since so many would fill the memory.
    """
    head = body[0] if body else 0
    count = 1
    if 0x90 <= head <= 0x9F:
        count = head & 0x0F
    elif head == 0xDC:
        count = int.from_bytes(body[1:3])
    elif head == 0xDD:
        count = int.from_bytes(body[1:5])
    if count > COMMANDS_MAX:
        count = 1
    return [refusal] * max(1, min(count, len(body) - 1))


def encode_for_retry(outcomes: list[Outcome], kept: int) -> bytes:
    """Encode outcomes for a retry. Above `kept` bytes, large ones become their revision."""
    encoded = encode_outcomes(outcomes)
    if len(encoded) <= kept:
        return encoded
    return encode_outcomes([_shorten(outcome, kept) for outcome in outcomes])


def _shorten(outcome: Outcome, kept: int) -> Outcome:
    """Replace an outcome by its revision if its encoding takes more than `kept` bytes."""
    if isinstance(outcome, CommitResult):
        revision = outcome.revision
    elif isinstance(outcome, Enqueued):
        revision = outcome.order
    else:
        return outcome
    return OutcomeForgotten(revision) if len(encode_outcomes([outcome])) > kept else outcome


def read_batch(index: int, data: bytes) -> Batch:
    """Decode a log entry. Raises `LogDamaged`, which must stop the node."""
    try:
        batch = decode_batch(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise LogDamaged(f"log entry {index} is not a valid batch of commands: {error}") from error
    if batch.format not in (BATCH_FORMAT, SCOPED_BATCH_FORMAT, RULED_BATCH_FORMAT):
        raise LogDamaged(
            f"log entry {index} has format {batch.format}, this version reads {BATCH_FORMAT}:"
            " upgrade this node"
        )
    return batch
