"""What a part of a node may know of it, and how it asks for a turn.

Nothing in here leads to the whole node.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from attrs import Factory, define, field
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from raft.core import events as ev
from raft.core import messages as ms
from raft.core.server import Server
from raft.errors import BadCommand, NodeStopped, RaftError
from raft.interfaces import IStorage, Recovered
from raft.node.settings import NodeSettings
from raft.node.watchdog.calls import MachineCalls
from raft.replica import Replica
from raft.runtime.monotonic_reactor import check_thread
from raft.runtime.rate_limited_log import RateLimitedLog
from raft.transport.handshake import Identity
from raft.transport.wire import SnapshotChunk

_log = Logger()

T = TypeVar("T")


class Network(Protocol):
    """What a turn asks of the transport (`raft.transport.peer.network.PeerNetwork` has more).

    Attributes:
        identity: what this node says of itself.
        gathers: set while more is sent and `flush` follows at once; `flush` ends it.
    """

    identity: Identity
    gathers: bool

    def send(
        self,
        peer: str,
        message: ms.Message,
        records: bytes = b"",
        chunk: SnapshotChunk | None = None,
    ) -> bool:
        """Send, or drop and return False."""

    def flush(self) -> None:
        """Write what was sent in this turn."""

    def is_connected(self, peer: str) -> bool:
        """Tell whether messages to `peer` can be sent."""


@define(eq=False)
class TurnQueue:
    """What the next turn gets, and when it is taken.

    Requests go at once if nothing is under way, and gather until the end of the reactor's turn if
    something is: Nagle's rule (RFC 896), for turns.

    Attributes:
        is_open: whether turns are taken: from the start of the node to its end.
        events: what the next step of the core gets.
        is_due: whether a turn follows already.
        is_held: whether a turn that becomes due waits for `release`, which follows at once.
        is_taking: whether a turn is under way that has yet to flush the answers to clients.
        review_at: the first turn from this time on is a general one, after which all parts of the
            node look at their matters. They do not after an ordinary turn.
        wake_at: a turn is taken by this time, even if nothing happens.
        take: takes a turn; its argument says whether the sockets were read after a stall.
        may_go: tells whether requests wait, and nothing is under way.
        fail: stops the node because of an error: better stopped than wrong.
    """

    reactor: Any
    is_open: bool = False
    events: list[ev.Event] = Factory(list)
    is_due: bool = False
    is_held: bool = False
    is_taking: bool = False
    review_at: float = -math.inf
    wake_at: float = math.inf
    take: Callable[[bool], None] = field(init=False)
    may_go: Callable[[], bool] = bool
    fail: Callable[[BaseException], None] = field(init=False)
    _call: Any = None

    def post(self, event: ev.Event) -> None:
        """Queue an event for the next step."""
        self.events.append(event)
        self.schedule()

    def schedule(self, has_read: bool = False) -> None:
        """Let a turn follow, at the end of this reactor turn at the latest."""
        if not self.is_due and self.is_open:
            self.is_due = True
            if not self.is_held:
                self._call = self.reactor.callLater(0, self._take, has_read)

    def review(self) -> None:
        """Let a general turn follow: something has changed outside the core."""
        self.review_at = -math.inf
        self.schedule()

    def review_by(self, deadline: float) -> None:
        """Let the first turn after `deadline` be a general one."""
        self.review_at = min(self.review_at, deadline)

    def release(self, at_once: bool = True) -> None:
        """End `is_held`. If a turn has become due, take it at once or let it follow."""
        self.is_held = False
        if self.is_due and self._call is None:
            self.is_due = False
            if at_once and self.may_go():
                self.take(False)
            else:
                self.schedule()

    def _take(self, has_read: bool) -> None:
        self._call, self.is_due = None, False
        self.take(has_read)

    def close(self) -> None:
        """Take no more turns."""
        self.is_open = self.is_due = False
        call, self._call = self._call, None
        if call is not None:
            call.cancel()


@define(eq=False)
class Serving:
    """Whether a node serves callers, and why it does not.

    Attributes:
        timeout_seconds: of a call that names no time.
        is_begun: whether the service was started, and not stopped since.
        failure: what stopped the node, or None.
    """

    turns: TurnQueue
    timeout_seconds: float
    is_begun: bool = False
    failure: BaseException | None = None

    @property
    def is_on(self) -> bool:
        """Whether it serves."""
        return self.is_begun and self.turns.is_open

    def refusal(self) -> RaftError:
        """Return why nothing is served."""
        return self.failure if isinstance(self.failure, RaftError) else NodeStopped()

    def check_thread(self) -> None:
        """Raise `WrongThread` unless the caller is in the reactor's thread."""
        check_thread(self.turns.reactor, "A node")

    def seconds_of(self, timeout: float | None) -> float:
        """Return the time that a call may take.

        Raises:
            NodeStopped, NodeFailed: nobody is served.
            BadCommand: `timeout` is no time.
            WrongThread: see `check_thread`.
        """
        check_thread(self.turns.reactor, "A node")
        if not (self.is_begun and self.turns.is_open):
            raise self.refusal()
        if timeout is None:
            return self.timeout_seconds
        if not isinstance(timeout, int | float) or not timeout >= 0:
            raise BadCommand(f"timeout is {timeout!r}; give seconds, 0 or more")
        return timeout

    def call(self, timeout: float | None, begin: Callable[[float], Deferred[T]]) -> Deferred[T]:
        """Let `begin` do what may take `timeout`; fails as `seconds_of` raises."""
        try:
            seconds = self.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        return begin(seconds)

    def run(
        self, timeout: float | None, work: Callable[[float], Coroutine[Any, Any, T]]
    ) -> Deferred[T]:
        """Do as `call`, for a coroutine."""
        return self.call(timeout, lambda seconds: Deferred.fromCoroutine(work(seconds)))


@define(eq=False)
class NodeContext:
    """What a part may know of its node. Read a field each time, and keep no copy of it.

    Attributes:
        server: the core.
        calls: makes every call into the state machine.
        complaints: says once in a while what is wrong with what others send.
    """

    settings: NodeSettings
    reactor: Any
    clock: Callable[[], float]
    server: Server
    storage: IStorage
    replica: Replica
    network: Network
    turns: TurnQueue
    complaints: RateLimitedLog = Factory(
        lambda self: RateLimitedLog(_log, self.clock), takes_self=True
    )
    calls: MachineCalls = Factory(
        lambda self: MachineCalls(self.replica, self.clock), takes_self=True
    )
    id: str = field(init=False, default=Factory(lambda self: self.settings.id, takes_self=True))
    """The server's id."""

    @classmethod
    def recovered(
        cls,
        settings: NodeSettings,
        reactor: Any,
        clock: Callable[[], float],
        found: Recovered,
        rng: random.Random,
        storage: IStorage,
        replica: Replica,
        network: Network,
        turns: TurnQueue,
    ) -> NodeContext:
        """Go on from what `storage` has `found`; the replica holds the snapshot's state already."""
        snapshot = None
        if (meta := found.snapshot) is not None:
            snapshot = (meta.index, meta.term, meta.configuration, meta.configuration_index)
        server = Server.recover(
            id=settings.id,
            options=settings.options,
            rng=rng,
            now=clock(),
            hard_state=found.hard_state,
            snapshot=snapshot,
            first_index=found.first_index,
            prev_term=found.prev_term,
            runs=found.runs,
            configurations=found.configurations,
            applied=(replica.last_applied, replica.last_applied_term),
            incarnation=network.identity.incarnation,
            lost=found.lost,
        )
        return cls(settings, reactor, clock, server, storage, replica, network, turns)

    @property
    def identity(self) -> Identity:
        """What this node says of itself to others."""
        return self.network.identity
