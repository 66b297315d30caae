"""`RaftService`: one node of a cluster, as a Twisted service.

    node = RaftService(NodeSettings(...), MyMachine())
    node.setServiceParent(application)
    ...
    result = await node.write(command)
    answer = await node.read(query)

Nothing is opened before `startService`: the lock, the threads and the ports belong to
the process that runs, not to the one that only reads its configuration.

What its calls promise stands in the rooms of `raft.node` that it is made of. `raft.node.assembly`
makes the parts; this module begins and ends their life.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, fail, succeed
from twisted.internet.interfaces import IListeningPort
from twisted.logger import Logger

from raft.clock import elapsed_seconds
from raft.codec import Codec, codec_of
from raft.core import outputs as out
from raft.errors import Diverged, NodeStopped, RaftError
from raft.interfaces import IStorage
from raft.node.assembly import Assembly, StorageFactory
from raft.node.callers.http_calls import HttpCalls
from raft.node.context import Serving, TurnQueue
from raft.node.health.divergence import Judgement
from raft.node.health.observers import Observer, Observers, ServingEnded
from raft.node.log.entries import entry_at
from raft.node.requests.waiters import Waiters, following
from raft.node.settings import NodeSettings, check_settings
from raft.node.status import status_of, stopped_status
from raft.node.watchdog.calls import MachineCalls, Watchdog
from raft.ops.histogram import Histogram
from raft.ops.process_usage import out_of_memory
from raft.replica import Replica
from raft.runtime.monotonic_reactor import MonotonicReactor, monotonic_reactor
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.divergence import Divergence
from raft.storage.files import RealFiles
from raft.storage.reserve import ReservedFiles
from raft.storage.wal.log import WriteAheadLog
from raft.transport.ports import address_of, at_once
from raft.transport.tls.node_side import NodeTls

if TYPE_CHECKING:
    from raft.ops.api.server import Api
    from raft.ops.http import OpsDoor

_log = Logger()

STOP_SECONDS = 1.0
"""How long a stop waits for the leadership to be handed over, and then for results."""
CLOSE_SECONDS = 10.0
"""How long it then waits for the disk."""

DirectoryOpener = Callable[[str, str, str], DataDirectory]
"""Opens the data directory at a path, for a server's id and a cluster's; see `DataDirectory`."""


def _write_ahead_log(settings: NodeSettings, incarnation: str) -> IStorage:
    return WriteAheadLog(
        settings.data_directory,
        ReservedFiles(keyring=settings.keys),
        segment_size_bytes=settings.segment_size_bytes,
        incarnation=incarnation,
    )


@cache
def _watchdog_of(_reactor: MonotonicReactor) -> Watchdog:
    """Return the one watchdog that all nodes of a reactor share."""
    return Watchdog()


class RaftService(Service, Assembly):
    """One node: serves its machine's state to this process and, over AMP, to clients.

    Attributes:
        settings: what it was told.
        replica: the machine and how far it is.
        context: what all its parts share, the core among it; from the start on.
        turn: moves the core; from the start on.
        tls: its certificates, from the start on; None without TLS.
        usage: returns what the process has used, for the status; a process that is a node and
            nothing else sets it, and an application's own would tell of the application.
        date: returns the wall clock for entries and ticks; a test may set it before the start.
        ended: fires with None after a stop, or with the exception that stopped the node. A node
            with a diverged state still tells its status, and ends when it is stopped.
    """

    def __init__(
        self,
        settings: NodeSettings,
        machine: object,
        *,
        reactor: Any = None,
        codec: Codec | None = None,
        clock: Callable[[], float] = elapsed_seconds,
        make_storage: StorageFactory = _write_ahead_log,
        open_directory: DirectoryOpener = DataDirectory.open,
    ) -> None:
        """Check what was given; open nothing.

        Args:
            settings: see `NodeSettings`.
            machine: provides `raft.interfaces.IStateMachine`, in its initial state.
            reactor: the global one by default.
            codec: for an application's own command types; by default the machine's `codec`, or
                plain values.
            clock: seconds that no wall clock moves. `time.monotonic` stands for the default:
                it may stand still while the computer sleeps, and a lease would outlast its time.
            make_storage: what to keep the log in.
            open_directory: where the identity and the lock are.

        Raises:
            BadConfiguration: the machine or the settings are wrong.
        """
        if reactor is None:
            from twisted.internet import reactor
        self.settings = settings
        clock = elapsed_seconds if clock is time.monotonic else clock
        self.clock = clock
        self.codec = codec_of(machine, codec)
        self.reactor: Any = monotonic_reactor(reactor)
        self.replica = Replica(machine, self.codec, clock=clock)
        self.machine_calls = MachineCalls(self.replica, clock)
        if isinstance(self.reactor, MonotonicReactor):
            self.machine_calls.watchdog = _watchdog_of(self.reactor)
        self.usage: Callable[[], Mapping[str, object]] = dict
        self.date: Callable[[], float] = time.time
        self.ended: Deferred[BaseException | None] = Deferred()
        self.turns = TurnQueue(self.reactor)
        self.serving = Serving(self.turns, settings.timeout_seconds)
        self.waiters = Waiters(self.reactor)
        self.ops: OpsDoor | None = None
        self.tls: NodeTls | None = None
        self._make_storage = make_storage
        if open_directory == DataDirectory.open:
            open_directory = partial(DataDirectory.open, files=RealFiles(settings.keys))
        self._open_directory = open_directory
        self._directory: DataDirectory | None = None
        self._observers = Observers(settings.id)
        self._has_run = False
        self._stopping: Deferred[None] | None = None
        self._closing: Deferred[None] | None = None
        check_settings(settings)

    # Life.

    def startService(self) -> None:
        """Lock and recover the data directory, then listen and take part.

        Raises:
            RaftError: the directory is in use, damaged or another server's; a port is taken.
            NodeStopped: it has run before. What has run keeps its state: make a new one.
        """
        if self.running:
            return
        if self._closing is not None:
            raise NodeStopped("a node runs once; make a new RaftService")
        settings = self.settings
        if settings.tls is not None:
            self.tls = NodeTls(
                self.reactor, settings.tls, settings.id, settings.allow_plaintext, self._is_member
            )
        self._directory = self._open_directory(
            settings.data_directory, settings.id, settings.cluster_id
        )
        try:
            self._start(self._directory)
        except BaseException:
            self._abandon()
            raise
        if self.failure is not None and not self.is_set_aside:
            # The cluster knows this server with another data directory.
            raise self.failure
        super().startService()  # type: ignore[no-untyped-call]
        self._has_run = self.serving.is_begun = True

    def _listen(self) -> None:
        settings = self.settings
        self.peer_port = at_once(self.network.listen(settings.peer_endpoint), "listen.peers")
        if not settings.peer_address:
            self._found_address(address_of(self.peer_port))
        self.client_port: IListeningPort | None = None
        if settings.client_endpoint:
            self.client_port = at_once(
                self.listener.listen(settings.client_endpoint), "listen.clients"
            )
        if settings.http_endpoint:
            # Without it, nothing pays for importing a web server.
            from raft.ops.http import OpsDoor

            self.ops = OpsDoor(self, self.reactor, self._api() if settings.http_api else None)
            self.self_check.has_news = self.ops.look_soon
            at_once(self.ops.listen(settings.http_endpoint, self.tls), "listen.http")

    def _api(self) -> Api:
        from raft.ops.api.server import Api

        calls = HttpCalls(self, self._once, self.codec, self.tls)
        return Api(calls, self.replica.machine, self.codec)

    def _found_address(self, address: str) -> None:
        self.network.identity = evolve(self.identity, address=address)

    def _abandon(self) -> None:
        """Undo a start that failed."""
        for name in ("slow_calls", "log_repair", "founding", "turn", "network", "listener", "tls"):
            part = getattr(self, name, None)
            if part is not None:
                part.stop()
        self._close_ops()
        self.machine_calls.run("close", self.replica.close)
        storage = getattr(self, "storage", None)
        if storage is not None:
            storage.stop()
        if self._directory is not None:
            self._directory.release()

    def stopService(self) -> Deferred[None]:
        """Hand over the leadership, answer everybody, close everything; fires when done."""
        self.serving.check_thread()
        if self._has_run and self._stopping is None:
            super().stopService()  # type: ignore[no-untyped-call]
            self._once.flush()
            self.serving.is_begun = False
            if self.failure is None:
                self._observers.tell(ServingEnded(None))
            self._stopping = Deferred.fromCoroutine(self._stop())
        return following(self._stopping) if self._stopping else succeed(None)

    async def _stop(self) -> None:
        server = self.context.server
        heirs = [peer for peer in server.configuration.voters if self.network.is_connected(peer)]
        if self.turns.is_open and server.role is out.Role.LEADER and heirs:
            try:
                await self._hand_over(None, STOP_SECONDS, heirs)
            except RaftError as error:
                _log.info("{id} stops without a successor: {error}", id=self.id, error=error)
        if self.turns.is_open:
            with suppress(RaftError):
                await self.waiters.wait(self._has_answered, STOP_SECONDS, "answers are missing")
        await self._close_ops()
        await self._close()
        await self.listener.stop()
        self._end(None if self.is_set_aside else self.failure)

    def _has_answered(self) -> bool:
        """Tell whether no write is under way that a leader could still bring to its end."""
        server = self.context.server
        if not self.forwarder.follows and server.configuration.voters != {self.id}:
            return True
        return not self.pending.writes.appended and self.forwarder.is_idle

    def _close_ops(self) -> Deferred[None]:
        """Close the HTTP door, which stays open when the node fails, to say so."""
        door, self.ops = self.ops, None
        return door.stop() if door else succeed(None)

    def _close(self) -> Deferred[None]:
        if self._closing is None:
            self._closing = Deferred()
            Deferred.fromCoroutine(self._close_all()).chainDeferred(self._closing)
        return following(self._closing)

    async def _close_all(self) -> None:
        self.slow_calls.stop()
        self.founding.stop()
        self.log_repair.stop()
        self.turn.stop()
        self.divergence.stop()
        if self.parked is not None:
            self.parked.stop()
        self.backups.close()
        self.restorations.close()
        self.forwarder.close()
        self.waiters.fail_all(self.not_running())
        files = [self.storage.stop(), self.snapshots.idle()]
        sockets = [self.network.stop()]
        if not self.is_set_aside:
            sockets.append(self.listener.stop())
        closing = DeferredList([*files, *sockets], consumeErrors=True)
        results = await closing.addTimeout(CLOSE_SECONDS, self.reactor)
        for closed, failure in results:
            if not closed:
                _log.failure("{id} did not close all it had open", failure, id=self.id)
        self.machine_calls.run("close", self.replica.close)
        # If a thread may still write, the lock stays until the process ends.
        if self._directory is not None and all(closed for closed, _ in results[: len(files)]):
            self._directory.release()

    def _failed(self, error: BaseException) -> None:
        """The node is ill: stop serving and say why; the process may live on."""
        if isinstance(error, MemoryError):
            error = out_of_memory()
        self.serving.failure = error
        _log.critical("{id} stops serving: {error}", id=self.id, error=error)
        closed = self._close()
        if not self.is_set_aside:
            self.running = 0
            self.serving.is_begun = False
            closed.addCallback(lambda _: self._end(error))
        self._observers.tell(ServingEnded(error))

    def _set_aside(self, found: Judgement) -> None:
        """This server's state has diverged: mark its directory, and serve no more [sc-SM4]."""
        self.network.flush()
        ours, theirs = f"{found.value:016x}", f"{found.majority_value:016x}"
        _log.critical(
            "The state of {id} is not the cluster's: at entry {compared} its digest is {ours}, "
            "that of {majority} is {theirs}. It differs {at} entry {index}",
            id=self.id,
            compared=found.compared_index,
            ours=ours,
            majority=", ".join(found.majority),
            theirs=theirs,
            at="from" if found.is_exact else "at or before",
            index=found.index,
        )
        where = (found.index, found.is_exact, found.compared_index)
        try:
            if self._directory is not None:
                self._directory.note_divergence(Divergence(*where, ours, theirs, found.majority))
        except RaftError as error:
            # It stops all the same; started again, it is compared again.
            _log.critical("{id} cannot be marked as diverged: {error}", id=self.id, error=error)
        self.turn.fail(Diverged(found.index, found.is_exact))

    @property
    def is_set_aside(self) -> bool:
        """Whether its state has diverged: it answers what it knows of itself, and nothing else."""
        return isinstance(self.failure, Diverged)

    def _end(self, error: BaseException | None) -> None:
        if self.tls is not None:
            self.tls.stop()
        if not self.ended.called:
            self.ended.callback(error)

    # The Deferred API.

    @property
    def id(self) -> str:
        """The server's id."""
        return self.settings.id

    @property
    def failure(self) -> BaseException | None:
        """What stopped the node, or None."""
        return self.serving.failure

    def leader(self) -> str | None:
        """Return the id of the leader this node knows, or None."""
        return self.context.server.leader_id if self.serves else None

    def leader_address(self) -> str | None:
        """Return the leader's client address, if known."""
        return self.forwarder.leader_address or None if self.serves else None

    def when_leader(self, timeout: float = 10.0) -> Deferred[str]:
        """Fire with the leader's id as soon as this node knows one.

        Raises:
            Timeout: it knew none.
            NodeStopped, NodeFailed: the node has ended.
        """
        self.serving.check_thread()
        if self._closing is not None:
            return fail(self.not_running())
        return self.waiters.wait(self.leader, timeout, "no leader was elected")

    def status(self) -> dict[str, object]:
        """Return what this node knows of itself and its cluster, as plain values."""
        if self.serves:
            return status_of(self._parts, self.usage())
        return stopped_status(self.id, self.replica, self.failure)

    def unready(self) -> str:
        """Return why this node does not serve clients as promised; empty if it does."""
        if self.failure is not None:
            return f"it has failed: {self.failure}"
        return str(self.status()["unready"]) if self.serves and self.running else "it does not run"

    @property
    def histograms(self) -> Mapping[str, Histogram]:
        """What the node has measured since its start, by the name of the metric."""
        return self.self_check.figures.histograms if self._has_run else {}

    def entry(self, index: int) -> dict[str, object]:
        """Return the committed entry at `index` as a dict of plain values.

        Raises:
            NotFound: it is compacted away, or not committed (yet).
            BadCommand: it cannot be decoded.
            NodeStopped, NodeFailed: the node does not run.
        """
        self.checked_seconds(None)
        return entry_at(self.context, self.turn.log, self.codec, index)

    def get_entry(self, index: int) -> Deferred[dict[str, object]]:
        """Fire with `entry(index)`."""
        try:
            return succeed(self.entry(index))
        except RaftError as error:
            return fail(error)

    def transfer_leadership(self, target: str | None = None, timeout: float = 3.0) -> Deferred[str]:
        """Hand the leadership to `target` (or the best voter); fires with the new leader's id.

        Raises:
            NotLeader, ElectionInProgress: this node does not lead.
            BadConfiguration: the target is no other voter.
            NotAppended: a transfer is under way already.
            Timeout: the target did not take over in time; this node leads on, as a rule.
        """
        self.serving.check_thread()
        return self._hand_over(target, timeout) if self.turns.is_open else fail(self.not_running())

    def take_snapshot(self) -> Deferred[int]:
        """Take a snapshot now; fires with the index up to which the log may be compacted."""
        self.serving.check_thread()
        return self.snapshots.take() if self.serves else fail(self.not_running())

    def observe(self, observer: Observer) -> Callable[[], None]:
        """Call `observer` with each event after it is carried out; return what ends that.

        Events are `RoleChanged`, `ConfigurationCommitted` and the other changes of
        `raft.core.outputs`, and `ServingEnded`. What an observer raises is logged, and touches
        nothing.
        """
        return self._observers.add(observer)
