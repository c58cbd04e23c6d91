"""Sends each request to MinIO and to our gateway, and demands the same answer."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import count, zip_longest
from random import Random
from typing import Any
from urllib.parse import parse_qsl, unquote, unquote_plus

from tests.gateways.s3.reference.differences import overlook
from tests.gateways.s3.reference.side import CHOSEN, TIMES, TOKENS, Answer, Node, Request, Side

KEYS = {
    "Key",
    "Prefix",
    "Delimiter",
    "StartAfter",
    "Marker",
    "NextMarker",
    "KeyMarker",
    "NextKeyMarker",
}
"""The elements that `encoding-type` is about."""


class DifferenceError(AssertionError):
    def __init__(self, request: Request, ours: Answer, theirs: Answer) -> None:
        pairs = zip_longest(ours.lines(), theirs.lines(), fillvalue="nothing")
        one, other = next(each for each in pairs if each[0] != each[1])
        self.where = f"{request.name}: {one} where MinIO has {other}"
        super().__init__(f"{self.where}\n{request}\n ours: {ours.lines()}\nMinIO: {theirs.lines()}")


class Comparison:
    """Two sides, and the bucket of one example. `seen` counts the outcomes of each operation."""

    def __init__(
        self, addresses: tuple[str, str], bucket: str, seen: Counter, note: Callable[[str], None]
    ) -> None:
        self.sides = self.ours, self.theirs = tuple(map(Side, addresses))
        self.bucket, self.seen, self.note = bucket, seen, note
        self.random = Random(0)
        self._numbers = count(1)

    def close(self) -> None:
        for side in self.sides:
            side.close()

    def sometimes(self, usual: Any, *others: Any, share: float = 0.12) -> Any:
        return self.random.choice(others) if self.random.random() < share else usual

    def some(self, share: float, choices: dict[str, list[str]]) -> dict[str, str]:
        """Return some of the names, each with one of its values."""
        drawn = {name: self.random.choice(values) for name, values in choices.items()}
        return {name: value for name, value in drawn.items() if self.random.random() < share}

    def request(self, method: str, key: str = "", query=None, headers=None, body=b"") -> Request:
        body = body.encode() if isinstance(body, str) else body
        return Request(method, self.bucket, key, query or {}, headers or {}, body)

    def ask(self, *arguments: Any, **named: Any) -> Answer:
        """Return our answer to a request, which MinIO's is equal to."""
        return self.send(self.request(*arguments, **named))

    def send(self, request: Request) -> Answer:
        self.note(str(request))
        ours, theirs = (each.ask(request) for each in self.sides)
        self.seen[request.name, ours.code or ours.status] += 1
        self.note(f"  -> {ours.status} {ours.code} {ours.headers.get('x-amz-version-id', '')}")
        self._name_what_was_chosen(request, ours, theirs)
        compared = overlook(request, ours, theirs)
        if compared[0].lines() != compared[1].lines():
            raise DifferenceError(request, *compared)
        return ours

    def ask_only_us(self, code: str, *arguments: Any) -> None:
        """Demand AWS's refusal of a request that MinIO would carry out."""
        request = self.request(*arguments)
        self.note(f"only to us: {request}")
        assert self.ours.ask(request).code == code

    def alias(self, kind: str, ours: str, theirs: str) -> str:
        """Return a name for something that each side has chosen for itself."""
        name = f"@{kind}{next(self._numbers)}@"
        self.ours.chosen[name], self.theirs.chosen[name] = ours, theirs
        return name

    def _name_what_was_chosen(self, request: Request, *answers: Answer) -> None:
        """Replace ids by their aliases, and times by a word. Two new ids get one alias."""
        both = list(zip(self.sides, answers, strict=True))
        for name, kind in CHOSEN.items():
            new = (
                dict.fromkeys(value for value in _values(answer, name) if not side.alias(value))
                for side, answer in both
            )
            for pair in zip(*new, strict=False):
                self.alias(kind, *pair)
        for name, parameter in TOKENS.items():
            tokens, sent = (
                [each.document.get(name) for each in answers],
                request.query.get(parameter),
            )
            token = self.alias("token", *tokens) if tokens[0] else ""
            for side, answer in both:
                for node in answer.document.all(name) if token else ():
                    node.text = token
                for node in answer.document.all(name.removeprefix("Next")) if sent else ():
                    node.text = sent if node.text == side.real(sent) else node.text
        for side, answer in both:
            answer.headers = {n: _common(side, n, value) for n, value in answer.headers.items()}
            is_encoded = bool(answer.document.get("EncodingType"))
            for node in _all_in(answer.document):
                if node.tag in ("TagSet", "UserMetadata"):
                    node.children.sort(key=lambda e: (e.tag, e.get("Key")))  # these have no order
                # A character can be encoded in several ways.
                text = unquote_plus(node.text) if is_encoded and node.tag in KEYS else node.text
                node.text = _common(side, node.tag, text)


def _common(side: Side, name: str, value: str) -> str:
    if name in TIMES and re.fullmatch(TIMES[name], value):
        return "a time"
    if value and name.lower().endswith(("untildate", "until-date")):
        # A default retention counts from each server's own time.
        days = (datetime.fromisoformat(value) - datetime.now(UTC)) / timedelta(days=1)
        return value[:19] if value.startswith("22") else f"in {round(days)} days"
    if name == "UserTags":
        return str(sorted(parse_qsl(value, keep_blank_values=True)))
    if name in CHOSEN:
        return side.alias(value) or value
    if name in ("ID", "DisplayName", "Message", "RequestId"):
        return "its own text"
    return unquote(value.removeprefix(side.address)) if name.lower() == "location" else value


def _values(answer: Answer, name: str) -> list[str]:
    found = [node.text for node in _all_in(answer.document) if node.tag == name]
    return [each for each in (*found, answer.headers.get(name)) if each and each != "null"]


def _all_in(node: Node) -> Iterator[Node]:
    yield node
    for each in node.children:
        yield from _all_in(each)
