"""The other nodes of the cluster: their addresses, their certificates, and changes of members.

A node that joins, or was away for long, doesn't have the current members in its log yet. One of
them may be the leader and needs answers. So the node also connects to peers of the same cluster
that introduce themselves, until the log lists them.

Invariant: removed members are refused. But if a leader's addition of a member was taken back from
the log, that member is not removed: in another leader's log it may be a member, and lead.

Invariant: with TLS, a certificate of the cluster's authority alone makes a client, not a peer. A
peer's certificate has to name the member, by its name or by the host of its address. With a
`node_mark` it must have that too, so no client can act as a node, whatever its names are.

Invariant: a change in the log is carried out by every node, now and at each restart. So invalid
changes of members are refused before they enter the log.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.protocol.raft import Member
from quorate.protocol.raft.membership import AddLearner, Change, UpdateAddress, UpdateAddresses
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.certificates import Certificate
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.handshake import Hello, Refusal, RefusalCode, Role
from quorate.runtime.transport.tls import TlsFiles

REMEMBERED_MAX: Final = 64
"""How many removed members, and how many introduced peers, a node remembers."""
IDENTIFIER_END: Final = 1 << 63
NAME_BYTES_MAX: Final = 255
ADDRESS_BYTES_MAX: Final = 255 + len("[]:65535")


class KnownPeers:
    """The addresses of members and of peers that introduced themselves, and who was removed."""

    def __init__(self, node: int, contacts: Iterable[Member]) -> None:
        self._node = node
        self._members: dict[int, str] = {}
        self._introduced = {member.id: member.address for member in contacts}
        self._first = dict(self._introduced)
        """Where peers were before the log listed them."""
        self._departed: dict[int, None] = {}
        self._index = 0

    @property
    def addresses(self) -> dict[int, str]:
        """The addresses of all nodes to connect to, by id."""
        return {**self._introduced, **self._members}

    @property
    def newer(self) -> dict[int, str]:
        """Further addresses to try while this node catches up: its log may have old ones."""
        first = self._first
        return {
            e: first[e] for e, logged in self._members.items() if first.get(e, logged) != logged
        }

    def is_welcome(self, node: int) -> bool:
        """Return True if a peer with this id may connect: removed members may not."""
        return node not in self._departed

    def update(self, members: Iterable[Member], index: int) -> None:
        """Set the members that the log lists now, by its entry `index`."""
        current = {member.id: member.address for member in members}
        taken_back = index < self._index
        self._index = index
        for node, address in self._members.items():
            if node in current:
                continue
            if taken_back:
                self._introduced[node] = address
            else:
                self._departed[node] = None
                self._introduced.pop(node, None)
                self._first.pop(node, None)
        for node in current:
            # If a removal was taken back from the log, its member is back.
            self._departed.pop(node, None)
            self._introduced.pop(node, None)
        while len(self._departed) > REMEMBERED_MAX:
            del self._departed[next(iter(self._departed))]
        self._members = current

    def introduce(self, node: int, address: str) -> bool:
        """Remember the address that a peer gives for itself. Return True if the peer is new."""
        known = self.addresses
        if node == self._node or node in known or len(self._introduced) >= REMEMBERED_MAX:
            return False
        try:
            split_address(address)
        except ConfigurationError:
            return False
        self._introduced[node] = self._first[node] = address
        return True


class PeerAuthenticator:
    """Checks that the certificate of a peer names the member that the peer claims to be.

    `members` returns the current members. Without TLS (`files` is None) all peers are accepted.
    `is_led` returns True while this node votes and has a leader, and so knows all members soon.
    `new_address` returns where this node's own settings have moved a member, or "".
    """

    def __init__(
        self,
        members: Callable[[], Sequence[Member]],
        *,
        files: TlsFiles | None,
        is_led: Callable[[], bool] = lambda: False,
        new_address: Callable[[int], str] = lambda _: "",
    ) -> None:
        self._new_address = new_address
        self._is_led = is_led
        self._members = members
        self._files = files

    def check(self, hello: Hello, connection: Connection) -> Refusal | None:
        """Return a refusal if the certificate is another member's, or None."""
        if self._files is None or hello.role is Role.CLIENT:
            return None
        certificate = connection.certificate
        if certificate is None or not self._may_be_node(certificate):
            mark = self._files.config.node_mark
            return _refuse(
                f"{certificate} is a client's: a node's must allow server authentication"
                + (f", and have OU={mark}" if mark else "")
            )
        member = next((each for each in self._members() if each.id == hello.node_id), None)
        if member is None:
            # Any client's common name could be taken for a host. A new member tries again.
            if self._is_led() or (self._files.certificate.hosts and not certificate.hosts):
                return _refuse(f"node {hello.node_id:x} is not a member of this cluster")
            # A joining node doesn't know all members yet. The certificate then has to name the
            # address that the peer gives for itself.
            member = Member(hello.node_id, "", hello.address)
        moved = Member(member.id, "", self._new_address(member.id))
        if _is_of(certificate, member) or _is_of(certificate, moved):
            return None
        return _refuse(
            f"the certificate of {', '.join(certificate.names) or 'nobody'} is not valid for the "
            f"member {member.name or member.id} at {member.address}: give that node a certificate "
            "with the host of its address"
        )

    def is_member(self, connection: Connection) -> bool:
        """Return True if a client has a member's certificate, or runs in this process."""
        certificate = connection.certificate
        if certificate is None or not self._may_be_node(certificate):
            return connection.within_process
        return any(_is_of(certificate, member) for member in self._members())

    def _may_be_node(self, certificate: Certificate) -> bool:
        mark = self._files.config.node_mark if self._files else ""
        return certificate.may_serve and (not mark or mark in certificate.units)


def names_member(names: Sequence[str], member: Member) -> bool:
    """Return True if one of a certificate's names (common and alternative ones) is the member's.

    Wildcards don't count: they would fit every member.
    """
    try:
        host, _ = split_address(member.address)
    except ConfigurationError:  # the peer gave it for itself
        host = ""
    wanted = {_normal(member.name), _normal(host)} - {""}
    return any(_normal(name) in wanted for name in names)


def _is_of(certificate: Certificate, member: Member) -> bool:
    # Others can dial a node without alternative names only if its common name is its host.
    # So with only the member's name, it is a user of the same name.
    wanted = member if certificate.hosts else Member(member.id, "", member.address)
    return names_member(certificate.names, wanted)


def _refuse(message: str) -> Refusal:
    return Refusal(RefusalCode.CREDENTIAL, message)


def _normal(name: str) -> str:
    """Return a name in the form to compare. Certificates write IPv6 addresses in full length."""
    try:
        return ipaddress.ip_address(name).compressed
    except ValueError:
        return name.lower()


_decode: Callable[[bytes], Change] = msgspec.msgpack.Decoder(Change).decode


def read_change(encoded: bytes) -> Change:
    """Decode and check a client's change of members. Raises InvalidRequest."""
    try:
        change = _decode(encoded)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"the change of members can't be decoded: {error}") from error
    if isinstance(change, AddLearner):
        member = change.member
        if not 0 < member.id < IDENTIFIER_END:
            raise InvalidRequest(f"the id {member.id} is not between 1 and 2**63 - 1")
        if not 0 < len(member.name.encode()) <= NAME_BYTES_MAX or not member.name.isprintable():
            raise InvalidRequest(
                f"a member's name must have 1 to {NAME_BYTES_MAX} bytes, all printable"
            )
        _check_address(member.address)
    elif isinstance(change, UpdateAddress):
        _check_address(change.address)
    elif isinstance(change, UpdateAddresses):
        raise InvalidRequest("only the leader changes several addresses at once")
    return change


def _check_address(address: str) -> None:
    if len(address.encode()) > ADDRESS_BYTES_MAX:
        raise InvalidRequest(f"the address is longer than {ADDRESS_BYTES_MAX} bytes")
    split_address(address)
