"""Decides whether a participant's call is new, a retry, or too late. It does no I/O.

The service's database has these rows for a part, by their operation:

| row | says |
|---|---|
| `act` | the part has had a call. It is the part's lock, and has the first result |
| `act:SLOT` | a participant has acted: which one, for which request, with what, and its result |
| `undo`, `confirm` | this end has begun, so no further action is taken |
| `undo:SLOT`, `confirm:SLOT` | that action is ended, and by which call |
| `failed:OPERATION:SLOT` | that call has raised, so tries sent before this time don't run |

A slot is a request, a participant, and which of its calls in that request it is. Older versions
wrote only the rows without a slot.

An undo ends the action with the same arguments. If there is none, it ends the most similar action
of that function, and is rejected if all their common fields differ.
"""

from __future__ import annotations

import json
from collections.abc import Container, Mapping
from typing import Final, NamedTuple

import msgspec

from quorate.errors import ServiceRefused
from quorate.transactions.call import ONLY_REQUEST, Operation
from quorate.transactions.steps.attempt import digest, slot_of

Rows = Mapping[str, str | None]
ACT: Final = Operation.ACT.value
KEPT_BYTES_MAX: Final = 16_000
"""Of longer arguments only the digest is kept: older tables of MySQL take 64 KiB in a row."""


class Run(msgspec.Struct, frozen=True, omit_defaults=True):
    """One call of a participant."""

    function: str
    request: str
    number: int
    digest: str
    """Of its arguments, as far as they are JSON."""
    arguments: str = ""
    result: str | None = None
    is_opaque: bool = False
    """Whether some arguments are not in the digest, so that equal digests prove nothing."""
    rows: tuple[str, ...] = ()
    """The keys of the arguments that are objects of an ORM."""
    given: str = ""
    """The digest without the fields of pydantic's models that have their defaults."""
    is_first: bool = False
    """Whether its result is in the row `act`."""

    @property
    def slot(self) -> str:
        """The same for each retry, and for no other call of the part."""
        return digest(f"{slot_of(self.request)} {self.function} {self.number}".encode())


class Completion(NamedTuple):
    """What an undo or a confirmation has to do."""

    rows: dict[str, str | None]
    """What to add to the rows."""
    arguments: list[str]
    """One for each run of the function: the JSON of its action, or empty for the call's own."""


def earlier_result(rows: Rows, run: Run, known: Container[str]) -> tuple[str | None] | None:
    """Return the JSON that an action has returned before, in a tuple. None if it has to act.

    `known` are the participants of this process. Raises ServiceRefused if it must not act.
    """
    if Operation.UNDO in rows:
        raise ServiceRefused(f"{run.function} was called too late: its step was already undone")
    acted = _acted(rows, run, known)
    if rows and not any(key.startswith(f"{ACT}:") for key in rows):
        return (rows[ACT],)
    _check_not_renamed(rows, run, Operation.ACT, known, acted)
    earlier = next((each for each in acted.values() if each.slot == run.slot), None)
    if earlier is None:
        if Operation.CONFIRM in rows:
            raise ServiceRefused(
                f"{run.function} was called too late: its step was already confirmed"
            )
        return None
    # A service may add the time or a random id to what it has got.
    is_same_request = bool(run.request) and run.request == earlier.request
    if not is_same_request and run.digest != earlier.digest:
        raise ServiceRefused(
            f"{run.function} has already run for this request with different arguments. Each "
            "attempt of a step must send the same requests to a route, in the same order, using "
            "transaction_auth"
        )
    return (rows[ACT] if earlier.is_first else earlier.result,)


def action_rows(run: Run, result: str | None, *, is_first: bool) -> dict[str, str | None]:
    """Return the rows to add after an action."""
    kept = msgspec.structs.replace(
        run,
        arguments=run.arguments if len(run.arguments) <= KEPT_BYTES_MAX else "",
        result=None if is_first else result,
        is_first=is_first,
    )
    return {f"{ACT}:{run.slot}": msgspec.json.encode(kept).decode()}


def ending(rows: Rows, run: Run, operation: Operation, known: Container[str]) -> Completion:
    """Return what an undo or a confirmation has to do, for the actions that it belongs to."""
    new: dict[str, str | None] = {} if operation in rows else {operation.value: ""}
    if not any(key.startswith(f"{ACT}:") for key in rows):
        return Completion(new, [""] if rows and new else [])
    ended_by = {key: value for key, value in rows.items() if key.startswith(f"{operation}:")}
    if rows.get(operation, "") is None:  # a replica of an older version has ended the part
        return Completion({}, [])
    acted = _acted(rows, run, known)
    _check_not_renamed(rows, run, operation, known, acted)
    slots = [
        slot for slot, each in acted.items() if each.digest == run.digest and not run.is_opaque
    ]
    if run.rows:  # objects of an ORM can't be restored from JSON: only their own actions count
        acted = {slot: each for slot, each in acted.items() if each.rows in {run.rows, ()}}
    if not slots and run.slot not in ended_by.values():
        # Its own action may never have arrived, so it must not end another with its arguments.
        left = [slot for slot in acted if f"{operation}:{slot}" not in rows]
        slots = sorted(left, key=lambda slot: _distance(acted[slot], run))[:1]
        for slot in slots:
            _check_belongs(acted[slot], run, operation)
    slots = [slot for slot in slots if f"{operation}:{slot}" not in rows]
    new |= {f"{operation}:{slot}": run.slot for slot in slots}
    return Completion(new, [_arguments_for(acted[slot], run) for slot in slots])


def check_ends_something(rows: Rows, run: Run, operation: Operation, known: Container[str]) -> None:
    """Raise ServiceRefused if a participant without this end is asked for that of another."""
    if _acted(rows, run, known):
        return
    for key, value in rows.items():
        slot = key.removeprefix(f"{ACT}:")
        if slot != key and value and f"{operation}:{slot}" not in rows:
            other = msgspec.json.decode(value, type=Run)
            raise ServiceRefused(
                f"{run.function} can't {operation} what {other.function} did: give that one "
                f"{operation}=, and call it in this route too"
            )


def _check_not_renamed(
    rows: Rows, run: Run, operation: Operation, known: Container[str], acted: Mapping[str, Run]
) -> None:
    """Raise ServiceRefused if a participant may have acted under a name that nobody has here.

    It may also be another service's that shares the table, so it does not count as this one's.
    """
    for key, value in () if acted else rows.items():
        slot = key.removeprefix(f"{ACT}:")
        if slot == key or not value:
            continue
        other = msgspec.json.decode(value, type=Run)
        is_same_call = (slot_of(other.request), other.digest) == (slot_of(run.request), run.digest)
        is_moved = other.function.partition(":")[2] == run.function.partition(":")[2] != ""
        is_open = operation is not Operation.ACT and f"{operation}:{slot}" not in rows
        is_suspect = (
            is_same_call if operation is Operation.ACT else is_open and (is_same_call or is_moved)
        )
        if is_suspect and other.function not in known:
            raise ServiceRefused(
                f"{run.function} can't tell whether it has acted as {other.function}: if you have "
                f"moved or renamed it, give it name={other.function!r}"
            )


def _distance(action: Run, end: Run) -> tuple[bool, int, int, int]:
    """Return what sorts the action first that most likely belongs to an end."""
    equal, different = _compare(action, end)
    return action.digest != end.digest, different, -equal, action.number


def _check_belongs(action: Run, end: Run, operation: Operation) -> None:
    """Raise ServiceRefused if an end would run with arguments that contradict its action's."""
    equal, different = _compare(action, end)
    is_foreign = different and not equal and action.request != ONLY_REQUEST
    if is_foreign and not _arguments_for(action, end):
        raise ServiceRefused(
            f"{end.function} can't tell which action to {operation}, since none has these values: "
            "send the same arguments as for the action"
        )


def _compare(action: Run, end: Run) -> tuple[int, int]:
    """Return how many fields of the same name have equal values, and how many have others."""
    one, other = (_fields(json.loads(each.arguments or "{}")) for each in (action, end))
    equal = [one[name] == other[name] for name in one.keys() & other.keys()]
    return sum(equal), len(equal) - sum(equal)


def _fields(value: dict[str, object]) -> dict[str, object]:
    found: dict[str, object] = {}
    for name, each in value.items():
        found |= _fields(each) if isinstance(each, dict) else {name: each}
    return found


def _acted(rows: Rows, run: Run, known: Container[str]) -> dict[str, Run]:
    """Return the actions of a call's participant, by their slots."""
    found = {}
    for key, value in rows.items():
        if key.startswith(f"{ACT}:") and value:
            each = msgspec.json.decode(value, type=Run)
            # With one request only one service takes part, so an unknown name is an earlier one.
            if each.function not in known and each.request == run.request == ONLY_REQUEST:
                each = msgspec.structs.replace(each, function=run.function)
            if each.function == run.function:
                found[key.partition(":")[2]] = each
    return found


def _arguments_for(action: Run, end: Run) -> str:
    """Return the action's arguments if the end's own are those of a similar action."""
    if action.digest == end.digest or not action.arguments:
        return ""
    if action.request == ONLY_REQUEST:  # the route has got the same, but a default may be random
        return action.arguments if action.given == end.given else ""
    is_similar = _shape(json.loads(action.arguments)) == _shape(json.loads(end.arguments))
    return action.arguments if is_similar else ""


def _shape(value: object, depth: int = 2) -> object:
    """Return the names of the arguments, and of their fields."""
    if isinstance(value, dict) and depth:
        return {key: _shape(each, depth - 1) for key, each in value.items()}
    return None
