"""Names what a client's request changes of accounts, members and containers, for the audit log."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias

import msgspec

from quorate.engines.cluster.access_keys import PREFIX as ACCESS_KEYS
from quorate.engines.cluster.access_keys import decode_key
from quorate.errors import InvalidRequest
from quorate.kv.commands import ACCOUNT_COMMANDS, Command, DisarmAlarm, RaiseAlarm
from quorate.kv.history import History
from quorate.kv.requests import ChangeMembers, PlaceNode, SetCopies, TransferLeadership
from quorate.kv.scopes.file_index import DIRECTORY, ENTRIES, ROOT, read_entry
from quorate.node.members.peers import read_change
from quorate.protocol.raft.membership import AddLearner, Configuration, Promote, Remove
from quorate.store.types import Commit, Delete, DeleteRange, Put

Change: TypeAlias = dict[str, str]
"""The fields of a line: `action`, and mostly `name`."""

TOP_DIRECTORIES: Final = ENTRIES + ROOT
_AUDITED: Final = frozenset((*ACCOUNT_COMMANDS, RaiseAlarm, DisarmAlarm))
_OF_MEMBERS: Final[dict[type, str]] = {
    AddLearner: "add member",
    Promote: "promote member",
    Remove: "remove member",
}


def action_of(request: object) -> str:
    """Return the name of a request's type in words: `AddUser` is "add user"."""
    return re.sub(r"\B(?=[A-Z])", " ", type(request).__name__).lower()


def changes_of_write(
    commands: Sequence[Command], body: bytes, history: History
) -> list[tuple[int, Change]]:
    """Return the changes in a write, each with the place of its command."""
    names_keys = ACCESS_KEYS in body or TOP_DIRECTORIES in body
    if not names_keys and _AUDITED.isdisjoint(map(type, commands)):
        return []
    return [(at, found) for at, each in enumerate(commands) for found in _changes(each, history)]


def change_of_cluster(request: object, members: Configuration) -> Change | None:
    """Return what a request changes about the members, or None if it changes nothing."""

    def named(action: str, node: int) -> Change:
        member = members.member(node)
        return {"action": action, "name": member.name if member else f"{node:x}"}

    if isinstance(request, SetCopies):
        return {"action": "set copies", "copies": str(request.copies)}
    if isinstance(request, PlaceNode):
        return named("place member", request.node)
    if isinstance(request, TransferLeadership):
        return named("transfer leadership", request.target)
    if isinstance(request, ChangeMembers):
        with suppress(InvalidRequest):
            change: Any = read_change(request.change)
            action = _OF_MEMBERS.get(type(change), "move member")
            if isinstance(change, AddLearner):
                return {"action": action, "name": change.member.name}
            return named(action, change.id)
    return None


def _changes(command: Any, history: History) -> Iterator[Change]:
    if type(command) in _AUDITED:
        yield _of_accounts(command)
    elif isinstance(command, Commit):
        # Clients make these changes in `then`, and without nested commits.
        for each in command.then:
            yield from () if isinstance(each, Commit) else _changes(each, history)
    elif isinstance(command, DeleteRange) and command.start.startswith(ACCESS_KEYS):
        yield {"action": "delete access keys", "name": _text(command.start, ACCESS_KEYS)}
    elif isinstance(command, Put | Delete):
        value = command.value if isinstance(command, Put) else b""
        before = history.live.get(command.key)
        if command.key.startswith(ACCESS_KEYS):
            yield from _of_access_key(command.key, value, before.value if before else b"")
        elif command.key.startswith(TOP_DIRECTORIES):
            yield from _of_top_directory(command.key, value, before.value if before else b"")


def _of_accounts(command: Any) -> Change:
    # Only these fields: others hold secrets.
    fields = {"name": getattr(command, "name", getattr(command, "user", ""))}
    fields["role"] = getattr(command, "role", "")
    permission = getattr(command, "permission", command)
    if hasattr(permission, "start"):
        fields |= {"start": _text(permission.start), "end": _text(permission.end or b"")}
    if hasattr(permission, "access"):
        fields["access"] = permission.access.name.lower()
    return {"action": action_of(command), **fields}


def _of_access_key(key: bytes, value: bytes, before: bytes) -> Iterator[Change]:
    name, owner, former = _text(key, ACCESS_KEYS), _owner_in(value), _owner_in(before)
    if "/" not in name and (owner or former):  # the others are no keys, but name a user for ACLs
        action = "add access key" if owner else "delete access key"
        yield {"action": action, "name": name, "owner": owner or former}


def _owner_in(value: bytes) -> str:
    try:
        return decode_key(value).user
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return ""


def _of_top_directory(key: bytes, value: bytes, before: bytes) -> Iterator[Change]:
    new, old = (
        entry.attributes if entry is not None and entry.kind == DIRECTORY else None
        for entry in (read_entry(value), read_entry(before))
    )
    if new != old:
        action = "create" if old is None else "delete" if new is None else "change"
        yield {"action": f"{action} top directory", "name": _text(key, TOP_DIRECTORIES)}


def _text(key: bytes, prefix: bytes = b"") -> str:
    return key.removeprefix(prefix).decode(errors="backslashreplace")
