"""Detects that clients cannot reach the leader, although its peers can.

The leader cannot notice this, but a follower can: it redirects the same clients again and again.
That follower then dials the leader's client address itself, and reports a failure. But a firewall
may block the client ports only between the nodes. To rule that out, the follower checks that it can
reach a third member's client port. In addition, the leader ignores the report while new clients are
still connecting to it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from attrs import define
from twisted.internet.defer import CancelledError, Deferred

from raft.errors import NotAppended, NotLeader, PeerRefused, RaftError, cause_of
from raft.node.context import NodeContext
from raft.transport.client.dialling import dial
from raft.transport.connection import Counters
from raft.transport.endpoints import parse_dial
from raft.transport.tls.node_side import NodeTls

DIAL_SECONDS: Final = 1.5
LOOKUP_SECONDS: Final = 11.0
"""The further time for a host name: a resolver waits 5 s for each of two dead name servers."""
AGAIN_SECONDS: Final = 5.0
"""After a follower has reached the leader, it waits this long before it dials again."""
RECENT_SECONDS: Final = 3.0
"""A follower reports a failure for this long after it last redirected a client."""
QUIET_SECONDS: Final = RECENT_SECONDS + 1.0
"""The leader trusts such a report after this long without a new client."""
RETRIES: Final = 3
"""This many redirects between two checks indicate a retrying client rather than a monitor."""


@define(eq=False)
class ClientPortCheck:
    """Checks the leader's client port: by dialling it on a follower, and passively on the leader.

    Attributes:
        counters: the counters of this node's client port.
        arrivals: returns how many clients have reached that port. Clients over the connection limit
            count too: a transfer would not help them, since the next leader would be as full.
        failed_forwards: returns how often this node could not connect to forward a request.
        leader_address: returns the leader's client address, or "".
        is_conclusive: whether this node reached a third member's port after the leader's had
            failed, or has no third member to dial.
    """

    context: NodeContext
    counters: Counters
    arrivals: Callable[[], int]
    failed_forwards: Callable[[], int]
    leader_address: Callable[[], str]
    tls: NodeTls | None
    is_conclusive: bool = False
    _redirects: int = 0
    _forwards: int = 0
    _redirected_at: float = -math.inf
    _retried_at: float = -math.inf
    _forwarded_at: float = -math.inf
    _arrival_count: int = 0
    _commit_index: int = 0
    _arrived_at: float = -math.inf
    _committed_at: float = -math.inf
    _checked_at: float = math.inf
    _failure: tuple[str, str] = ("", "")
    """The address that could not be reached, and why."""
    _not_before: float = 0.0
    _dialling: Deferred[Any] | None = None

    @property
    def failure(self) -> str:
        """Why clients that this follower redirects cannot reach the leader, or "".

        It is "" unless a dial has failed and clients were redirected recently.
        """
        return self._failure_since(self._redirected_at if self.is_conclusive else self._retried_at)

    @property
    def forwarding_failure(self) -> str:
        """Why the requests that this follower forwards do not reach the leader, or ""."""
        return self._failure_since(self._forwarded_at)

    def _failure_since(self, moment: float) -> str:
        address, cause = self._failure
        is_recent = self.context.clock() - min(moment, self._checked_at) < RECENT_SECONDS
        return cause if is_recent and address == self.leader_address() else ""

    def is_deserted(self, is_conclusive: bool) -> bool:
        """Return whether clients seem unable to reach this node: none has connected recently.

        Unless a follower's report of the problem `is_conclusive`, it is also required that nothing
        was committed recently.
        """
        since = self._arrived_at if is_conclusive else max(self._arrived_at, self._committed_at)
        now = self.context.clock()
        # A node that has stalled has not seen the clients that are waiting for it.
        is_awake = now - self._checked_at < RECENT_SECONDS
        is_unchanged = self.arrivals() == self._arrival_count
        return is_awake and is_unchanged and now - since >= QUIET_SECONDS

    def check(self, now: float) -> None:
        """Dial the leader if clients keep being redirected. Call this once per second."""
        context, counters = self.context, self.counters
        if has_stalled := now - self._checked_at >= RECENT_SECONDS:
            # This node has stalled, so a dial that timed out proves nothing. The leader may also
            # have been in the same slow call.
            self.stop()
            self._failure = "", ""
        if (arrivals := self.arrivals()) != self._arrival_count or has_stalled:
            self._arrival_count, self._arrived_at = arrivals, now
        if context.server.commit_index != self._commit_index:
            self._commit_index, self._committed_at = context.server.commit_index, now
        if (forwards := self.failed_forwards()) != self._forwards:
            self._forwards, self._forwarded_at = forwards, now
        self._checked_at = now
        count = counters.errors.get(NotLeader.code, 0) + counters.leader_searches + forwards
        if count == self._redirects:
            return
        if count >= self._redirects + RETRIES:
            self._retried_at = now
        is_repeated = now - max(self._redirected_at, self._retried_at) < RECENT_SECONDS
        self._redirects, self._redirected_at, address = count, now, self.leader_address()
        is_due = is_repeated and now >= self._not_before and self._dialling is None
        if is_due and address and context.server.leader_id != context.id:
            dialling = Deferred.fromCoroutine(self._dial_members(address))
            self._dialling = None if dialling.called else dialling

    async def _dial_members(self, address: str) -> None:
        server, network = self.context.server, self.context.network
        connected = (each for each in server.configuration.members if network.is_connected(each.id))
        named = map(self.context.client_address, connected)
        others = [each for each in named if each not in ("", address)]
        try:
            if not (cause := await self.dial(address)):
                self._not_before = self.context.clock() + AGAIN_SECONDS
            elif self._failure[0] != address or not self.is_conclusive:
                self.is_conclusive = not others or not await self.dial(others[0])
            self._failure = address, cause
        except CancelledError:
            pass
        finally:
            self._dialling = None

    async def dial(self, address: str) -> str:
        """Return why the client port at `address` cannot be reached, or "" if it can."""
        try:
            seconds = DIAL_SECONDS + LOOKUP_SECONDS * parse_dial(address).has_host_name
            (await dial(self.context.reactor, address, seconds, tls=self.tls)).close()
        except RaftError as error:
            return cause_of(error) if isinstance(error, NotAppended | PeerRefused) else ""
        return ""

    def stop(self) -> None:
        """Cancel the connection attempt, if there is one."""
        if self._dialling is not None:
            self._dialling.cancel()
