"""`RaftService`: one node of a cluster, as a Twisted service.

    node = RaftService(NodeSettings(...), MyMachine())
    node.setServiceParent(application)
    ...
    result = await node.write(command)
    answer = await node.read(query)

Nothing is opened before `startService`: the lock, the threads and the ports belong to
the process that runs, not to the one that only reads its configuration.

What its calls promise stands in the rooms of `raft.node` that it is made of. This is one room of
little more than 500 lines: what is opened is closed in the same place.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, fail, succeed
from twisted.internet.interfaces import IListeningPort
from twisted.logger import Logger

from raft.clock import elapsed_seconds
from raft.codec import Codec
from raft.core import events as ev
from raft.core import outputs as out
from raft.core.configuration import Configuration
from raft.errors import Diverged, NodeStopped, RaftError
from raft.interfaces import IStorage, Recovered
from raft.node.callers.api import RequestCalls
from raft.node.callers.client_requests import ClientRequests
from raft.node.callers.forwarding import Forwarder
from raft.node.callers.local_calls import LocalReads, LocalWrites
from raft.node.callers.session_entries import SessionEntries
from raft.node.callers.write_once import WriteOnce
from raft.node.client_service import ClientService, NodeCalls
from raft.node.context import NodeContext, Serving, TurnQueue
from raft.node.health.divergence import DivergenceWatch, Judgement
from raft.node.health.log_repair import LogRepair
from raft.node.health.observers import Observer, Observers, ServingEnded
from raft.node.health.slowness import SlownessWatch
from raft.node.health.start_report import tell_start
from raft.node.log.entries import entry_at
from raft.node.members.changes import Changes
from raft.node.members.cloned_directories import ClonedDirectories, durable_term
from raft.node.members.connections import Connections
from raft.node.members.founding import FoundingWatch, has_committed
from raft.node.members.full_disk import FullDisk
from raft.node.members.known_members import KnownMembers
from raft.node.members.known_starts import KnownStarts
from raft.node.members.machine_versions import MachineVersions
from raft.node.members.transfer import hand_over
from raft.node.parked_queries import ParkedQueries
from raft.node.requests.waiters import Waiters, following
from raft.node.rescue.backups import Backups
from raft.node.rescue.restorations import Restorations
from raft.node.rescue.skipping import Skipping
from raft.node.self_check import SelfCheck
from raft.node.settings import NodeSettings, check_settings, client_limits, peer_limits
from raft.node.status import Parts, status_of, stopped_status
from raft.node.ticks import Ticks
from raft.node.turn.turn import Turn
from raft.ops.histogram import Histogram
from raft.replica import Replica, digest
from raft.storage.directory import DataDirectory
from raft.storage.divergence import Divergence
from raft.storage.files import RealFiles
from raft.storage.repair_plan import recover
from raft.storage.reserve import ReservedFiles
from raft.storage.starts import PeerLives
from raft.storage.wal import WriteAheadLog
from raft.transport.clients import ClientListener
from raft.transport.greeting import Identity
from raft.transport.peers import PeerNetwork
from raft.transport.ports import address_of, at_once
from raft.transport.steady_reactor import steady
from raft.transport.tls.node_side import NodeTls

if TYPE_CHECKING:
    from raft.ops.http import OpsDoor

_log = Logger()

STOP_SECONDS = 1.0
"""How long a stop waits for the leadership to be handed over, and then for results."""
CLOSE_SECONDS = 10.0
"""How long it then waits for the disk."""

StorageFactory = Callable[[NodeSettings, str], IStorage]
DirectoryOpener = Callable[[str, str, str], DataDirectory]
"""Opens the data directory at a path, for a server's id and a cluster's; see `DataDirectory`."""


def _write_ahead_log(settings: NodeSettings, incarnation: str) -> IStorage:
    return WriteAheadLog(
        settings.data_directory,
        ReservedFiles(keyring=settings.keys),
        segment_size_bytes=settings.segment_size_bytes,
        incarnation=incarnation,
    )


class RaftService(Service, RequestCalls, NodeCalls):
    """One node: serves its machine's state to this process and, over AMP, to clients.

    Attributes:
        settings: what it was told.
        replica: the machine and how far it is.
        context: what all its parts share, the core among it; from the start on.
        turn: moves the core; from the start on.
        tls: its certificates, from the start on; None without TLS.
        usage: returns what the process has used, for the status; a process that is a node and
            nothing else sets it, and an application's own would tell of the application.
        date: returns the wall clock for the ticks of a machine; a test may set it before the start.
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
            codec: for an application's own command types; plain values by default.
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
        self.codec = codec or Codec()
        self.reactor: Any = steady(reactor)
        self.replica = Replica(machine, self.codec, clock=clock)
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

    def _start(self, directory: DataDirectory) -> None:
        begun = self.clock()
        # In this order: the start syncs the directory, and so what is read here is durable.
        noted = directory.peer_lives()
        identity = self._identity(directory)
        recovered = self._recover(directory, identity.incarnation)
        chance = random.Random(secrets.randbits(128))
        self.network = self._peer_network(identity, chance)
        if self.tls is not None:
            self.network.secure(self.tls)
            self.tls.watch()
        self.context = NodeContext.recovered(
            *(self.settings, self.reactor, self.clock, recovered, chance),
            *(self.storage, self.replica, self.network, self.turns),
        )
        self.turn = Turn.recovered(
            self.context, recovered, self._changed, self._turned, self._failed
        )
        self.pending, self.snapshots = self.turn.pending, self.turn.snapshots
        self._follow_members(noted)
        self._serve_callers()
        self.network.take_lone_messages(partial(self.turn.receive, is_alone=True))
        self._listen()
        started_at = self.clock()
        self.turn.begin()
        if (found := directory.divergence()) is not None:
            self.turn.fail(Diverged(found.index, found.is_exact))
            return
        self.members.follow()
        tell_start(self.context, recovered, started_at - begun)
        self.founding.begin()
        self._bootstrap(recovered)
        self.listener.follow(self.turns)
        self.turn.alarm.stalled = self.slowness.stalled
        self._parts = Parts(
            *(self.context, self.turn, self.network, self.listener, self.forwarder),
            *(self.session_entries, self.members, self.founding, self.versions),
            *(self.divergence, self.slowness, self.log_repair, started_at),
            self_check=self.self_check,
        )
        self.self_check.start()

    def _peer_network(self, identity: Identity, chance: random.Random) -> PeerNetwork:
        """Return the network, which calls parts that are made after it."""
        return PeerNetwork(
            self.reactor,
            identity,
            lambda *message: self.turn.receive(*message),
            connected=lambda peer: self.founding.answered(peer),
            disconnected=lambda peer: self.turns.post(ev.Unreachable(peer)),
            contact=lambda sender, term: self.turn.contact(sender, term),
            accept=lambda greeting: self.members.judge(greeting),
            exclusion=lambda greeting: self.members.exclusion(greeting),
            limits=peer_limits(),
            chance=chance,
            term=lambda: durable_term(self.context.server),
            is_member=self._is_member,
            compare=lambda sender, digest: self.divergence.heard(sender, digest),
            committed=lambda: has_committed(self.context.server),
            outlived=lambda greeting: self.members.is_wrong_directory(greeting),
            told_outlived=lambda peer: self.founding.outlived(peer),
            member_index=lambda: self.members.own_index,
            stranger=lambda greeting: self.founding.met_stranger(greeting),
            is_new=lambda: self.founding.is_open,
        )

    def _is_member(self, id: str) -> bool:
        return self.context.server.configuration.member(id) is not None

    def _follow_members(self, noted: PeerLives) -> None:
        """Make the parts that know the other servers."""
        context, network = self.context, self.network
        self.founding = FoundingWatch(context)
        self.clones = ClonedDirectories(self.clock, network)
        self.turn.heard = self.clones.heard
        self.versions = MachineVersions(context, self.pending, network)
        self.divergence = DivergenceWatch(context, network, self._set_aside)
        said = {each.id: each.peer_address for each in self.settings.first_members}
        self.connections = Connections(context, network, said)
        self.members = KnownMembers(
            *(context, network, self.founding, self.clones),
            KnownStarts(context, noted, dict(noted), self.note_peers),
            self.connections,
            (self.versions.objection, self.divergence.objection),
            self.take_cluster_id,
        )
        self.changes = Changes(context, self.pending.core, self.waiters, self.members.found)
        self.full_disk = FullDisk(context, self._hand_over)
        self.slowness = SlownessWatch(context, self.serving, self.turn.log.saves.waiting)
        self.self_check = SelfCheck(self.turn, network, self.slowness, self._hand_over)

    def _serve_callers(self) -> None:
        """Make the parts that take what callers ask."""
        context, serving, pending, log = self.context, self.serving, self.pending, self.turn.log
        self.writes = LocalWrites(context, pending, self.codec)
        self.reads = LocalReads(self.codec)
        self.ticks, self.parked = Ticks.of(self.turn, self.date), ParkedQueries.of(self.turn)
        self.forwarder = Forwarder(context, self.connections.client_address, self.tls)
        self.session_entries = SessionEntries(context, pending, self.forwarder, log.encoding.now_us)
        self._once = WriteOnce(
            *(context, serving, self.forwarder, self.session_entries), self.write_anywhere
        )
        self.backups = Backups(context, serving, pending, self.snapshots)
        self.restorations = Restorations(
            *(context, serving, log, pending, self.codec), self.versions.check_backup
        )
        self.skipping = Skipping(context, serving, log, pending)
        requests = ClientRequests(
            *(context, serving, pending, self.forwarder, self.codec), self.read_batch
        )
        self.client_service = ClientService(requests, self)
        self.listener = ClientListener(
            self.reactor,
            self.identity,
            self.client_service,
            client_limits(self.settings, self.codec.limit_bytes),
            self._told_to_clients,
            self.tls,
        )

    def _told_to_clients(self, identity: Identity) -> Identity:
        """Return what this node tells clients, which stay with the first cluster that they find.

        It names none before a leader has committed an entry: a node with a misspelt line in its
        file may found one by itself. Once a survivor went on alone, it says when: see `OneCluster`.
        """
        founded, recovery = has_committed(self.context.server), self.replica.recovery
        return evolve(
            identity,
            cluster_id=identity.cluster_id if founded else "",
            recovered_at=recovery.recovered_at if recovery is not None else 0,
        )

    def _recover(self, directory: DataDirectory, incarnation: str) -> Recovered:
        self.storage = self._make_storage(self.settings, incarnation)
        recovered, repair = recover(self.storage, directory, self.settings.repair)
        self.log_repair = LogRepair(self.reactor, directory, repair)
        self.replica.open()
        if recovered.snapshot is not None and recovered.snapshot.index > self.replica.last_applied:
            self.replica.restore(*self.storage.open_snapshot(recovered.snapshot.index))
        return recovered

    def _changed(self, change: out.Change) -> None:
        if isinstance(change, out.LogRepaired):
            self.log_repair.ended()
        elif isinstance(change, out.RoleChanged):
            self.self_check.role_changed(change)
        self._observers.tell(change)

    def _identity(self, directory: DataDirectory) -> Identity:
        """Return what this node says of itself, from this start of its directory on."""
        found, versions = directory.identity, self.replica.versions
        return Identity(
            found.cluster_id,
            found.server_id,
            found.incarnation,
            self.settings.peer_address,
            (versions.oldest, versions.newest),
            directory.begin_life(),
            digests=digest.FORMAT,
            reports=self.settings.reports,
            command_bytes=self.codec.limit_bytes,
            founders={each.id: each.peer_address for each in self.settings.first_members},
        )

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

            self.ops = OpsDoor(self, self.reactor)
            self.self_check.has_news = self.ops.look_soon
            at_once(self.ops.listen(settings.http_endpoint, self.tls), "listen.http")

    def _found_address(self, address: str) -> None:
        self.network.identity = evolve(self.identity, address=address)

    def _bootstrap(self, recovered: Recovered) -> None:
        """Found the cluster from the first members if nothing is stored yet [RULES M8]."""
        empty = not (recovered.runs or recovered.snapshot or recovered.hard_state.current_term)
        if empty and self.settings.first_members:
            self.turns.post(ev.Bootstrap(Configuration(self.settings.first_members)))

    def _abandon(self) -> None:
        """Undo a start that failed."""
        for name in ("log_repair", "founding", "turn", "network", "listener", "tls"):
            part = getattr(self, name, None)
            if part is not None:
                part.stop()
        self._close_ops()
        self.replica.close()
        storage = getattr(self, "storage", None)
        if storage is not None:
            storage.stop()
        if self._directory is not None:
            self._directory.release()

    def stopService(self) -> Deferred[None]:
        """Hand over the leadership, answer everybody, close everything; fires when done."""
        if self._has_run and self._stopping is None:
            super().stopService()  # type: ignore[no-untyped-call]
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
        self.replica.close()
        # If a thread may still write, the lock stays until the process ends.
        if self._directory is not None and all(closed for closed, _ in results[: len(files)]):
            self._directory.release()

    def _failed(self, error: BaseException) -> None:
        """The node is ill: stop serving and say why; the process may live on."""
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
    def identity(self) -> Identity:
        """What this node says of itself to others; from the start on."""
        return self.network.identity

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
        return self._hand_over(target, timeout) if self.turns.is_open else fail(self.not_running())

    def _hand_over(
        self, target: str | None, seconds: float, heirs: Sequence[str] = ()
    ) -> Deferred[str]:
        core = self.pending.core
        return hand_over(self.context, core, self.waiters, target, seconds, heirs)

    def take_snapshot(self) -> Deferred[int]:
        """Take a snapshot now; fires with the index up to which the log may be compacted."""
        return self.snapshots.take() if self.serves else fail(self.not_running())

    # Observers, and callers who wait for a state.

    def observe(self, observer: Observer) -> Callable[[], None]:
        """Call `observer` with each event after it is carried out; return what ends that.

        Events are `RoleChanged`, `ConfigurationCommitted` and the other changes of
        `raft.core.outputs`, and `ServingEnded`. What an observer raises is logged, and touches
        nothing.
        """
        return self._observers.add(observer)

    def _turned(self) -> None:
        """A turn is over: write the answers, and call the parts that it may concern."""
        if self.listener.unflushed or self.listener.reading.end is not None:
            self.listener.flush()
        if self.turns.is_open:
            if not self.turn.is_ordinary:
                self.members.follow()
                self.versions.follow()
                self.full_disk.follow()
                self.divergence.turned()
            elif self.replica.last_applied >= self.divergence.due_index:
                self.divergence.turned()
            if (now := self.clock()) >= self.slowness.due:
                self.slowness.look(now - self.context.server.now)
            if now >= self.self_check.due:
                self.self_check.run(now)
            if self.ticks is not None:
                self.ticks.follow()
            if self.parked is not None:
                self.parked.follow()
        if self.waiters.waiting:
            self.waiters.look()

    def note_peers(self, peers: PeerLives) -> None:
        """Note durably what was seen of other servers' starts."""
        if self._directory is not None:
            self._directory.note_peers(peers)

    def take_cluster_id(self, cluster_id: str) -> None:
        """Belong to `cluster_id` from here on, durably."""
        if self._directory is None:
            raise NodeStopped()
        self._directory.set_cluster_id(cluster_id)
        identity = evolve(self.identity, cluster_id=cluster_id)
        self.network.identity = self.listener.identity = identity
        self.network.review(self.members.is_another)
