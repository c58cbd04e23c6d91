"""The queue and the window of a link between nodes, and the end that receives from them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.runtime.transport import link_end
from quorate.runtime.transport.link_end import LinkEnd
from quorate.runtime.transport.link_frames import ESCAPE, FRAGMENT, MARK, RECEIPT
from quorate.runtime.transport.send_queue import QUEUED_BYTES_MAX, SendQueue
from quorate.runtime.transport.send_window import WINDOW_BYTES_MAX, SendWindow


def receiver() -> tuple[SimpleNamespace, list[bytes]]:
    """Return the connection of a link's end, and the frames that it delivers."""
    sent, aborts, delivered = [], [], []
    connection = SimpleNamespace(
        sent=sent, aborts=aborts, send=sent.append, abort=aborts.append, flush=lambda: None
    )
    connection.received_bytes = 0
    connection.end = LinkEnd(connection, delivered.extend)
    return connection, delivered


def drain(queue: SendQueue, most: int) -> list[bytes]:
    frames = []
    while queue.size:
        head, data = queue.take(most)
        frames.append(head + bytes(data))
    return frames


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 50)), max_size=20), st.integers(1, 30))
def test_the_frames_of_each_sender_arrive_whole_and_in_order(sizes, most: int) -> None:
    queue, (connection, delivered) = SendQueue(), receiver()
    frames = [bytes([key, number]) + bytes(size) for number, (key, size) in enumerate(sizes)]
    for frame in frames:
        assert queue.add(frame[0], frame)
    connection.on_frames(connection, drain(queue, most))
    assert sorted(delivered, key=lambda each: each[0]) == sorted(frames, key=lambda each: each[0])


def test_a_small_frame_waits_for_one_fragment_of_a_large_one() -> None:
    queue = SendQueue()
    queue.add("large", bytes(1_000))
    queue.add("small", b"vote")
    assert drain(queue, 100)[1] == b"vote"


def test_a_frame_that_lacks_a_fragment_is_dropped_and_a_repeated_fragment_is_not_added() -> None:
    queue, (connection, delivered) = SendQueue(), receiver()
    queue.add(0, b"abc")
    queue.add(0, b"def")
    a, _, c, d, e, f = drain(queue, 1)
    connection.on_frames(connection, [a, c, d, e, e, f])
    assert delivered == [b"def"]


def test_a_full_queue_drops_the_newcomer_and_a_retry_takes_no_room() -> None:
    queue = SendQueue()
    assert queue.add(0, b"retry")
    assert queue.add(0, b"retry")
    assert queue.size == len(b"retry")
    assert queue.add(1, bytes(QUEUED_BYTES_MAX))
    assert not queue.add(2, b"late")


def test_a_mark_is_answered_and_so_is_progress_within_a_large_frame() -> None:
    connection, _ = receiver()
    connection.received_bytes = 10
    connection.on_frames(connection, [MARK.pack(ESCAPE, 10, False)])
    connection.end.tick()
    connection.end.tick()
    assert connection.sent == [RECEIPT.pack(10)]
    connection.received_bytes += 1_000
    connection.end.tick()
    assert connection.sent == [RECEIPT.pack(10)] * 2


def test_fragments_that_never_end_close_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link_end, "PARTIAL_BYTES_MAX", 1_000)
    connection, _ = receiver()
    connection.on_frames(connection, [FRAGMENT.pack(ESCAPE, n, 0, 5) + b"1" for n in range(100)])
    assert connection.aborts


@pytest.mark.parametrize(("mbit", "round_trip"), [(1, 0.4), (5, 0.4), (50, 0.001), (1_000, 0.03)])
@pytest.mark.parametrize("first", [1, WINDOW_BYTES_MAX])
def test_the_window_fills_a_link_and_keeps_its_queue_short(mbit, round_trip, first) -> None:
    window, rate, now = SendWindow(), mbit * 125_000, round_trip
    window.confirm(window.mark(1, 0.0), now)
    window.size = first
    for _ in range(12):
        window.sent += (size := window.size)
        position = window.mark(1, now)
        now += max(round_trip, size / rate)
        window.confirm(position, now)
    assert rate * round_trip <= window.size <= rate * (1.5 * round_trip + 0.1) + 65_537
