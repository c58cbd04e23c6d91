"""A node runs a request once, whether it comes on a direct line, in its recall, or in both."""

from __future__ import annotations

import pytest

from quorate.kv.requests import AttachLine, Done, OfferLine, Recall, Written, decode_response
from quorate.node.clients.direct_lines import ANSWER_BYTES_MAX, DirectLines

TICKET = b"ticket"


class Peer:
    """What a client gets on one connection."""

    def __init__(self) -> None:
        self.answers: list[object] = []
        self.is_closed = False

    def send(self, encoded: bytes) -> None:
        self.answers.append(decode_response(encoded))

    def close(self, _: str) -> None:
        self.is_closed = True


class Client:
    def __init__(self) -> None:
        self.node, self.link, self.line = DirectLines(), Peer(), Peer()
        self.node.offer(self.line, OfferLine(1, TICKET))
        self.node.attach(self.link, AttachLine(1, TICKET))
        self.link.answers, self.line.answers = [], []

    def ask(self, number: int):
        attached = self.node.by_connection[self.line]
        return attached.begin(number, lambda peer, answer: peer.answers.append(answer))

    def recall(self, number: int, ticket: bytes = TICKET) -> bool:
        return self.node.recall(self.link, Recall(70, ticket, number, b""))


def test_a_recalled_answer_comes_again_also_after_the_line_has_ended() -> None:
    client = Client()
    client.ask(2).reply(Written(2, b"outcome"))
    client.node.lost(client.line)
    assert not client.recall(2)
    assert client.link.answers == [Written(70, b"outcome")]


def test_a_running_request_is_answered_on_the_link() -> None:
    client = Client()
    asked = client.ask(2)
    assert not client.recall(2)
    asked.reply(Written(2, b""))
    assert (client.line.answers, client.link.answers) == ([], [Written(70, b"")])


def test_a_request_that_its_recall_has_overtaken_is_ignored() -> None:
    client = Client()
    assert client.recall(2)
    assert client.ask(2) is None
    assert client.ask(3) is not None


def test_a_large_answer_waits_for_its_recall() -> None:
    client = Client()
    client.ask(2).reply(Written(2, bytes(ANSWER_BYTES_MAX)))
    assert client.line.answers == [Done(2)]


def test_a_line_ends_with_its_link() -> None:
    client = Client()
    client.node.lost(client.link)
    assert client.line.is_closed
    assert client.ask(2) is None


@pytest.mark.parametrize(("number", "ticket"), [(2, TICKET), (4, b"another")])
def test_a_recall_that_the_node_cannot_judge_ends_the_link(number: int, ticket: bytes) -> None:
    client = Client()
    client.ask(2)
    client.ask(3)
    assert not client.recall(number, ticket)
    assert client.link.is_closed
