"""Checks a node's settings for risky choices, and the versions of Quorate and Python."""

from __future__ import annotations

import platform
import sys
from typing import Final

from quorate.doctor.finding import Finding, fine, problem, warning
from quorate.errors import ConfigurationError
from quorate.node.clients.identity_provider import IdentityProvider
from quorate.node.config import NodeConfig, is_loopback
from quorate.node.node import VERSION
from quorate.runtime.transport.address import split_address

ABOUT: Final = "settings"
EVERYWHERE: Final = ("0.0.0.0", "::")  # noqa: S104  looked for, not listened on


def examine_settings(config: NodeConfig) -> list[Finding]:
    """Look at settings that are valid, but not wise."""
    findings = []
    members = len(config.members)
    if members and members % 2 == 0:
        meaning = f"{members} nodes tolerate no more failures than {members - 1}"
        findings.append(warning(ABOUT, meaning, "use an odd number of nodes"))
    if config.tls is None and not is_loopback(config.listen):
        findings.append(
            warning(
                ABOUT,
                f"anyone who can reach {config.listen} can read and change everything",
                "use certificates (tls) instead of insecure",
            )
        )
    findings += _examine_http(config)
    findings += _examine_provider(config) if config.jwt_key else []
    host, _ = split_address(config.address, listens=True)
    if config.join and host in EVERYWHERE:
        meaning = f"other nodes are told to reach this one at {config.address}"
        findings.append(problem(ABOUT, meaning, "set advertise to the address of this machine"))
    return findings or [fine(ABOUT, "they are valid")]


def _examine_provider(config: NodeConfig) -> list[Finding]:
    try:
        IdentityProvider(config)
    except ConfigurationError as error:
        return [problem(ABOUT, str(error), "correct it: a running node keeps its old keys")]
    meaning = "tokens that the identity provider has issued for other services log in too"
    return [] if config.jwt_audience else [warning(ABOUT, meaning, "set jwt_audience")]


def _examine_http(config: NodeConfig) -> list[Finding]:
    """Look whether the HTTP port undoes the TLS of the other ports."""
    if config.tls is None or not config.http or is_loopback(config.http):
        return []
    if config.has_exposed_console:
        meaning = f"without accounts, anyone who can reach {config.http} can change everything"
        return [warning(ABOUT, meaning, 'set console = "login" or http_tls = "mutual"')]
    if config.http_tls == "off" and config.console != "off":
        meaning = f"the console at {config.http} receives passwords and sends data without TLS"
        return [warning(ABOUT, meaning, 'set http_tls = "server" or console = "off"')]
    return []


def examine_program() -> list[Finding]:
    """Look at the versions of Quorate and Python."""
    about, python = "version", platform.python_version()
    if sys.flags.optimize:
        advice = "start it without -O and PYTHONOPTIMIZE"
        return [
            problem(
                about,
                "Python is running with assertions disabled, so a node will refuse to start",
                advice,
            )
        ]
    if sys.version_info.releaselevel != "final":
        meaning = f"Python {python} is a pre-release"
        return [warning(about, meaning, "install a released version")]
    return [fine(about, f"Quorate {VERSION} on Python {python}")]
