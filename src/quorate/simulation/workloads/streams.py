"""Producers and consumers of topics, and what the final content says about all that they saw.

Each value is sent once. The checker finds lost, doubled and reordered messages, aborted ones that
were read, offsets that contradict each other, and groups that skip a message or count it twice.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from itertools import pairwise
from random import Random

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.codecs.kafka.batches import TRANSACTIONAL, BatchBuilder
from quorate.errors import DiskFull, FileDamaged, OutcomeUnknown, Unavailable
from quorate.recipes.changes import read_range
from quorate.simulation.checkers.base import first_few
from quorate.simulation.history import Outcome, RunHistory
from quorate.simulation.workloads import WorkloadContext
from quorate.store.types import Put, prefix_range
from quorate.streams.client.message import Message
from quorate.streams.commands import Append, Begin, Code, End
from quorate.streams.coordinator.records import State, Transaction, operations
from quorate.streams.topics import TopicRecord, TopicSettings

EVENTS, SHORT, TABLE = "events", "short", "table"
SETTINGS = {
    EVENTS: TopicSettings(),
    SHORT: TopicSettings(keep_bytes=3_000),
    TABLE: TopicSettings(compact=True, tombstone_ms=1_000),
}
PARTITIONS = 3
EXPECTED = (Unavailable, OutcomeUnknown, DiskFull, FileDamaged)
TTL = 2.0


class Sent(msgspec.Struct):
    """One message. Those of one `run` and key were queued in this order."""

    topic: str
    key: bytes
    value: bytes | None
    called: int
    run: int = 0
    returned: int = -1
    outcome: Outcome = Outcome.UNKNOWN
    position: tuple[int, int] | None = None


class Seen(msgspec.Struct, frozen=True):
    """A delivery. `reader` names one loop over a topic."""

    reader: str
    group: str
    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    token: int


class Decision(msgspec.Struct):
    """What a coordinator of Kafka's transactions would keep in the store."""

    producer: int
    serial: int
    sent: list[Sent] = []
    commits: bool | None = None
    has_ended: bool = False


class Final(msgspec.Struct):
    """What the topics and the store have at the end."""

    called: int
    messages: list[Seen]
    starts: dict[tuple[str, int], int]
    offsets: dict[tuple[str, int], int]
    counted: dict[bytes, int]


def _seen(reader: str, group: str, message: Message[bytes]) -> Seen:
    place = message.topic, message.partition, message.offset
    return Seen(reader, group, *place, message.key, message.data, message.token)


async def _create(client: AsyncClient, name: str) -> TopicRecord:
    while True:
        with suppress(*EXPECTED):
            return (await client.streams.broker.create(name, PARTITIONS, SETTINGS[name]))[0]
        await asyncio.sleep(0.2)


def _note(context: WorkloadContext, topic: str, key: bytes, run: int = 0) -> Sent:
    sent = Sent(topic, key, context.new_value().ljust(60, b"."), context.scheduler.now, run)
    context.history.logs(Sent).append(sent)
    return sent


async def _send(context: WorkloadContext, client: AsyncClient, sent: Sent) -> None:
    try:
        sent.position = await client.topic(sent.topic).send(sent.value, key=sent.key)
        sent.outcome = Outcome.OK
    except Unavailable, DiskFull:
        sent.outcome = Outcome.FAILED
    except OutcomeUnknown:
        pass
    sent.returned = context.scheduler.now


async def sender(context: WorkloadContext, client: AsyncClient, _name: str, rng: Random) -> None:
    """Send single messages, some at once, and bursts by a producer."""
    for name in (EVENTS, SHORT):
        await _create(client, name)
    while context.running():
        await asyncio.sleep(rng.expovariate(5.0))
        topic, keys = (
            rng.choice((EVENTS, EVENTS, SHORT)),
            [b"%d" % rng.randrange(8) for _ in "1234"],
        )
        if rng.random() < 0.8:
            notes = [_note(context, topic, key) for key in keys[: rng.randint(1, 4)]]
            await asyncio.gather(*(_send(context, client, each) for each in notes))
            continue
        run = len(context.history.logs(Sent)) + 1
        burst: list[Sent] = []
        with suppress(*EXPECTED):
            async with client.topic(topic).producer() as producer:
                for _ in range(rng.randrange(2, 12)):
                    burst.append(_note(context, topic, rng.choice(keys), run))
                    await producer.send(burst[-1].value, key=burst[-1].key)
                    await asyncio.sleep(rng.choice((0, 0, 0.02)))
            for each in burst:
                each.outcome, each.returned = Outcome.OK, context.scheduler.now


async def updater(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Write and delete the keys of a compacted topic."""
    await _create(client, TABLE)
    while context.running():
        await asyncio.sleep(rng.expovariate(10.0))
        sent = _note(context, TABLE, b"%d" % rng.randrange(rng.choice((3, 30))))
        sent.value = None if rng.random() < 0.3 else sent.value
        await _send(context, client, sent)


async def transactor(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Write as a transactional producer of Kafka's protocol does, and be its coordinator."""
    topic, broker = await _create(client, EVENTS), client.streams.broker
    decisions = context.history.logs(Decision)
    while context.running():
        await _end_all(client, topic, decisions)
        await asyncio.sleep(rng.expovariate(2.0))
        if not context.running():  # nobody would end it before the final read
            return
        decision = Decision(len(decisions) % 2, len(decisions))
        decisions.append(decision)
        with suppress(*EXPECTED):
            await _record(client, topic, decision)
            for index in rng.sample(range(PARTITIONS), 2):
                place, builder = topic.partition(index), BatchBuilder()
                decision.sent.append(sent := _note(context, EVENTS, b"t%d" % index))
                builder.add(sent.key, sent.value, (), 1)
                batch = builder.build(decision.producer, decision.serial, 0, TRANSACTIONAL)
                begin = Begin(place, decision.producer, decision.serial, decision.serial)
                outcomes = await broker.write(topic.shards[index], [begin, Append(place, batch)])
                assert [each.code for each in outcomes] == [
                    Code.OK
                ] * 2 or decision.commits is False
                await asyncio.sleep(rng.expovariate(10.0))
            if decision.commits is None:
                decision.commits = rng.random() < 0.6


async def _record(client: AsyncClient, topic: TopicRecord, decision: Decision) -> None:
    """Store a producer's transaction as a coordinator does, since shards abort all others."""
    places = tuple((shard, topic.partition(at)) for at, shard in enumerate(topic.shards))
    who = decision.producer, decision.serial
    record = Transaction(*who, 1 << 60, 0, State.OPEN, decision.serial, places)
    await client.store.commit(then=operations(str(decision.serial), None, record))


async def _end_all(client: AsyncClient, topic: TopicRecord, decisions: Sequence[Decision]) -> None:
    for decision in [each for each in decisions if not each.has_ended]:
        decision.commits = bool(decision.commits)
        for sent in decision.sent:
            sent.outcome = Outcome.UNKNOWN if decision.commits else Outcome.FAILED
        while not decision.has_ended:
            with suppress(*EXPECTED):
                for index, shard in enumerate(topic.shards):
                    who = decision.producer, decision.serial, decision.serial
                    end = End(topic.partition(index), *who, decision.commits)
                    await client.streams.broker.write(shard, [end])
                decision.has_ended = True
            await asyncio.sleep(0.05)


async def member(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Consume for a group at least once, and leave it now and then."""
    seen = context.history.logs(Seen)
    while context.running():
        reader, left = f"{name}/{context.scheduler.now}", rng.randrange(5, 200)
        with suppress(*EXPECTED):
            async with aclosing(client.topic(EVENTS).consume(group="some", ttl=TTL)) as messages:
                async for message in messages:
                    if not (left := left - 1):
                        break
                    await asyncio.sleep(rng.choice((0, 0, 0.05)))
                    seen.append(_seen(reader, "some", message))
        await asyncio.sleep(rng.expovariate(2.0))


async def counter(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Write a key for each message, in one commit with the group's offset."""
    while context.running():
        with suppress(*EXPECTED):
            async with aclosing(client.topic(EVENTS).consume(group="exact", ttl=TTL)) as messages:
                async for message in messages:
                    when, put = message.assignment.consume(message.offset, message.offset)
                    counted = Put(b"counted/%d/%d" % (message.partition, message.offset), b"")
                    await asyncio.sleep(rng.choice((0, 0, 0.02)))
                    with suppress(*EXPECTED):
                        if rng.random() < 0.95:
                            await client.store.commit(when=when, then=[put, counted])
        await asyncio.sleep(rng.expovariate(2.0))


async def auditor(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Read whole topics from whichever node leads, and everything when the faults are over."""
    finals, seen = context.history.logs(Final), context.history.logs(Seen)
    context.pending[name] = lambda: "" if finals else "waits for the topics"
    while context.running():
        await asyncio.sleep(rng.expovariate(0.7))
        reader, topic = f"{name}/{context.scheduler.now}", client.topic(rng.choice(list(SETTINGS)))
        with suppress(*EXPECTED):
            async for message in topic.consume(wait=False, skip_lost=True):
                seen.append(_seen(reader, "", message))
    await asyncio.sleep(1.5)
    while not finals:
        with suppress(*EXPECTED):
            await _end_all(client, await _create(client, EVENTS), context.history.logs(Decision))
            finals.append(await _final(context, client))
        await asyncio.sleep(0.1)


async def _final(context: WorkloadContext, client: AsyncClient) -> Final:
    called, groups = context.scheduler.now, await client.list_consumer_groups()
    offsets = {(g.name, each.partition): each.offset for g in groups for each in g.offsets}
    counted, _ = await read_range(client.store, prefix_range(b"counted/"))
    messages = [
        _seen("final", "", message)
        for name in SETTINGS
        async for message in client.topic(name).consume(wait=False, skip_lost=True)
    ]
    topics = await client.list_topics()
    starts = {(t.name, at): each.start for t in topics for at, each in enumerate(t.partitions)}
    return Final(called, messages, starts, offsets, {each.key: each.version for each in counted})


def check(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Return what contradicts one list of messages for each partition."""
    finals = history.logs(Final)
    if not finals:  # the auditor knew no member of today
        return {}
    final, sent = finals[0], history.logs(Sent)
    seen = [*history.logs(Seen), *final.messages]
    committed = [s for each in history.logs(Decision) if each.commits for s in each.sent]
    return {
        "offsets": first_few(_contradictions(sent, seen)),
        "messages": first_few(_losses(sent, committed, seen, final)),
        "order": first_few(_disorder(sent, seen)),
        "compaction": first_few(_wrong_keys(sent, final)),
        "groups": first_few(_skips(seen, final)),
    }


def _contradictions(sent: Sequence[Sent], seen: Sequence[Seen]) -> Iterator[str]:
    claims = [((e.topic, *e.position), e.value) for e in sent if e.position]
    claims += [((e.topic, e.partition, e.offset), e.value) for e in seen]
    values: dict[object, bytes | None] = {}
    places: dict[bytes | None, object] = {}
    for place, value in claims:
        if values.setdefault(place, value) != value:
            yield f"{place} has both {values[place]!r} and {value!r}"
        if value is not None and places.setdefault(value, place) != place:
            yield f"{value!r} is doubled, at {places[value]} and {place}"


def _losses(
    sent: Sequence[Sent], committed: Sequence[Sent], seen: Sequence[Seen], final: Final
) -> Iterator[str]:
    read, kept = {each.value for each in seen}, {each.value for each in final.messages}
    for each in sent:
        if each.outcome is Outcome.FAILED and each.value is not None and each.value in read:
            yield f"{each.value!r} failed or was aborted, and was read"
        is_acknowledged = each.outcome is Outcome.OK and each.returned < final.called
        is_kept = each.topic == EVENTS or (
            each.topic == SHORT
            and each.position is not None
            and each.position[1] >= final.starts[SHORT, each.position[0]]
        )
        if is_acknowledged and is_kept and each.value not in kept:
            yield f"{each.value!r} was acknowledged, and is lost"
    for each in committed:
        if each.value not in kept:
            yield f"{each.value!r} was committed, and is lost"


def _disorder(sent: Sequence[Sent], seen: Sequence[Seen]) -> Iterator[str]:
    streams: dict[object, list[int]] = defaultdict(list)
    for each in seen:
        streams[each.reader, each.topic, each.partition, each.token].append(each.offset)
    for reader, offsets in streams.items():
        if any(early >= late for early, late in pairwise(offsets)):
            yield f"{reader} got the offsets {offsets}"
    offset_of = {each.value: each.offset for each in seen if each.topic == EVENTS}
    by_key: dict[bytes, list[Sent]] = defaultdict(list)
    for one in sent:
        by_key[one.key] += [one] if one.topic == EVENTS else []
    for messages in by_key.values():
        for at, late in enumerate(messages):
            for early in messages[:at] if late.value in offset_of else ():
                is_queued = early.run and early.run == late.run
                is_before = early.outcome is Outcome.OK and early.returned < late.called
                if (is_queued or is_before) and offset_of.get(early.value, -1) > offset_of[
                    late.value
                ]:
                    yield f"{late.value!r} has overtaken {early.value!r}"
                if is_queued and early.value not in offset_of:
                    yield f"a producer has sent {late.value!r} without {early.value!r}"


def _wrong_keys(sent: Sequence[Sent], final: Final) -> Iterator[str]:
    latest = {each.key: each.value for each in final.messages if each.topic == TABLE}
    possible: dict[bytes, set[bytes | None]] = defaultdict(lambda: {None})
    unknown: dict[bytes, set[bytes | None]] = defaultdict(set)
    for each in (each for each in sent if each.topic == TABLE):
        if each.outcome is Outcome.OK and each.returned < final.called:
            possible[each.key] = {each.value}
        elif each.outcome is not Outcome.FAILED:
            unknown[each.key].add(each.value)  # that of a dead process may come late
    for key in {*possible, *unknown}:
        if latest.get(key) not in possible[key] | unknown[key]:
            yield f"the key {key!r} has {latest.get(key)!r}, and not one of {possible[key]}"


def _skips(seen: Sequence[Seen], final: Final) -> Iterator[str]:
    handled = Counter((each.partition, each.offset) for each in seen if each.group)
    for each in (each for each in final.messages if each.topic == EVENTS):
        place = each.partition, each.offset
        if each.offset < final.offsets.get(("some", each.partition), 0) and not handled[place]:
            yield f"the group has skipped {place}"
        times = final.counted.get(b"counted/%d/%d" % place, 0)
        if times > 1 or (
            not times and each.offset < final.offsets.get(("exact", each.partition), 0)
        ):
            yield f"{place} was counted {times} times"
