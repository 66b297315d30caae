"""Detects a peer whose data directory was copied or rolled back, from what it has shown before.

`KnownStarts` compares start histories (`raft.formats.start_history`), which reveal a copy that
lacks a start that peers have seen. They cannot reveal an old copy from the very last start, or a
copy that runs beside its original. `ClonedDirectories` detects those from the terms that a node has
shown, and from the process that answers at its address.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.core.messages import Message, PreVote, PreVoteResult
from raft.core.server import Server
from raft.errors import StorageFailed, StorageFull
from raft.formats.start_history import StartHistory
from raft.node.context import NodeContext
from raft.storage.directory.starts import PeerStartHistories
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork
from raft.transport.rejections import (
    REJOIN,
    Rejection,
    RejectionKind,
)

REDIAL_SECONDS: Final = 60.0
"""The minimum interval for redialling a node because the same second process has connected."""
REDIAL_GRACE_SECONDS: Final = 5.0
"""How long only the previous process is accepted while its address is being redialled."""


def durable_term(server: Server) -> int:
    """Return the current term if it is durable, or 0, since it may not be shown yet [RULES E1]."""
    return server.current_term if server.hard_state_ticket <= server.saved_ticket else 0


@define(eq=False)
class ClonedDirectories:
    """Remembers, in memory only, the terms and processes of the peers that this node has met."""

    clock: Callable[[], float]
    network: PeerNetwork
    _shown: dict[str, tuple[str, int]] = Factory(dict)
    """By node id: its incarnation, and the highest term that it has shown to be durable."""
    _starts: dict[str, StartHistory] = Factory(dict)
    """By node id: the start history of the process that was accepted last."""
    _redialled: dict[str, tuple[Handshake, float, str]] = Factory(dict)
    """By node id, its last redial: (connected handshake, time, start of the second process)."""

    def heard(self, sender: str, message: Message) -> None:
        """Remember the term of a message, except of pre-votes, whose term is not durable."""
        incarnation, term = self._shown.get(sender, ("", 0))
        if message.term > term and incarnation and not isinstance(message, PreVote | PreVoteResult):
            self._shown[sender] = incarnation, message.term

    def let_in(self, handshake: Handshake) -> None:
        """Remember the incarnation and term of a peer that has been accepted."""
        incarnation, term = self._shown.get(handshake.server_id, ("", 0))
        if incarnation != handshake.incarnation:
            term = 0
        self._shown[handshake.server_id] = handshake.incarnation, max(term, handshake.term)
        self._starts[handshake.server_id] = handshake.start_history

    def rejection_reason(self, handshake: Handshake, remedy: str) -> Rejection | None:
        """Return the reason to refuse a peer, ending in `remedy`, or None [RULES M9].

        A peer is refused if its term is lower than one that it has shown before, or if another
        process with its data directory answers at its address. In the second case, that address may
        be dialled again.
        """
        id = handshake.server_id
        incarnation, term = self._shown.get(id, ("", 0))
        if incarnation == handshake.incarnation and 0 < handshake.term < term:
            if handshake.start_history.names and handshake.start_history == self._starts.get(id):
                # A directory that was put back would have been started again.
                return Rejection(
                    RejectionKind.OTHER,
                    f"this handshake of node {id!r} is of term {handshake.term}, and its process "
                    f"has since reached term {term}; that is harmless after a stall, but if it "
                    "goes on, the node's virtual machine was reverted, so restart the node",
                )
            return Rejection(
                RejectionKind.STALE_DIRECTORY,
                f"node {id!r} had made term {term} durable, but is now at term {handshake.term}: "
                f"an old copy of its data directory was put back; {remedy}",
            )
        if self._answers_elsewhere(handshake):
            self._redial(handshake)
            return Rejection(
                RejectionKind.STALE_DIRECTORY,
                f"another process with the data directory of node {id!r} answers at its address: "
                "unless it was restarted just now, its directory was copied; stop one of the "
                f"two, {remedy}",
            )
        return None

    def _answers_elsewhere(self, handshake: Handshake) -> bool:
        """Return whether a process other than the connecting one answers at the peer's address.

        Two processes with the same data directory could vote twice. The one that answers at the
        node's address is the real node. While the address is being redialled, only that process is
        accepted.
        """
        if not handshake.target:
            # A node that dials names its target, so this is the reply of a node that was dialled.
            return False
        answering = self.network.handshake_of(handshake.server_id)
        if answering is None:
            answering, since, _ = self._redialled.get(handshake.server_id, (None, -math.inf, ""))
            if self.clock() - since >= REDIAL_GRACE_SECONDS:
                return False
        return (
            answering is not None
            and answering.incarnation == handshake.incarnation
            and bool(answering.start_history.names and handshake.start_history.names)
            and answering.start_history.names[0] != handshake.start_history.names[0]
        )

    def _redial(self, handshake: Handshake) -> None:
        """Redial a peer, because the process that answered may have died silently.

        The second process's next attempt is then checked against whichever process answers.
        Redialling on each attempt would keep breaking the first process's connections. It is always
        done for a new start, though, because a host may lose power twice in a minute.
        """
        id, start = handshake.server_id, handshake.start_history.names[0]
        now, answering = self.clock(), self.network.handshake_of(id)
        _, since, looked = self._redialled.get(id, (None, -math.inf, ""))
        if answering is not None and (start != looked or now - since >= REDIAL_SECONDS):
            self._redialled[id] = answering, now, start
            self.network.redial(id)


_log = Logger()


@define(eq=False)
class KnownStarts:
    """The start histories that this node has seen in the handshakes of its peers.

    Attributes:
        noted: the last start of each member, as recorded in this node's data directory.
        seen: the histories of all peers, in memory only.
    """

    context: NodeContext
    noted: PeerStartHistories
    seen: dict[str, tuple[str, StartHistory]]
    _write: Callable[[PeerStartHistories], None]

    def rejection_reason(self, handshake: Handshake) -> Rejection | None:
        """Return the reason to refuse a peer whose history lacks its last known start, or None."""
        incarnation, known = self.seen.get(handshake.server_id, ("", StartHistory()))
        if incarnation != handshake.incarnation or handshake.start_history.go_on_from(known):
            return None
        return Rejection(
            RejectionKind.STALE_DIRECTORY,
            f"node {handshake.server_id!r} was last seen at start {known.count} of its data "
            f"directory ({known.names[0]}), but this is start {handshake.start_history.count} of "
            "a directory without that start: an old copy was put back, or a copy runs twice; "
            f"{REJOIN}",
        )

    def see(self, handshake: Handshake) -> bool:
        """Durably record a peer's start before it is answered. Return False if that fails.

        Only the starts of members are written to disk; see `note`.
        """
        if not handshake.start_history.count:
            return True
        self.seen[handshake.server_id] = handshake.incarnation, handshake.start_history
        return self.note()

    def note(self) -> bool:
        """Durably record the latest known start of each member, unless all are recorded already.

        Returns False if the write failed, which also stops this node. A full disk is only logged.
        Other peers than members are kept in memory only, because they can claim any number of ids.
        """
        members = [member.id for member in self.context.server.configuration.members]
        last = {id: (self.seen[id][0], self.seen[id][1].last) for id in members if id in self.seen}
        if all(self.noted.get(id) == seen for id, seen in last.items()):
            return True
        try:
            self._write(last)
        except StorageFull as error:
            # Votes and reads still need this node, so it keeps the starts in memory [RULES D4].
            _log.warn(
                "{id} could not record the start history of its peers, which is used to detect a "
                "data directory restored from an old copy: {error}. It keeps the history in "
                "memory, and continues",
                id=self.context.id,
                error=error,
            )
        except StorageFailed as error:
            self.context.turns.fail(error)
            return False
        else:
            self.noted = last
        return True
