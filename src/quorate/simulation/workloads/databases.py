"""Clients that move money between accounts of a database, and the order that explains it.

Each transfer has a number of its own, and notes for each account which transfer came before it. So
the notes tell in which order the transfers of an account happened. The checker looks for an order
of all transactions that agrees with these, with what each query saw, and with the time: a
transaction that begins after another one has ended comes after it. And no transaction ends on the
strength of a transfer that never happened.

Other clients place bets, which only count while a balance is even. They are often quiet afterwards,
so that no later write of theirs tells the nodes which requests have been answered.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import Any

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.errors import OutcomeUnknown, QuorateError
from quorate.simulation.checkers.base import first_few, seconds
from quorate.simulation.history import Outcome, RunHistory
from quorate.simulation.scheduler import SECOND
from quorate.simulation.workloads import WorkloadContext
from quorate.sql.client.database import Database, Transaction

ACCOUNTS = 4
BALANCE = 100
DATABASE = "bank"
SETUP = (
    "CREATE TABLE IF NOT EXISTS account(id INTEGER PRIMARY KEY, balance INTEGER, last INTEGER)",
    "CREATE TABLE IF NOT EXISTS moved(number, account, before, PRIMARY KEY(account, number))",
    "CREATE TABLE IF NOT EXISTS bet(number, odd CHECK (NOT odd))",
    *(f"INSERT OR IGNORE INTO account VALUES ({each}, {BALANCE}, 0)" for each in range(ACCOUNTS)),  # noqa: S608  constants
)
NOTE = "INSERT INTO moved SELECT ?, id, last FROM account WHERE id = ?"
MOVE = "UPDATE account SET balance = balance + ?, last = ? WHERE id = ?"
LAST = "SELECT last FROM account ORDER BY id"
BETS = (
    "INSERT INTO bet SELECT ?, balance % 2 FROM account WHERE id = 0",
    "INSERT INTO bet SELECT ?, 0 FROM account WHERE id = 0 AND balance % 2 = 0",
)
"""While the balance is odd, the first is refused, and the second changes nothing."""
RUSH = 5
"""How many transactions a client begins at once, so that they overlap."""


class DeclinedError(Exception):
    """Ends a transaction because of what it has read."""


class Transfer(msgspec.Struct):
    """A transfer, or a query that saw the last transfer of each account."""

    client: str
    number: int
    called: int
    accounts: tuple[int, ...] = ()
    returned: int = -1
    outcome: Outcome = Outcome.UNKNOWN
    saw: tuple[int, ...] = ()
    declined: tuple[int, ...] = ()
    """What it saw before it rolled back. That may be out of date, but it has to be true."""


class Bet(msgspec.Struct):
    """A write that depends on a balance. FAILED means that it was answered, and has no row."""

    number: int
    outcome: Outcome = Outcome.UNKNOWN


class FinalState(msgspec.Struct):
    """What the database has at the end. `moved` has (number, account, before) of transfers."""

    called: int
    balances: list[int]
    moved: list[tuple[int, int, int]]
    bets: list[int] = []


async def banker(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Transfer money in batches and in longer transactions, and read all accounts."""
    database = client.database(DATABASE)
    transfers = context.history.logs(Transfer)

    async def record(step: Callable[[Database, Transfer, Random], Awaitable[None]]) -> None:
        transfer = Transfer(name, len(transfers) + 1, context.scheduler.now)
        transfers.append(transfer)
        try:
            await step(database, transfer, rng)
        except OutcomeUnknown:
            transfer.outcome = Outcome.UNKNOWN
        except QuorateError:
            transfer.outcome = Outcome.FAILED
        else:
            transfer.outcome = Outcome.OK
        transfer.returned = context.scheduler.now

    while context.running():
        await asyncio.sleep(rng.expovariate(4.0))
        if context.scheduler.now // SECOND % 10 >= 6:  # a time without work
            continue
        steps = [_hurried_step] * RUSH if rng.random() < 0.15 else [_step]
        await asyncio.gather(*map(record, steps))


async def gambler(context: WorkloadContext, client: AsyncClient, _name: str, rng: Random) -> None:
    """Place bets, and go quiet after one that was held up."""
    database, bets = client.database(DATABASE), context.history.logs(Bet)
    while context.running():
        bets.append(bet := Bet(len(bets) + 1))
        called = context.scheduler.now
        try:
            result = await database.execute(rng.choice(BETS), (bet.number,))
            bet.outcome = Outcome.OK if result.rowcount else Outcome.FAILED
        except OutcomeUnknown:
            bet.outcome = Outcome.UNKNOWN
        except QuorateError:
            bet.outcome = Outcome.FAILED
        was_held_up = context.scheduler.now - called > SECOND
        await asyncio.sleep(rng.uniform(2.0, 6.0) if was_held_up else rng.expovariate(2.0))


async def _hurried_step(database: Database, transfer: Transfer, rng: Random) -> None:
    """Read the accounts without a pause. Then transfer, roll back, or commit without a write."""
    draw = rng.random()
    try:
        async with database.transaction() as transaction:
            saw = await _last_transfers(transaction)
            if draw < 0.25:
                raise DeclinedError  # noqa: TRY301  it has to pass through the transaction
            for text, parameters in _plan(transfer, rng) if draw > 0.4 else ():
                await transaction.execute(text, parameters)
    except DeclinedError:
        transfer.declined = saw
    else:
        transfer.saw = () if transfer.accounts else saw


async def _last_transfers(reader: Database | Transaction) -> tuple[int, ...]:
    return tuple(row["last"] for row in await reader.execute(LAST))


def _plan(transfer: Transfer, rng: Random) -> list[tuple[str, tuple[Any, ...]]]:
    """Choose the accounts of a transfer, and return its statements."""
    source, target = rng.sample(range(ACCOUNTS), 2)
    transfer.accounts = (source, target)
    amount = rng.randrange(1, 20)
    return [
        (NOTE, (transfer.number, source)),
        (NOTE, (transfer.number, target)),
        (MOVE, (-amount, transfer.number, source)),
        (MOVE, (amount, transfer.number, target)),
    ]


async def _step(database: Database, transfer: Transfer, rng: Random) -> None:
    draw = rng.random()
    if draw < 0.4:
        if rng.random() < 0.2:
            await database.batch(SETUP)
        transfer.saw = await _last_transfers(database)
        return
    steps = _plan(transfer, rng)
    if draw < 0.8:
        await database.batch([*SETUP, *steps])
        return
    if draw > 0.95:
        await _move_in_two_phases(database, str(transfer.number), steps)
        return
    async with database.transaction() as transaction:
        for text in SETUP:
            await transaction.execute(text)
        for text, parameters in steps:
            await transaction.execute(text, parameters)
            await asyncio.sleep(rng.expovariate(50.0))


async def _move_in_two_phases(
    database: Database, name: str, steps: list[tuple[str, tuple[Any, ...]]]
) -> None:
    transaction = database.transaction()
    await transaction.batch([*SETUP, *steps])
    await transaction.prepare(name)
    await database.commit_prepared(name)


async def _end_old(database: Database, waiting: str | None) -> str | None:
    """Roll back a prepared transaction that still waits. Return the one that waits now."""
    with suppress(QuorateError):
        found = await database.prepared()
        if found is not None and found == waiting:
            await database.rollback_prepared(found)
        return found
    return waiting


async def auditor(context: WorkloadContext, client: AsyncClient, name: str, _: Random) -> None:
    """End what dead clients have prepared, and read everything when the faults are over."""
    states = context.history.logs(FinalState)
    context.pending[name] = lambda: "" if states else "waits for the accounts"
    database = client.database(DATABASE)
    waiting: str | None = None
    while context.running():
        await asyncio.sleep(3)
        waiting = await _end_old(database, waiting)
    while True:
        waiting = await _end_old(database, waiting)
        called = context.scheduler.now
        try:
            await database.batch(SETUP)
            accounts, moved, bets = await database.batch(
                ["SELECT balance FROM account", "SELECT * FROM moved", "SELECT number FROM bet"]
            )
        except QuorateError:
            await asyncio.sleep(0.1)
            continue
        balances = [row["balance"] for row in accounts]
        notes = [(row[0], row[1], row[2]) for row in moved]
        states.append(FinalState(called, balances, notes, [row[0] for row in bets]))
        return


def check(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Return what contradicts an order of the transactions."""
    return {"databases": first_few(_violations(history))}


def _violations(history: RunHistory) -> Iterator[str]:
    transfers = {each.number: each for each in history.logs(Transfer)}
    states = history.logs(FinalState)
    if not states:  # the auditor knew no member of today
        return
    state = states[-1]
    if sum(state.balances) != ACCOUNTS * BALANCE:
        yield f"the balances {state.balances} are not {ACCOUNTS * BALANCE} together"
    moved: dict[int, dict[int, int]] = defaultdict(dict)
    for number, account, before in state.moved:
        moved[number][account] = before
    for transfer in transfers.values():
        happened = moved.get(transfer.number, {})
        if transfer.accounts and happened and set(happened) != set(transfer.accounts):
            yield f"only a part of transfer {transfer.number} happened"
        if transfer.outcome is Outcome.FAILED and happened:
            yield f"transfer {transfer.number} failed, and happened"
        ended = transfer.outcome is Outcome.OK and transfer.returned < state.called
        if ended and transfer.accounts and not happened:
            yield f"transfer {transfer.number} was acknowledged, and is lost"
        for last in (*transfer.saw, *transfer.declined) if ended else ():
            if last and last not in moved:
                yield f"transaction {transfer.number} has seen transfer {last}, which is lost"
    yield from _contradictions(transfers, moved)
    yield from _repeated_bets(history.logs(Bet), state)


def _repeated_bets(bets: Sequence[Bet], state: FinalState) -> Iterator[str]:
    for bet in bets:
        rows = state.bets.count(bet.number)
        if rows > 1:
            yield f"bet {bet.number} ran {rows} times"
        elif rows and bet.outcome is Outcome.FAILED:
            yield f"bet {bet.number} was answered without an effect, and took effect later"


def _contradictions(
    transfers: Mapping[int, Transfer], moved: Mapping[int, Mapping[int, int]]
) -> Iterator[str]:
    """Look for a circle of transactions that must each come before the next."""
    following: dict[tuple[int, int], int] = {}
    for number, accounts in moved.items():
        for account, before in accounts.items():
            if (account, before) in following:
                yield f"two transfers of account {account} follow transfer {before}"
                return
            following[account, before] = number
    after = _order(transfers, moved, following)
    circle = _circle(after)
    if circle:
        shown = " before ".join(
            f"{number} ({seconds(transfers[number].called)})" if number else "the beginning"
            for number in circle
        )
        yield f"no order explains these transactions: {shown}"


def _order(
    transfers: Mapping[int, Transfer],
    moved: Mapping[int, Mapping[int, int]],
    following: Mapping[tuple[int, int], int],
) -> dict[int, set[int]]:
    """Return for each transaction those that must come after it."""
    after: dict[int, set[int]] = defaultdict(set)
    for (_, before), number in following.items():
        after[before].add(number)
    for query in transfers.values():
        for account, last in enumerate(query.saw):
            after[last].add(query.number)
            if (account, last) in following:
                after[query.number].add(following[account, last])
    happened = [each for each in transfers.values() if each.saw or each.number in moved]
    for early in happened:
        if early.outcome is Outcome.OK:
            after[early.number].update(
                late.number for late in happened if early.returned < late.called
            )
    return after


def _circle(after: Mapping[int, set[int]]) -> list[int]:
    """Return a path that comes back to its first number, or nothing."""
    done: set[int] = set()
    for start in sorted(after):
        path: list[int] = []
        stack: list[tuple[int, Iterator[int]]] = [(start, iter(sorted(after[start])))]
        on_path = {start: 0}
        path.append(start)
        while stack:
            node, rest = stack[-1]
            following = next(rest, None)
            if following is None:
                stack.pop()
                path.pop()
                del on_path[node]
                done.add(node)
            elif following in on_path:
                return [*path[on_path[following] :], following]
            elif following not in done:
                on_path[following] = len(path)
                path.append(following)
                stack.append((following, iter(sorted(after.get(following, ())))))
    return []
