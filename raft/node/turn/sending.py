"""Sends the core's messages to the peers, with the log records that belong to them.

A vote or an acknowledgement promises that something is on disk, so it must wait for the fsync. The
core marks such a message with the *ticket*, or serial number, of the save that it waits for.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from attrs import Factory, define, evolve

from raft.core import messages as ms
from raft.core import outputs as out
from raft.core.roles import Leader
from raft.errors import StorageDamaged
from raft.node.context import NodeContext
from raft.node.log.node_log import NodeLog

MOST_WAITING = 4096
"""The maximum number of messages that wait for an fsync. The oldest are dropped, which is safe."""


@define(eq=False)
class Sending:
    """Sends each message as soon as the save that it depends on is durable."""

    context: NodeContext
    log: NodeLog
    received_bytes: Callable[[str], int]
    """Returns how many bytes of a snapshot have come from the given peer. `Turn` sets it."""
    waiting: deque[out.Send] = Factory(lambda: deque(maxlen=MOST_WAITING))
    """Messages that must not be sent before a save is durable."""

    def carry_out(self, sends: Iterable[out.Send]) -> None:
        """Send the waiting messages whose save is now durable, then send or queue each of `sends`.

        An AppendEntries with entries is dropped if this node no longer leads in its term, or no
        longer has the entries.
        """
        waiting, server, network = self.waiting, self.context.server, self.context.network
        leaving = []
        while waiting and waiting[0].after <= server.saved_ticket:
            leaving.append(waiting.popleft())
        for send in sends:
            (waiting if send.after > server.saved_ticket else leaving).append(send)
        # Followers that keep up all get the same records, so each range is sliced only once.
        sliced: dict[tuple[int, int], bytes | None] = {}
        network.gathers = True
        for send in leaving:
            message, receiver = send.message, send.receiver
            if type(message) is ms.AppendEntries and message.entries.runs:
                if type(server.state) is not Leader or message.term != server.current_term:
                    continue
                wanted = message.entries.start, message.entries.runs[-1].end
                if wanted not in sliced and network.is_connected(receiver):
                    sliced[wanted] = self._read(*wanted)
                if (records := sliced.get(wanted)) is not None:
                    network.send(receiver, message, records)
                continue
            if type(message) is ms.InstallSnapshotResult:
                message = evolve(message, offset_bytes=self.received_bytes(receiver))
            network.send(receiver, message, b"")
        network.flush()

    def _read(self, start: int, end: int) -> bytes | None:
        """Return the records of the entries [start, end), or None if they are gone or damaged."""
        chunks: list[bytes] = []
        reached = start
        try:
            while reached < end:
                reached, chunk = self.log.cache.slice(reached, end, 1 << 30)
                chunks.append(chunk)
        except KeyError:
            return None
        except StorageDamaged as error:
            # Stopping could lose the only intact state, or the majority. Applying does stop.
            self.log.found_damage(error, end)
            return None
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)
