"""Watches that ask for the same, on one stream and on many, against a real cluster."""

from __future__ import annotations

import asyncio
import queue
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import grpc
import pytest

from quorate import Client
from quorate.codecs.etcd.messages import MESSAGES
from quorate.codecs.etcd.services import RPCS
from quorate.gateways.etcd.watch import TOLD_PER_TURN
from quorate.local_cluster import START_SECONDS, LocalCluster

from .servers import PATIENCE, Asking

pytestmark = [pytest.mark.slow, pytest.mark.system]
WATCH = RPCS["/etcdserverpb.Watch/Watch"]
PUT = RPCS["/etcdserverpb.KV/Put"]


class Stream:
    """One stream of watches, read when it is asked."""

    def __init__(self, address: str) -> None:
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
        self._channel = grpc.insecure_channel(address, options)
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        call = self._channel.stream_stream(
            WATCH.path,
            request_serializer=WATCH.request.SerializeToString,
            response_deserializer=WATCH.response.FromString,
        )
        self._answers = call(iter(self._requests.get, None), timeout=PATIENCE)

    def create(self, key: bytes, **options: Any) -> Any:
        create = MESSAGES["WatchCreateRequest"](key=key, **options)
        self._requests.put(MESSAGES["WatchRequest"](create_request=create))
        return self.next()

    def cancel(self, watch: int) -> None:
        cancel = MESSAGES["WatchCancelRequest"](watch_id=watch)
        self._requests.put(MESSAGES["WatchRequest"](cancel_request=cancel))

    def next(self) -> Any:
        return next(self._answers)

    def close(self) -> None:
        self._requests.put(None)
        self._answers.cancel()
        self._channel.close()


@pytest.fixture
def streams(cluster: LocalCluster) -> Iterator[list[Stream]]:
    opened = [Stream(cluster.nodes[0].etcd) for _ in range(3)]
    yield opened
    for each in opened:
        each.close()


def put(cluster: LocalCluster, key: bytes, value: bytes) -> int:
    asking = Asking(cluster.nodes[1].etcd)
    revision: int = asking.ask(PUT, MESSAGES["PutRequest"](key=key, value=value)).header.revision
    asking.close()
    return revision


def test_everybody_hears_everything_since_it_began(
    cluster: LocalCluster, streams: list[Stream]
) -> None:
    revisions = [put(cluster, b"shared", b"before")]
    heard: dict[tuple[int, int], int] = {}
    for round_ in range(4):
        for place, stream in enumerate(streams):
            created = stream.create(b"shared")
            assert created.created
            assert created.header.revision >= revisions[-1]
            heard[place, created.watch_id] = len(revisions)
        revisions.append(put(cluster, b"shared", b"%d" % round_))
        for place, stream in enumerate(streams):
            got = {}
            for _ in range(round_ + 1):
                answer = stream.next()
                got[answer.watch_id] = [each.kv.mod_revision for each in answer.events]
                assert answer.header.revision == revisions[-1]
            # One answer each, with what is new alone, whenever it began.
            assert got == {watch: revisions[-1:] for at, watch in heard if at == place}


def test_all_of_very_many_hear_whoever_comes_and_goes(
    cluster: LocalCluster, streams: list[Stream]
) -> None:
    many = 2 * TOLD_PER_TURN + 1
    watching, coming = streams[:2]
    watches = {watching.create(b"crowded").watch_id for _ in range(many)}
    gone = {watch for watch in watches if watch % 3 == 1}
    heard: dict[int, list[int]] = {watch: [] for watch in watches}
    revisions = []
    for watch in sorted(gone):
        revisions.append(put(cluster, b"crowded", b"a value"))
        watching.cancel(watch)
        coming.create(b"crowded")
    revisions.append(put(cluster, b"crowded", b"the last"))
    cancelled: set[int] = set()
    while cancelled != gone or any(heard[watch][-1:] != revisions[-1:] for watch in watches - gone):
        answer = watching.next()
        if answer.canceled:
            cancelled.add(answer.watch_id)
        else:
            assert answer.watch_id not in cancelled
            heard[answer.watch_id] += [event.kv.mod_revision for event in answer.events]
    for watch in watches:
        told = heard[watch]
        assert told == (revisions[: len(told)] if watch in gone else revisions)


def test_one_that_is_cancelled_hears_no_more_and_the_others_do(
    cluster: LocalCluster, streams: list[Stream]
) -> None:
    stream = streams[0]
    first, second = (stream.create(b"left").watch_id for _ in range(2))
    stream.cancel(first)
    assert stream.next().canceled
    revision = put(cluster, b"left", b"x")
    answer = stream.next()
    assert (answer.watch_id, answer.header.revision) == (second, revision)
    # The last one leaves, and whoever comes then begins anew.
    stream.cancel(second)
    assert stream.next().canceled
    third = stream.create(b"left").watch_id
    put(cluster, b"left", b"y")
    assert stream.next().watch_id == third


def test_who_reads_nothing_for_long_loses_nothing(
    cluster: LocalCluster, streams: list[Stream]
) -> None:
    for stream in streams:
        stream.create(b"large")
    # More than any window takes: those that can't have it at once go on by themselves.
    sent = [put(cluster, b"large", bytes(1_000_000)) for _ in range(12)]
    for stream in streams:
        got: list[int] = []
        while len(got) < len(sent):
            got += [each.kv.mod_revision for each in stream.next().events]
        assert got == sent


@pytest.mark.slow
def test_a_quiet_watch_reports_its_progress_as_often_as_the_node_is_told(tmp_path: Path) -> None:
    single = LocalCluster(tmp_path, 1, 0, 0)
    (node,) = single.nodes
    node.start("--etcd-progress-seconds", "1")
    try:
        asyncio.run(single.ready())
        assert asyncio.run(node.wait_until_up(START_SECONDS))
        with closing(Stream(node.etcd)) as stream, Client(single.url) as client:
            created = stream.create(b"quiet", progress_notify=True)
            # More reports than the stream has time for by default.
            for writes in range(1, 4):
                client.kv.put("other", b"")
                while (report := stream.next()).header.revision < created.header.revision + writes:
                    pass
                assert (report.watch_id, list(report.events)) == (created.watch_id, [])
    finally:
        node.kill()
