"""Every kind of request on every port is refused unless it has what it needs, and still has it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager

import pytest
from tests.security.guarded_node import EVERYTHING, SECRET, GuardedNode, Who
from tests.security.needs import LOGIN, NEEDS, OPEN, PERMISSION
from tests.security.ports import CLOSED, DENIED, NO_LOGIN, PORTS, SERVED, Port
from tests.waiting import until

from quorate.gateways.s3.access_keys import delete_key
from quorate.gateways.table import GATEWAYS

pytestmark = pytest.mark.slow


def expire_token(node: GuardedNode, _: Who) -> None:
    node.seconds_ahead += 7200


def remove_signing_key(node: GuardedNode, who: Who) -> None:
    del node.signing_keys[who.user]
    node.publish_keys()
    until(lambda: node.run(_has_reloaded(node)))


async def _has_reloaded(node: GuardedNode) -> bool:
    return node.node.logins._provider._content == (node.directory / "jwks.json").read_bytes()


def remove_authority(node: GuardedNode, who: Who) -> None:
    del node.other_authorities[who.user]
    node.publish_authorities()


ENDINGS: dict[str, tuple[str, Callable[[GuardedNode, Who], object]]] = {
    "password changed": ("password", lambda n, who: n.root.accounts.change_password(who.user, "b")),
    "token expired": ("token", expire_token),
    "signing key removed": ("token", remove_signing_key),
    "access key deleted": ("access key", lambda n, who: n.run(delete_key(n.admin, who.key.id))),
}
"""How each kind of login ends, apart from the deletion of its user."""
LOGINS = [(port, by) for port, kind in PORTS.items() for by in kind.logins]


@contextmanager
def connected(node: GuardedNode, port: str, who: Who) -> Iterator[dict[str, Port]]:
    """Give an open connection for each kind of request."""
    with ExitStack() as stack:
        yield {e: stack.enter_context(closing(PORTS[port](node, who))) for e in PORTS[port].kinds}


@contextmanager
def without_sweeps(node: GuardedNode) -> Iterator[None]:
    """Keep the node from closing the connections of ended logins, as it does every second.

    A request that is cut off by that has no verdict: etcd's gateway answers it with a timeout.
    """
    logins = node.node.logins

    async def stop() -> None:
        logins.close()

    async def resume() -> None:
        logins.close()
        logins._sweep()

    node.run(stop())
    try:
        yield
    finally:
        node.run(resume())


def check(port: str, connections: dict[str, Port], allowed: dict[str, set[str]]) -> None:
    answers = {kind: connection.ask(kind) for kind, connection in connections.items()}
    if port == "listen" and allowed[LOGIN] != {SERVED}:  # only members may, with any login or none
        assert answers.pop("Vouch").verdict in (DENIED, CLOSED)
    wrong = {kind: e for kind, e in answers.items() if e.verdict not in allowed[NEEDS[port][kind]]}
    assert not wrong
    assert not {kind: each for kind, each in answers.items() if SECRET in each.shown}


WITHOUT_PERMISSION = {OPEN: {SERVED}, LOGIN: {SERVED}, PERMISSION: {DENIED}}
REFUSED = {NO_LOGIN, CLOSED}


def after_the_end(port: str, by: str) -> dict[str, set[str]]:
    # etcd denies a certificate that names no user.
    refused = REFUSED | ({DENIED} if (port, by) == ("etcd", "certificate") else set())
    return {OPEN: {SERVED, CLOSED}, LOGIN: refused, PERMISSION: refused}


@pytest.mark.parametrize("port", PORTS)
def test_every_kind_of_request_has_a_row(port: str) -> None:
    assert NEEDS[port].keys() == PORTS[port].kinds.keys()


def test_every_gateway_has_rows() -> None:
    assert {each.name for each in GATEWAYS} <= PORTS.keys()


@pytest.mark.parametrize("port", PORTS)
def test_without_a_login(node: GuardedNode, port: str) -> None:
    allowed = after_the_end(port, "certificate") if PORTS[port].logins else WITHOUT_PERMISSION
    with connected(node, port, node.nobody) as connections:
        check(port, connections, allowed | {OPEN: {SERVED}})


@pytest.mark.parametrize(("port", "by"), LOGINS)
def test_once_the_permission_is_gone(node: GuardedNode, port: str, by: str) -> None:
    who = node.new_user(by, EVERYTHING)
    with connected(node, port, who) as connections:
        node.root.accounts.revoke_role(who.user, EVERYTHING)
        check(port, connections, WITHOUT_PERMISSION)
    assert node.audit.having(event="denied", user=who.user)


@pytest.mark.parametrize(("port", "by"), LOGINS)
def test_once_the_user_is_deleted(node: GuardedNode, port: str, by: str) -> None:
    who = node.new_user(by, EVERYTHING)
    with connected(node, port, who) as connections:
        node.root.accounts.delete_user(who.user)
        with without_sweeps(node):
            check(port, connections, after_the_end(port, by))


@pytest.mark.parametrize(
    ("port", "ending"),
    [(port, name) for port, by in LOGINS for name, (ends, _) in ENDINGS.items() if ends == by],
)
def test_once_the_credential_has_ended(node: GuardedNode, port: str, ending: str) -> None:
    by, end = ENDINGS[ending]
    who = node.new_user(by, EVERYTHING)
    with connected(node, port, who) as connections:
        end(node, who)
        with without_sweeps(node):
            check(port, connections, after_the_end(port, by))


@pytest.mark.parametrize("port", PORTS)
def test_once_the_certificate_counts_no_more(node: GuardedNode, port: str) -> None:
    certified = node.new_user("certificate", EVERYTHING)
    by = next(iter(PORTS[port].logins), "certificate")
    who = node.new_user(by, EVERYTHING)._replace(tls=certified.tls)
    with connected(node, port, certified if by == "certificate" else who) as connections:
        remove_authority(node, certified)
        ended = {"event": "login ended", "user": certified.user}
        until(lambda: len(node.audit.having(**ended)) >= len(connections))
        check(port, connections, dict.fromkeys((OPEN, LOGIN, PERMISSION), (CLOSED,)))
