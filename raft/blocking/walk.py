"""Asking node after node, until one answers or the time is over."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from raft.blocking.channel import Arguments, Channel, number, text
from raft.blocking.sockets import Sockets, unreachable
from raft.client.route import FoundCluster, RetryPauses, Route
from raft.codec import COMMAND_LIMIT_BYTES
from raft.errors import (
    BadConfiguration,
    ElectionInProgress,
    NodeFailed,
    NotAppended,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    PeerRefused,
    RaftError,
    StorageFull,
    Timeout,
)
from raft.transport.endpoints import parse_dial
from raft.transport.retry_rules import Meaning, meaning

PROTOCOL_VERSION: Final = 1
REST_SECONDS: Final = 0.25
"""The shortest pause after a node has said that it has too much to do."""

Answer = TypeVar("Answer")
Step = Callable[[Channel, float], Answer]
"""Asks one node, within a number of seconds."""


class Walk:
    """Keeps the connection that answered last, and finds another node when that one fails.

    Attributes:
        kept: that connection, or None.
        seen: the highest index in an answer of the present cluster.
    """

    def __init__(
        self, addresses: Sequence[str], sockets: Sockets, seconds: float, hello: Arguments
    ) -> None:
        """Begin at `addresses`. A node must answer a connect and `hello` within `seconds`."""
        self.kept: Channel | None = None
        self.seen = 0
        self._sockets = sockets
        self._connect_seconds = seconds
        self._hello = {"version": PROTOCOL_VERSION, "server_id": "", "incarnation": "", **hello}
        self._route = Route(addresses, lambda address: parse_dial(address).text)
        self._found = FoundCluster()
        self._chance = random.SystemRandom()

    def close(self) -> None:
        """Close the connection."""
        if self.kept is not None:
            self.kept.close()
            self.kept = None

    def dial(self, address: str, seconds: float) -> Channel:
        """Return a new connection to a node of the right cluster; see `Sockets.connect`."""
        seconds = min(seconds, self._connect_seconds)
        channel = Channel(address, self._sockets.connect(address, seconds))
        try:
            said = channel.ask("Hello", {"role": "client", **self._hello}, seconds)
            if number(said, b"version") > PROTOCOL_VERSION:
                raise PeerRefused(f"{address} speaks a newer protocol: upgrade the client")
            if self._found.meet(text(said, b"cluster_id"), number(said, b"recovered_at")):
                self.seen = 0
            channel.server_id = text(said, b"server_id")
            channel.command_bytes = number(said, b"command_bytes") or COMMAND_LIMIT_BYTES
        except RaftError as error:
            channel.close()
            if isinstance(error.__cause__, OSError):
                raise unreachable(address, error.__cause__) from None
            if isinstance(error, OutcomeUnknown | Timeout):
                raise NotAppended(*error.args) from None
            raise
        return channel

    def ask(self, step: Step[Answer], deadline: float, repeats: bool = True) -> Answer:
        """Take `step` at the node that answered last, then at others.

        Unless it `repeats`, it is taken again only after a node that has definitely done nothing.

        Raises:
            Timeout: the time is over; its cause is the last error.
            RaftError: a node's final answer.
        """
        route, pauses = self._route, RetryPauses(self._chance)
        route.new_round()
        last: RaftError | None = None
        while (left := deadline - time.monotonic()) > 0:
            try:
                channel = self._next(left)
            except (NotAppended, PeerRefused, BadConfiguration) as error:
                # A node that is down tells less than one that has answered.
                if not isinstance(error, NotAppended) or last is None:
                    last = error
                continue
            if channel is None:
                route.new_round()
                _pause(pauses.next(), deadline)
                continue
            try:
                if not repeats and not channel.serves:
                    self._try_out(channel, left)
                return step(channel, max(deadline - time.monotonic(), 0.001))
            except RaftError as error:
                what = meaning(error)
                if what is not Meaning.AGAIN and not (repeats and what is Meaning.DOUBT):
                    raise
                last = error
                self._refused(error, channel, deadline)
        why = f"; the last one: {last}" if last else ""
        raise Timeout(False, f"definitely not applied: no node gave an answer{why}") from last

    def leader(self, channel: Channel, seconds: float) -> tuple[str, str]:
        """Return the id and the address of the leader that a node knows."""
        box = channel.ask("Leader", {}, min(seconds, self._connect_seconds))
        leader, address = text(box, b"leader"), text(box, b"address")
        if not leader:
            raise NotLeader(None, address) if address else ElectionInProgress()
        channel.serves = True
        return leader, address

    def require_leader(self, channel: Channel, seconds: float) -> None:
        """Raise `NotLeader` at a follower: one with a full disk would never answer a read."""
        if not channel.leads:
            leader, address = self.leader(channel, seconds)
            if address and leader != channel.server_id:
                raise NotLeader(leader, address)
            channel.leads = True

    def _try_out(self, channel: Channel, seconds: float) -> None:
        """Keep what is sent only once from a node that has failed: its error promises nothing."""
        try:
            self.leader(channel, seconds)
        except (NodeFailed, OutcomeUnknown, Timeout) as error:
            raise NotAppended(*error.args) from None

    def _next(self, seconds: float) -> Channel | None:
        if self.kept is None or not self.kept.usable:
            self.close()
            if address := self._route.next():
                self.kept = self.dial(address, seconds)
        return self.kept

    def _refused(self, error: RaftError, channel: Channel, deadline: float) -> None:
        channel.leads = False
        if isinstance(error, Overloaded | StorageFull) or (
            isinstance(error, Timeout) and channel.usable
        ):
            _pause(self._chance.uniform(REST_SECONDS, 2 * REST_SECONDS), deadline)
            return
        self.close()
        self._route.visited(channel.address)
        if isinstance(error, NotLeader) and error.address:
            self._route.hint(error.address)


def _pause(seconds: float, deadline: float) -> None:
    time.sleep(max(0.0, min(seconds, deadline - time.monotonic())))
