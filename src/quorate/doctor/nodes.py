"""Checks that the nodes of a cluster can be reached, and compares their clocks and versions."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from quorate.doctor.certificates import check_end, explain
from quorate.doctor.data import examine_data
from quorate.doctor.finding import Finding, fine, problem, readable, warning
from quorate.engines.cluster.probe import gossip_at, members_at, probe
from quorate.errors import QuorateError
from quorate.kv.requests import MemberStatus, Status
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials

ABOUT: Final = "nodes"
PROBE_TIMEOUT_SECONDS: Final = 3.0
CLOCK_SECONDS: Final = 1.0
CLOCK_MAX_SECONDS: Final = 60.0
NEARLY_FULL: Final = 0.8


class Answer(msgspec.Struct, frozen=True):
    """What a node told about itself, and how far its clock is ahead of this machine's."""

    status: Status
    ahead_seconds: float
    within_seconds: float
    """How exact `ahead_seconds` is."""
    entry: str
    """The address that was dialed."""


async def examine_nodes(
    addresses: Mapping[str, str],
    tls: TlsConfig | None,
    *,
    own: str = "",
    runs: bool = True,
    empty_id: int | None = None,
    credentials: Credentials | None = None,
) -> list[Finding]:
    """Ask the nodes at these addresses, by name, and all others that they know.

    `own` is the name of the node on this machine, if it has one, and `runs` reports whether to
    expect answers. With accounts, nodes name the others only to those with `credentials`.
    `empty_id` is given if that node has no data: its id, or 0 if it joins and gets one.
    """
    seeds, members = addresses, await _members(addresses, tls, credentials)
    addresses = {each.name: each.address for each in members} or addresses
    others = {name: address for name, address in addresses.items() if runs or name != own}
    # A client may go through other nodes, but a node has to reach each by itself.
    entries = () if own else tuple(seeds.values())
    asked = await asyncio.gather(*(_ask(name, at, tls, entries) for name, at in others.items()))
    findings = [each for found, _ in asked for each in found]
    answers = {
        name: answer for name, (_, answer) in zip(others, asked, strict=True) if answer is not None
    }
    if answers:
        statuses = [answer.status for answer in answers.values()]
        findings += _check_leader(statuses)
        findings += _check_versions(statuses)
        if empty_id is not None:
            node = empty_id or next((each.id for each in members if each.name == own), 0)
            findings += _check_empty(own, node, statuses)
        findings += [_check_clock(name, answer) for name, answer in answers.items()]
        able = [name for name, answer in answers.items() if answer.status.services]
        # A node without a leader may be cut off, and would find everything unavailable.
        if reporter := max(able, key=lambda name: answers[name].status.leader != 0, default=""):
            findings += await examine_data(answers[reporter].entry, tls, credentials)
    elif runs:
        advice = "start the nodes, or check the address"
        findings.append(problem(ABOUT, "no node answers, so the cluster can't be used", advice))
    if own and runs:
        findings += await _ask_about(own, [others[name] for name in answers if name != own], tls)
    return findings


async def _members(
    addresses: Mapping[str, str], tls: TlsConfig | None, credentials: Credentials | None
) -> Sequence[MemberStatus]:
    """Return the members that one of the nodes knows; none if no node tells them."""
    asked = await asyncio.gather(
        *(
            members_at(address, tls=tls, credentials=credentials, patience=PROBE_TIMEOUT_SECONDS)
            for address in addresses.values()
        ),
        return_exceptions=True,
    )
    for answer in asked:
        if not isinstance(answer, BaseException):
            return answer.members
    return ()


def _check_empty(name: str, node: int, statuses: Sequence[Status]) -> list[Finding]:
    if not any(node in status.relied_on for status in statuses):
        return []
    meaning = f"{name} has lost its data, and the others will refuse it: they relied on its votes"
    advice = (
        f"mount its disk, or quorate member remove {name}, add it again and start it with --join"
    )
    return [problem("disk", meaning, advice)]


async def _ask(
    name: str, address: str, tls: TlsConfig | None, entries: Sequence[str]
) -> tuple[list[Finding], Answer | None]:
    """Connect to a node, directly or else through one of the `entries`, and ask how it is."""
    where = address if name == address else f"{name} at {address}"
    try:
        end = await _connect(address, tls)
        answer = await _answer(address, address, tls)
    except (QuorateError, OSError) as error:
        for entry in entries if address not in entries else ():
            with suppress(QuorateError):
                answer = await _answer(address, entry, tls)
                if answer.status.name == name:
                    return [_check_health(f"{where} (through {entry})", answer.status)], answer
        return [_unreachable(where, address, error)], None
    findings = [_check_health(where, answer.status)]
    # One that is good for long is not worth a line for each node.
    if end is not None and (expiry := check_end(end, f"that of {where}")).advice:
        findings.append(expiry)
    return findings, answer


async def _answer(address: str, entry: str, tls: TlsConfig | None) -> Answer:
    start, clock = time.perf_counter(), time.time()
    patience = PROBE_TIMEOUT_SECONDS * (1 if entry == address else 2)  # two handshakes
    status = await probe(entry, 0, tls=tls, wanted=address, patience=patience)
    took = time.perf_counter() - start
    ahead = status.time_ms / 1000 - clock - took / 2 if status.time_ms else 0.0
    return Answer(status, ahead, took / 2, entry)


async def _connect(address: str, tls: TlsConfig | None) -> float | None:
    """Connect as a client does, and return when the chain that the node uses expires, if any.

    Raises OSError. `probe` does not tell why it could not connect.
    """
    host, port = split_address(address)
    context = tls.client_context() if tls else None
    async with asyncio.timeout(PROBE_TIMEOUT_SECONDS):
        _, writer = await asyncio.open_connection(host, port, ssl=context)
    secured = writer.get_extra_info("ssl_object")
    writer.transport.abort()
    return min(each.ends for each in secured.chain.certificates) if secured else None


def _unreachable(where: str, address: str, error: QuorateError | OSError) -> Finding:
    host, port = split_address(address)
    if isinstance(error, ssl.SSLCertVerificationError):
        return explain(error, f"that of {where}", host)
    if isinstance(error, ssl.SSLError | ConnectionResetError):
        meaning = f"{where} and this side disagree about using TLS"
        return problem(ABOUT, meaning, "give all nodes and clients certificates, or none of them")
    if isinstance(error, socket.gaierror):
        meaning = f"the host name of {where} can't be resolved here"
        return problem(ABOUT, meaning, "correct the address or the name server")
    if isinstance(error, ConnectionRefusedError):
        meaning = f"nothing is listening for {where}"
        return warning(ABOUT, meaning, "start that node, and make it listen at this address")
    if isinstance(error, TimeoutError):
        advice = f"start that machine, and open port {port} (TCP) in the firewalls"
        return problem(ABOUT, f"there is no response from {where}", advice)
    # Our own errors end with what to do.
    meaning, _, advice = str(error).rpartition(": ")
    return problem(ABOUT, meaning or str(error), advice if meaning else "look at that node's log")


def _check_health(where: str, status: Status) -> Finding:
    if not status.healthy:
        advice = "free space on the disk, or replace it"
        fault = status.fault or "its disk is full or has failed"
        return problem(ABOUT, f"{where} is not healthy, as {fault}", advice)
    if 0 < NEARLY_FULL * status.quota_bytes <= status.store_bytes:
        share = 100 * status.store_bytes // status.quota_bytes
        return warning(
            ABOUT,
            f"the store of {where} has {readable(status.store_bytes)}, {share} % of its limit",
            "delete keys, or raise quota_bytes on all nodes",
        )
    return fine(ABOUT, f"{where} works")


def _check_leader(statuses: Sequence[Status]) -> list[Finding]:
    if any(status.leader for status in statuses):
        return []
    advice = (
        "start more of the nodes, until a majority is running. If their addresses have changed, "
        "start each with all new addresses in --peers"
    )
    return [problem(ABOUT, "there is no leader, so nothing can be written", advice)]


def _check_versions(statuses: Sequence[Status]) -> list[Finding]:
    versions = {status.name: status.version for status in statuses}
    if len(set(versions.values())) == 1:
        return [fine("version", f"all nodes that answered run {statuses[0].version}")]
    listed = ", ".join(f"{name} has {version}" for name, version in sorted(versions.items()))
    return [warning("version", listed, "upgrade all nodes to the newest of these versions")]


def _check_clock(name: str, answer: Answer) -> Finding:
    seconds = abs(answer.ahead_seconds) - answer.within_seconds
    side = "ahead of" if answer.ahead_seconds > 0 else "behind"
    meaning = f"the clock of {name} is {abs(answer.ahead_seconds):.3g} s {side} this machine's"
    advice = "synchronise both, for example with chrony"
    if seconds >= CLOCK_MAX_SECONDS:
        return problem("clock", meaning, advice)
    if seconds >= CLOCK_SECONDS:
        return warning("clock", meaning, advice)
    return fine("clock", f"the clock of {name} agrees with this machine's")


async def _ask_about(own: str, others: Sequence[str], tls: TlsConfig | None) -> list[Finding]:
    """Ask the other nodes whether they reach the one on this machine."""
    asked = await asyncio.gather(
        *(gossip_at(address, tls=tls) for address in others), return_exceptions=True
    )
    for address, answer in zip(others, asked, strict=True):
        if isinstance(answer, BaseException):
            continue
        for member in answer.members:
            if member.name == own and member.state in ("suspect", "dead"):
                _, port = split_address(member.address)
                return [
                    problem(
                        ABOUT,
                        f"the node at {address} can't reach this one at {member.address}",
                        f"open port {port} (TCP) in this machine's firewall, and check advertise",
                    )
                ]
    return []
