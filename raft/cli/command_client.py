"""The client of a command that makes a few writes, and then ends."""

from __future__ import annotations

from raft.blocking import BlockingClient, batches
from raft.blocking.channel import Channel
from raft.blocking.connections import run
from raft.call_values import Indexed
from raft.client.links import Remaining
from raft.errors import Overloaded, Refused, StorageFull


class CommandClient(BlockingClient):
    """Writes in a session, so that it can retry, or without one if the cluster has none to give.

    An operator must be able to write while applications have taken all sessions, or while a full
    disk leaves room only for deletions.
    """

    def _write(self, command: object, timeout: float | None, indexed: bool) -> Indexed:
        payload, state = self._codec.encode(command), self._state

        async def open_session(channel: Channel, seconds: float) -> bool:
            try:
                await state.writes.open_at(channel, seconds)
            except (Overloaded, StorageFull, Refused):
                return False
            return True

        async def gets_session(remaining: Remaining) -> bool:
            step = batches.with_backoff(state.channels, open_session)
            return await state.channels.search.ask(step, remaining)

        with self._time(timeout, "write") as remaining:
            if state.writes.session or run(gets_session(remaining)):
                return state.writes.write(payload, indexed, remaining)
            return run(batches.write_without_session(state.channels, payload, indexed, remaining))
