"""Checks a node's TLS files by a handshake in memory, and how long they stay valid."""

from __future__ import annotations

import ssl
import stat
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from quorate.doctor.finding import Finding, State, fine, problem, warning
from quorate.errors import ConfigurationError
from quorate.node.members.peers import names_member
from quorate.protocol.raft import Member
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.certificates import NODE_MARK
from quorate.runtime.transport.tls import TlsConfig, TlsFiles

ABOUT: Final = "certificate"
DAY_SECONDS: Final = 24 * 3600
SOON_DAYS: Final = 30
EXPIRED: Final = 10
NOT_YET_VALID: Final = 9
UNKNOWN_AUTHORITY: Final = (2, 18, 19, 20, 21)
WRONG_PURPOSE: Final = 26
WRONG_NAME: Final = (62, 64)
"""OpenSSL's reasons for refusing a certificate (X509_V_ERR_...)."""


def examine_certificates(tls: TlsConfig, name: str, address: str) -> list[Finding]:
    """Look at the files of the node with this name, which others reach at this address."""
    try:
        files = TlsFiles(tls)
    except ConfigurationError as error:
        return [_unusable(tls, error)]
    host, _ = split_address(address)
    findings = _check_ends(files)
    try:
        files.check(host)
    except ssl.SSLCertVerificationError as error:
        is_told = error.verify_code == EXPIRED and State.PROBLEM in {e.state for e in findings}
        if not is_told:
            findings.append(explain(error, tls.certificate, host))
    except ssl.SSLError as error:
        findings.append(problem(ABOUT, f"{tls.certificate} can't be used: {error}", "replace it"))
    else:
        if not names_member(files.certificate.names, Member(0, name, address)):
            findings.append(_unnamed(tls.certificate, host))
    if not tls.node_mark:
        meaning = "node_mark is not set, so a client's certificate may be able to act as a node"
        advice = (
            f'give all nodes certificates with OU={NODE_MARK}, then set node_mark = "{NODE_MARK}"'
        )
        findings.append(warning("node mark", meaning, advice))
    if Path(tls.key).stat().st_mode & stat.S_IROTH:
        meaning = f"every user on this machine can read {tls.key}, and so impersonate the node"
        findings.append(warning(ABOUT, meaning, f"chmod 600 {tls.key}"))
    return findings


def _check_ends(files: TlsFiles) -> list[Finding]:
    tls, ends = files.config, files.expiries()
    findings = [check_end(ends["node"], tls.certificate)]
    if (authority := check_end(ends["authority"], tls.authority)).advice:
        findings.append(authority)
    if "revocations" in ends and ends["revocations"] < time.time() + DAY_SECONDS:
        meaning = (
            f"a revocation list in {tls.revocations or tls.authority} is due to be replaced on "
            f"{_date(ends['revocations'])}; it is still obeyed, but may lack newer revocations"
        )
        findings.append(warning(ABOUT, meaning, "get the current list from your CA"))
    return findings


def check_end(end: float, where: str) -> Finding:
    """Say when the first certificate of a chain or a file expires. `where` tells people which."""
    days = (end - time.time()) / DAY_SECONDS
    if days < 0:
        return _expired(where, f"expired on {_date(end)}")
    if days < SOON_DAYS:
        meaning = f"{where} expires in {int(days)} days, on {_date(end)}"
        return warning(ABOUT, meaning, "replace the file; the node reloads it without a restart")
    return fine(ABOUT, f"{where} is valid until {_date(end)}")


def explain(error: ssl.SSLCertVerificationError, where: str, host: str) -> Finding:
    """Say why a certificate was refused, and what to do."""
    match error.verify_code:
        case code if code == EXPIRED:
            return _expired(where, "has expired")
        case code if code == NOT_YET_VALID:
            advice = "set the clock of this machine, or issue a new certificate"
            return problem(ABOUT, f"{where} is not valid yet", advice)
        case code if code in UNKNOWN_AUTHORITY:
            return problem(
                ABOUT,
                f"{where} was not signed by the configured certificate authority (CA), so other "
                "nodes reject it",
                "use a certificate from the cluster's CA, or add its issuer to the CA file",
            )
        case code if code in WRONG_NAME:
            return _unnamed(where, host)
        case code if code == WRONG_PURPOSE:
            return problem(
                ABOUT,
                f"{where} is not valid for both server and client authentication, and nodes need "
                "both",
                "issue one with the extended key usages serverAuth and clientAuth",
            )
    return problem(ABOUT, f"{where} is refused: {error.verify_message}", "issue a new one")


def _unusable(tls: TlsConfig, error: ConfigurationError) -> Finding:
    cause = error.__cause__
    if isinstance(cause, ssl.SSLError) and cause.reason == "KEY_VALUES_MISMATCH":
        meaning = f"the key {tls.key} does not match the certificate {tls.certificate}"
        return problem(ABOUT, meaning, "copy both files again, from the same place")
    return problem(ABOUT, str(error), "correct the settings or the files")


def _expired(where: str, how: str) -> Finding:
    return problem(ABOUT, f"{where} {how}, so other nodes reject it", "issue a new one")


def _unnamed(where: str, host: str) -> Finding:
    return problem(
        ABOUT,
        f"{where} is not valid for {host}, the address at which others reach the node, so they "
        "reject it",
        f"issue one that lists {host} as a subject alternative name, without wildcards",
    )


def _date(when: float) -> str:
    return datetime.fromtimestamp(when, UTC).date().isoformat()
