"""Whether clients can reach the leader, which only the nodes that redirect them can notice.

A client that cannot connect to the leader comes back to a follower, again and again. That follower
then dials the leader's client address itself, and reports a failure. The leader believes it only if
no new client arrives either, because a firewall may separate just the nodes' client ports.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from attrs import define
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.errors import NotAppended, NotLeader, PeerRefused, cause_of
from raft.node.context import NodeContext
from raft.transport.client.dialling import dial
from raft.transport.connection import Counters
from raft.transport.tls.node_side import NodeTls

DIAL_SECONDS: Final = 1.5
AGAIN_SECONDS: Final = 5.0
"""How long a follower that has reached the leader does not dial it again."""
RECENT_SECONDS: Final = 3.0
"""A follower reports a failure for this long after it last redirected a client."""
QUIET_SECONDS: Final = RECENT_SECONDS + 1.0
"""The leader believes such a report after this long without a new client."""


@define(eq=False)
class ClientPortCheck:
    """One node's part in the check.

    Attributes:
        counters: those of this node's client port.
        leader_requests: returns how often clients have asked this node for the leader.
        leader_address: returns the leader's client address, or nothing.
    """

    context: NodeContext
    counters: Counters
    leader_requests: Callable[[], int]
    leader_address: Callable[[], str]
    tls: NodeTls | None
    _redirects: int = 0
    _redirected_at: float = -math.inf
    _handshakes: int = 0
    _arrived_at: float = -math.inf
    _failure: tuple[str, str] = ("", "")
    """The address that could not be reached, and why."""
    _not_before: float = 0.0
    _dialling: Deferred[Any] | None = None

    @property
    def failure(self) -> str:
        """Why the clients that this follower redirects cannot reach the leader, or nothing."""
        address, cause = self._failure
        is_recent = self.context.clock() - self._redirected_at < RECENT_SECONDS
        return cause if is_recent and address == self.leader_address() else ""

    @property
    def is_deserted(self) -> bool:
        """Whether no new client has connected to this node lately."""
        is_unchanged = self.counters.connected == self._handshakes
        return is_unchanged and self.context.clock() - self._arrived_at >= QUIET_SECONDS

    def check(self, now: float) -> None:
        """Dial the leader if clients keep being redirected. It is called once a second."""
        if self.counters.connected != self._handshakes:
            self._handshakes, self._arrived_at = self.counters.connected, now
        count = self.counters.errors.get(NotLeader.code, 0) + self.leader_requests()
        if count == self._redirects:
            return
        is_repeated = count > self._redirects + 2 or now - self._redirected_at < RECENT_SECONDS
        self._redirects, self._redirected_at = count, now
        context, address = self.context, self.leader_address()
        is_due = is_repeated and now >= self._not_before and self._dialling is None
        if is_due and address and context.server.leader_id != context.id:
            self._dialling = dial(context.reactor, address, DIAL_SECONDS, tls=self.tls)
            self._dialling.addBoth(self._dialled, address)

    def _dialled(self, result: Any, address: str) -> None:
        self._dialling = None
        if isinstance(result, Failure) and result.check(NotAppended, PeerRefused):
            self._failure = address, cause_of(result.value or NotAppended())
            return
        self._failure, self._not_before = ("", ""), self.context.clock() + AGAIN_SECONDS
        if not isinstance(result, Failure):
            result.close()

    def stop(self) -> None:
        """Give up a connection that is being made."""
        if self._dialling is not None:
            self._dialling.cancel()
