"""What a user may read, by its permissions on keys and by its scoped rights."""

from __future__ import annotations

from quorate.kv.accounts import Rights
from quorate.kv.authorization import check_readable
from quorate.kv.refusals import check_revision, permission_denied
from quorate.kv.scopes import transaction_rules
from quorate.kv.scopes.directory_rules import DirectoryRules
from quorate.kv.scopes.file_index import ENTRIES, OPEN, WRITERS, read_entry, removed_from
from quorate.kv.scopes.rules import ScopeRules, Visible, is_within, nothing
from quorate.kv.state import State
from quorate.store import transaction_keys


def rules_for(key: bytes, rights: Rights, state: State) -> ScopeRules | None:
    """Return the rules by which the user's scoped rights apply to a key, if any do."""
    if rights.directories and key.startswith((ENTRIES, WRITERS)):
        return DirectoryRules(state.history, state.current_file_index(), rights)
    if rights.transactions and key.startswith(transaction_keys.ROOT):
        return transaction_rules.TransactionRules(state.history, rights)
    return None


def view(
    start: bytes, end: bytes | None, revision: int, rights: Rights, state: State
) -> Visible | None:
    """Return which keys of a range the user sees; None: all. Raises `CommandRefusedError`."""
    if rights.root or rights.readable.covers(start, end):
        return None
    rules = rules_for(start, rights, state)
    if rules is None:
        check_readable(start, end, rights)
        return None
    history = state.history
    if revision > 0:
        check_revision(revision, history.revision, history.compact_revision)
    return rules.view(start, end, revision if 0 < revision < history.revision else 0)


def read_view(
    start: bytes, end: bytes | None, revision: int, rights: Rights, state: State
) -> Visible | None:
    """Return the `view` of a read that is not in the log. It also has the locks on a team's files.

    Commits don't see these: nodes of an earlier release would judge them differently.
    """
    visible = view(start, end, revision, rights, state)
    if visible is nothing and is_within(ENTRIES + OPEN, start, end):
        return lambda each: removed_from(read_entry(each.value)) in rights.directories
    return visible


def check_whole(
    start: bytes, end: bytes | None, revision: int, rights: Rights, state: State
) -> None:
    """Refuse a read that can't leave keys out, as in a commit, if the user must not see some."""
    visible = view(start, end, revision, rights, state)
    if visible is not None:
        found = state.history.live_ascending(start, start + b"\0" if end is None else end)
        if revision > 0 or not all(map(visible, found)):
            raise permission_denied("this range has keys that no role of this user allows to read")


def check_watch(start: bytes, end: bytes | None, since: int, rights: Rights, state: State) -> None:
    """Refuse a watch from a revision on (0: from now), unless the user may see all its events."""
    history = state.history
    # A watch that begins before the compaction gets its own error.
    revision = since if history.compact_revision < since < history.revision else 0
    visible = view(start, end, revision, rights, state)
    if visible is nothing and not since:
        check_whole(start, end, 0, rights, state)  # a directory that is gone has no more events
    elif visible is not None:
        raise permission_denied("this range has keys of others, so this user can't watch it")
