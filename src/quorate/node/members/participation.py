"""Decides whether a node takes part in its cluster, and stops one that must not.

It applies the rules of `admission` to a node with an empty disk, and those of `lineage` to every
other node that this one meets.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from typing import Final

from quorate.errors import MembershipRefused
from quorate.node.config import NodeConfig
from quorate.node.disk.identity import (
    FILE,
    Identity,
)
from quorate.node.disk.json_files import COPY
from quorate.node.members.admission import (
    Admission,
    AdmissionInfo,
    CountedVoters,
    is_empty,
)
from quorate.node.members.lineage import UNNAMED, Lineage, different_histories, second_history
from quorate.node.start_errors import directory_error
from quorate.protocol.raft import Member, Raft
from quorate.runtime.ports import Ports
from quorate.runtime.transport.handshake import (
    Origin,
    Refusal,
    RefusalCode,
)
from quorate.runtime.transport.peer_links import PeerLinks

HEAR_SECONDS: Final = 0.02
"""How often a node with an empty disk looks whether the others answered or can't be reached."""

logger = logging.getLogger("quorate.node")


class Participation:
    """The part of one node in its cluster. `fail` stops the node. Set `links` before `begin`."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        ports: Ports,
        raft: Raft,
        *,
        others: Collection[int],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._config = config
        self._identity = identity
        self._files = ports.files
        self._raft = raft
        self._fail = fail
        self.links: PeerLinks
        self.on_admitted: Callable[[], None] = lambda: None
        """Called once, when the node may vote and take entries."""
        self.relied_on = CountedVoters(ports.files, config.data_dir)
        self.lineage = Lineage(ports, config.data_dir, raft, had_data=bool(self.relied_on))
        self._admission: Admission | None = None
        self._hearing: asyncio.TimerHandle | None = None
        self._has_begun = False
        if others and is_empty(raft):
            self._admission = Admission(others)
        elif is_empty(raft):
            self.lineage.begin()

    @property
    def is_waiting(self) -> bool:
        """Whether the node has an empty disk, and still asks the others if it may take part."""
        return self._admission is not None

    def members(self) -> tuple[Member, ...]:
        """Return the members that the log has, or else those that the node was notified of."""
        return self._raft.configuration.members or self._identity.contacts

    def named(self, node: int) -> str:
        """Return a node's name and address, for messages."""
        member = next((each for each in self.members() if each.id == node), None)
        return f"node {node:x}" if member is None else f"{member.name} at {member.address}"

    def heard(self, node: int, known: AdmissionInfo) -> None:
        """Note what another member has answered to this node's hello."""
        if self._admission is not None:
            self._admission.heard(node, known)
            if self._has_begun:
                self.begin()

    def close(self) -> None:
        """Stop the timer."""
        if self._hearing is not None:
            self._hearing.cancel()

    def check_history(
        self, node: int, origin: Origin | None, known: AdmissionInfo | None = None
    ) -> Refusal | None:
        """Refuse a node of another history, and stop if this one's is the younger.

        `known` is what the node has answered, if this one has connected to it.
        """
        if origin is not None:
            fits = self.lineage.meet(node, origin)
        else:
            founded = self._identity.configuration.member(node) is not None
            has_none = known is not None and AdmissionInfo.EMPTY in known
            fits = self.lineage.meet_older_release(node, founded=founded, is_empty=has_none)
        if fits:
            if self._admission is not None and origin is not None and not origin.is_empty:
                self._admission.has_met_entries = True
            return None
        name, other = self._config.name, self.named(node)
        # The hello of an older release does not show whether it has any history.
        is_certain = origin is not None or known is not None
        if is_certain and self.lineage.yields_to(origin or UNNAMED):
            self._fail(second_history(name, other))
        return Refusal(RefusalCode.CLUSTER, different_histories(name, other))

    def begin(self) -> None:
        """Take part in elections and the log, unless the others have to be asked first."""
        self._has_begun = True
        if self._admission is not None:
            if self._admission.forgot:
                self._refuse_to_forget()
                return
            if not self._admission.granted:
                names = {each.id: each.name for each in self.members()}
                logger.info(
                    "%s has an empty data directory, and can't vote until it hears from %s",
                    self._config.name,
                    ", ".join(names.get(each, f"{each:x}") for each in self._admission.missing),
                )
                return
            if not all(map(self.links.trouble, self._admission.missing)):
                # A member that runs may know that this one had data. So hear it before, or that it
                # can't be reached.
                self._hear_more()
                return
            try:
                if self.lineage.begin():
                    self.links.reconnect()
            except OSError as error:
                self._fail(directory_error(self._config.data_dir, error))
                return
            self._admission = None
        self.on_admitted()

    def refuse_old_copy(self) -> None:
        """Stop the node, because its disk lacks entries that it has acknowledged."""
        self._fail(
            MembershipRefused(
                f"{self._config.name} is missing writes that it has acknowledged: "
                f"{self._config.data_dir} is an older copy of its data. Move it aside, and keep "
                "it until quorate status shows that all data is available. "
                f"{self._how_to_come_back()}"
            )
        )

    def _how_to_come_back(self) -> str:
        name, address = self._config.name, self._config.address
        return (
            f"{name} can rejoin as a new member: quorate member remove {name}; quorate member add "
            f"{name} {address}; start it with --join instead of --peers; quorate member promote "
            f"{name}"
        )

    def _hear_more(self) -> None:
        if self._hearing is not None:
            self._hearing.cancel()

        def go_on() -> None:
            if self._admission is not None:
                self.begin()

        self._hearing = asyncio.get_running_loop().call_later(HEAR_SECONDS, go_on)

    def _refuse_to_forget(self) -> None:
        # Otherwise the next start would continue with this identity, also with --join.
        for name in (FILE, FILE + COPY):
            self._files.remove(f"{self._config.data_dir}/{name}")
        self._fail(
            MembershipRefused(
                f"{self._config.name} has lost its data: {self._config.data_dir} is empty, but the "
                f"others relied on its votes and its copies. {self._how_to_come_back()}"
            )
        )
