"""The starts of other servers' data directories, as this node has seen them [RULES L5, M9].

A directory notes each of its starts. One that does not know the last start that was seen here is an
old copy, or a copy that runs twice.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define
from twisted.logger import Logger

from raft.errors import StorageFailed, StorageFull
from raft.formats.start_history import Lives
from raft.node.context import NodeContext
from raft.storage.directory.starts import PeerLives
from raft.transport.greeting import Greeting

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
    noted: PeerLives
    seen: dict[str, tuple[str, Lives]]
    _write: Callable[[PeerLives], None]

    def objection(self, greeting: Greeting) -> str | None:
        """Return why this cannot be the directory that was seen last, or None."""
        incarnation, known = self.seen.get(greeting.server_id, ("", Lives()))
        if incarnation != greeting.incarnation or greeting.lives.go_on_from(known):
            return None
        return (
            f"server {greeting.server_id!r} was last seen at start {known.count} of its data "
            f"directory ({known.names[0]}), and this is start {greeting.lives.count} of one that "
            f"does not know of it: an old copy was put back, or a copy runs twice; {REJOIN}"
        )

    def see(self, greeting: Greeting) -> bool:
        """Remember a start, and note it before its server is answered; False if that fails."""
        if not greeting.lives.count:
            return True
        self.seen[greeting.server_id] = greeting.incarnation, greeting.lives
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
