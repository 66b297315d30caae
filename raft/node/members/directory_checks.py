"""Two processes of one server, or an older disk than it had: found by what it has shown before.

The starts of a directory (`raft.formats.start_history`) tell a copy that was started apart from one
that its peers have seen start later. What they do not tell: an old copy of the very last start, and
a copy of a directory while its server runs on. Here they are recognised by the terms that a server
has shown, and by the process that answers at its address.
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

REDIAL_SECONDS: Final = 60.0
"""If a second process of a server comes, its address is dialled anew, at most this often."""
LOOK_SECONDS: Final = 5.0
"""How long only the process that answered before is let in, while its address is dialled anew."""


def durable_term(server: Server) -> int:
    """Return the current term if it is saved, else 0: it may not be shown yet [RULES E1]."""
    return server.current_term if server.hard_state_ticket <= server.saved_ticket else 0


@define(eq=False)
class ClonedDirectories:
    """What one node remembers of the servers that it has met, as long as it runs."""

    clock: Callable[[], float]
    network: PeerNetwork
    _shown: dict[str, tuple[str, int]] = Factory(dict)
    """Server id -> its incarnation, and the highest term that it has shown: durable before."""
    _looked_for: dict[str, tuple[Handshake, float, str]] = Factory(dict)
    """Server id -> what answered when a second process came, when it was dialled anew, and the
    start of the directory that the second one named."""

    def heard(self, sender: str, message: Message) -> None:
        """Remember the term of a message, unless it is one that nobody has made durable."""
        incarnation, term = self._shown.get(sender, ("", 0))
        if message.term > term and incarnation and not isinstance(message, PreVote | PreVoteResult):
            self._shown[sender] = incarnation, message.term

    def let_in(self, handshake: Handshake) -> None:
        """Remember a server that is let in."""
        incarnation, term = self._shown.get(handshake.server_id, ("", 0))
        if incarnation != handshake.incarnation:
            term = 0
        self._shown[handshake.server_id] = handshake.incarnation, max(term, handshake.term)

    def rejection_reason(self, handshake: Handshake, remedy: str) -> str | None:
        """Return why a server is not let in, or None [RULES M9]; `remedy` ends the text."""
        id = handshake.server_id
        incarnation, term = self._shown.get(id, ("", 0))
        if incarnation == handshake.incarnation and 0 < handshake.term < term:
            return (
                f"server {id!r} had made term {term} durable, and is at term {handshake.term}: an "
                f"old copy of its data directory was put back; {remedy}"
            )
        if self._answers_elsewhere(handshake):
            self._look_again(handshake)
            return (
                f"another process with the data directory of server {id!r} answers at its address:"
                " unless it was started again just now, its directory was copied; stop one of the "
                f"two, {remedy}"
            )
        return None

    def _answers_elsewhere(self, handshake: Handshake) -> bool:
        """Tell whether another process than the one that greets answers at the server's address.

        Two with one data directory would vote twice. The process that answers at the address is
        the server. While the address is dialled anew, only that process is let in.
        """
        if not handshake.target:
            # A server that dials names its target: this is an answer, of the one that was dialled.
            return False
        answering = self.network.handshake_of(handshake.server_id)
        if answering is None:
            answering, since, _ = self._looked_for.get(handshake.server_id, (None, -math.inf, ""))
            if self.clock() - since >= LOOK_SECONDS:
                return False
        return (
            answering is not None
            and answering.incarnation == handshake.incarnation
            and bool(answering.start_history.names and handshake.start_history.names)
            and answering.start_history.names[0] != handshake.start_history.names[0]
        )

    def _look_again(self, handshake: Handshake) -> None:
        """Dial a server anew: the process that answered may have died without a word.

        The other one's next attempt is judged by what answers then. Not with each of its attempts:
        it would cut the connections of the first one for ever. But once for each of its starts: a
        machine may lose power twice in a minute.
        """
        id, start = handshake.server_id, handshake.start_history.names[0]
        now, answering = self.clock(), self.network.handshake_of(id)
        _, since, looked = self._looked_for.get(id, (None, -math.inf, ""))
        if answering is not None and (start != looked or now - since >= REDIAL_SECONDS):
            self._looked_for[id] = answering, now, start
            self.network.redial(id)


_log = Logger()

REJOIN = "remove the member and let it join again with an empty directory"


@define(eq=False)
class KnownStarts:
    """What one node has seen of other servers' starts.

    Attributes:
        noted: of the members, as this node's own directory has it: their last starts alone.
        seen: of all servers, as long as this node runs.
    """

    context: NodeContext
    noted: PeerStartHistories
    seen: dict[str, tuple[str, StartHistory]]
    _write: Callable[[PeerStartHistories], None]

    def rejection_reason(self, handshake: Handshake) -> str | None:
        """Return why this cannot be the directory that was seen last, or None."""
        incarnation, known = self.seen.get(handshake.server_id, ("", StartHistory()))
        if incarnation != handshake.incarnation or handshake.start_history.go_on_from(known):
            return None
        return (
            f"server {handshake.server_id!r} was last seen at start {known.count} of its data "
            f"directory ({known.names[0]}), and this is start {handshake.start_history.count} of one that "
            f"does not know of it: an old copy was put back, or a copy runs twice; {REJOIN}"
        )

    def see(self, handshake: Handshake) -> bool:
        """Remember a start, and note it before its server is answered; False if that fails."""
        if not handshake.start_history.count:
            return True
        self.seen[handshake.server_id] = handshake.incarnation, handshake.start_history
        return self.note()

    def note(self) -> bool:
        """Note the last starts of the members durably, if one is new.

        Returns False if that failed, and this server with it.

        This server may forget everything else in a restart of its own. It notes the members only,
        which are few: others may call themselves anything.
        """
        members = [member.id for member in self.context.server.configuration.members]
        last = {id: (self.seen[id][0], self.seen[id][1].last) for id in members if id in self.seen}
        if all(self.noted.get(id) == seen for id, seen in last.items()):
            return True
        try:
            self._write(last)
        except StorageFull as error:
            # Votes and reads need this server: it remembers as long as it runs [RULES D4].
            _log.warn("{id} noted no starts: {error}", id=self.context.id, error=error)
        except StorageFailed as error:
            self.context.turns.fail(error)
            return False
        else:
            self.noted = last
        return True
