"""A leader never queues many seconds of data on the link to a follower."""

from __future__ import annotations

from tests.protocol.raft.network import Network

from quorate.protocol.raft.broadcast import PROBE_BYTES_MAX
from quorate.protocol.raft.core import SLOW_NS, WINDOW_BYTES_FIRST, Progress
from quorate.protocol.raft.messages import AppendRequest
from quorate.protocol.raft.step import Propose


def send_a_full_window(progress: Progress, round_trip_ns: int) -> None:
    progress.sent(1, progress.window, at=0)
    progress.arrived(1, at=round_trip_ns)


def test_the_window_grows_only_while_it_is_full_and_answers_are_quick() -> None:
    progress = Progress(1, at=0)
    progress.sent(1, WINDOW_BYTES_FIRST - 1, at=0)
    progress.arrived(1, at=1)
    assert progress.window == WINDOW_BYTES_FIRST
    for _ in range(2):
        send_a_full_window(progress, SLOW_NS - 1)
    assert progress.window == 4 * WINDOW_BYTES_FIRST


def test_slow_answers_shrink_the_window_down_to_its_first_size() -> None:
    progress = Progress(1, at=0)
    send_a_full_window(progress, 1)
    progress.sent(2, 1000, at=0)
    progress.arrived(2, at=SLOW_NS)
    assert progress.window == 2 * WINDOW_BYTES_FIRST - 1000
    send_a_full_window(progress, SLOW_NS)
    assert progress.window == WINDOW_BYTES_FIRST


def test_a_large_entry_is_not_sent_again_and_again_to_find_where_the_logs_agree() -> None:
    network = Network(seed=1)
    first = network.elect()
    behind, third = (each for each in network.nodes.values() if each is not first)
    network.run_until(lambda: len(behind.applied) == len(first.applied) > 0)
    behind.crash()
    large = bytes(PROBE_BYTES_MAX + 1)
    first.step(Propose(network.now, 1, large))
    network.run_until(lambda: network.values(third) == [large])
    first.crash()
    first.start()
    network.elect()
    sent = []

    def note(target: int, message: object) -> bool:
        if network.nodes[target] is behind and isinstance(message, AppendRequest):
            sent.append([entry.data for entry in message.entries])
        return False

    network.drop = note
    behind.start()
    network.run_until(lambda: network.values(behind) == [large])
    with_large = next(place for place, entries in enumerate(sent) if large in entries)
    assert sent[with_large - 1] == [], "an empty append has found the place"
