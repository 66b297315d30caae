"""Passes administrative requests on to other members, for a client that reaches only this node.

With the setting `forward`, a request that needs the leader goes to the leader, and a request with
the key `to` goes to that member. Each is passed on once at most. With TLS it names its caller, whom
the member authorizes again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, define, field
from twisted.internet.defer import CancelledError, Deferred

from raft.errors import (
    ElectionInProgress,
    NotAppended,
    NotFound,
    NotLeader,
    RaftError,
    Timeout,
    cause_of,
)
from raft.node.context import NodeContext
from raft.security.names import Principal
from raft.transport.attempts import attempt_seconds
from raft.transport.boxes import Box, encode_box, pair
from raft.transport.client.dialling import dial
from raft.transport.client.overlapping_dials import OverlappingDials
from raft.transport.client.protocol import ClientConnection
from raft.transport.commands import Question
from raft.transport.tls.node_side import NodeTls

DIAL_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 5.0
"""An unused connection is closed after one or two such intervals."""
LONGEST_SECONDS: Final = 600.0
"""The timeout of a request that states none, such as a snapshot."""
GRACE_SECONDS: Final = 0.5


@define(eq=False)
class Relay:
    """Decides which requests another member must answer, and exchanges them with that member.

    Attributes:
        client_address: returns a member's client address, or "" if it has none.
    """

    context: NodeContext
    client_address: Callable[[str], str]
    tls: NodeTls | None
    _dials: OverlappingDials = field(init=False)
    _connections: dict[str, ClientConnection] = Factory(dict)
    _retired: list[ClientConnection] = Factory(list)
    """Connections that take no new requests, and are closed when their last one has ended."""
    _used: set[str] = Factory(set)
    _timer: Any = None

    def __attrs_post_init__(self) -> None:
        """Dial nothing until a request needs it."""
        self._dials = OverlappingDials(self.context.reactor, DIAL_SECONDS)

    def pass_on(
        self, request: type[Question], box: Box, seconds: float, caller: Principal | None
    ) -> Deferred[Box] | None:
        """Fire with another member's response, or return None if this node is to answer.

        Raises:
            NotAppended: the request is for another member, and this node may not pass it on.
        """
        context = self.context
        named = box.get(b"to", b"").decode(errors="replace")
        member = named or (request.needs_leader and context.server.leader_id)
        if not member or member == context.id:
            return None
        if context.settings.forward and context.turns.is_open and b"relayed" not in box:
            seconds = seconds if b"timeout_ms" in box else LONGEST_SECONDS
            return Deferred.fromCoroutine(self._ask(member, request, box, seconds, caller))
        if named:
            raise NotAppended(f"the request is for {named}, but it has reached {context.id}")
        return None

    async def _ask(
        self,
        member: str,
        request: type[Question],
        box: Box,
        seconds: float,
        caller: Principal | None,
    ) -> Box:
        context, address = self.context, self.client_address(member)
        deadline, is_named = context.clock() + seconds, b"to" in box
        longest = attempt_seconds(0, DIAL_SECONDS) if is_named else DIAL_SECONDS
        try:
            if not address:
                raise NotFound(f"{context.id} knows no client address of {member}")
            connection = await self._connection(address, min(longest, 0.6 * seconds))
        except (RaftError, CancelledError) as error:
            if is_named:
                cause = f"{context.id} cannot pass the request on to {member}: {cause_of(error)}"
                raise NotAppended(cause) from error
            # The client may be able to reach the leader, although this node is not.
            raise NotLeader(member, address) from error
        left = max(0.001, deadline - context.clock())
        if self.tls is not None:
            connection.caller_pair = pair(b"caller", str(caller or self.tls.principal).encode())
        body = _relayed(request, box, member, left)
        try:
            response: Box = await connection.ask(
                [body], dict, request.changes, left + GRACE_SECONDS
            )
        except NotLeader as error:
            # The client could not follow the redirect, so it should ask this node again.
            raise error if is_named else ElectionInProgress() from None
        except Timeout:
            # It may lead nowhere, so the next request gets a new one.
            if self._connections.get(address) is connection:
                self._retired.append(self._connections.pop(address))
            raise
        finally:
            if connection in self._retired and not connection.outstanding:
                self._retired.remove(connection)
                connection.close()
        del response[b"_answer"]
        return response

    async def _connection(self, address: str, seconds: float) -> ClientConnection:
        self._used.add(address)
        if not self._is_connected(address):
            made = await self._dials.connect(address, seconds, self._dial)
            if self._is_connected(address):
                made.close()
            else:
                self._connections[address] = made
        if self._timer is None:
            self._timer = self.context.reactor.callLater(IDLE_SECONDS, self._close_unused)
        return self._connections[address]

    def _is_connected(self, address: str) -> bool:
        return address in self._connections and self._connections[address].is_open

    def _dial(self, address: str, seconds: float) -> Deferred[ClientConnection]:
        return dial(self.context.reactor, address, seconds, tls=self.tls)

    def _close_unused(self) -> None:
        used, self._used, self._timer = self._used, set(), None
        for address, connection in list(self._connections.items()):
            if address not in used and not connection.outstanding:
                self._connections.pop(address).close()
        if self._connections:
            self._timer = self.context.reactor.callLater(IDLE_SECONDS, self._close_unused)

    def close(self) -> None:
        """Close all connections, which fails the requests that are still pending."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._dials.close()
        while self._connections:
            self._connections.popitem()[1].close()
        while self._retired:
            self._retired.pop().close()


def _relayed(request: type[Question], box: Box, member: str, seconds: float) -> bytes:
    """Return the request for `member`, with only the declared arguments and so without a token."""
    declared = {name for name, _ in request.arguments}
    pairs = {key: value for key, value in box.items() if key.partition(b".")[0] in declared}
    if b"timeout_ms" in pairs:
        pairs[b"timeout_ms"] = b"%d" % max(1, 1000 * seconds)
    pairs |= {b"to": member.encode(), b"relayed": b"True"}
    return encode_box([(b"_command", request.commandName), *pairs.items()])
