"""The parts of a node: the order in which they are made, and which one hears of what."""

from __future__ import annotations

import random
import secrets
from abc import abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from attrs import evolve
from twisted.internet.defer import Deferred

from raft.codec import Codec
from raft.core import events as ev
from raft.core import outputs as out
from raft.core.configuration import Configuration
from raft.errors import Diverged, NodeStopped
from raft.interfaces import IStorage, Recovered
from raft.node.callers.api import RequestCalls
from raft.node.callers.client_requests import ClientRequests
from raft.node.callers.forwarding import Forwarder
from raft.node.callers.local_calls import LocalReads, LocalWrites
from raft.node.callers.session_entries import SessionEntries
from raft.node.callers.write_once import WriteOnce
from raft.node.client_service import ClientService, NodeCalls
from raft.node.context import NodeContext, TurnQueue
from raft.node.health.divergence import DivergenceWatch, Judgement
from raft.node.health.log_repair import LogRepair
from raft.node.health.observers import Observers
from raft.node.health.slow_calls import SlowCalls
from raft.node.health.slowness import SlownessWatch
from raft.node.health.start_report import tell_start
from raft.node.log.entries import stored_records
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
from raft.node.requests.waiters import Waiters
from raft.node.rescue.backups import Backups
from raft.node.rescue.restorations import Restorations
from raft.node.rescue.skipping import Skipping
from raft.node.self_check import SelfCheck
from raft.node.settings import NodeSettings, client_limits, peer_limits
from raft.node.status import Parts
from raft.node.ticks import Ticks
from raft.node.turn.turn import Turn
from raft.node.watchdog.calls import MachineCalls
from raft.replica import Replica, digest, schemas
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.starts import PeerLives
from raft.storage.repair.plan import recover
from raft.transport.greeting import Identity
from raft.transport.peer.network import PeerNetwork
from raft.transport.server.listener import ClientListener
from raft.transport.tls.node_side import NodeTls

StorageFactory = Callable[[NodeSettings, str], IStorage]


class Assembly(RequestCalls, NodeCalls):
    """Makes and joins the parts of a node. `RaftService` gives it ports, and ends it."""

    settings: NodeSettings
    reactor: Any
    codec: Codec
    replica: Replica
    machine_calls: MachineCalls
    date: Callable[[], float]
    turns: TurnQueue
    waiters: Waiters
    tls: NodeTls | None
    _make_storage: StorageFactory
    _directory: DataDirectory | None
    _observers: Observers

    @abstractmethod
    def _listen(self) -> None:
        """Open the ports."""

    @abstractmethod
    def _failed(self, error: BaseException) -> None:
        """Stop serving."""

    @abstractmethod
    def _set_aside(self, found: Judgement) -> None:
        """Stop serving, because the state has diverged."""

    @property
    def identity(self) -> Identity:
        """What this node says of itself to others; from the start on."""
        return self.network.identity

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
        self.context.calls = self.machine_calls
        self.turn = Turn.recovered(
            self.context, recovered, self._changed, self._turned, self._failed
        )
        self.pending, self.snapshots = self.turn.pending, self.turn.snapshots
        self.turn.log.encoding.date = self.date
        self._follow_members(noted)
        self._serve_callers()
        self.network.take_lone_messages(partial(self.turn.receive, is_alone=True))
        self._listen()
        started_at = self.clock()
        self.slow_calls.start()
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
        self.slow_calls = SlowCalls(context, network, self.slowness)
        self.self_check = SelfCheck(self.turn, network, self.slow_calls, self._hand_over)

    def _serve_callers(self) -> None:
        """Make the parts that take what callers ask."""
        context, serving, pending, log = self.context, self.serving, self.pending, self.turn.log
        self.writes = LocalWrites(context, pending, self.codec)
        self.reads = LocalReads(context)
        self.ticks, self.parked = Ticks.of(self.turn, self.date), ParkedQueries.of(self.turn)
        self.forwarder = Forwarder(context, self.connections.client_address, self.tls)
        self.session_entries = SessionEntries(context, pending, self.forwarder, log.encoding.now_us)
        write_batch = partial(self.writes.write_numbered, self.forwarder)
        self._once = WriteOnce(
            context, serving, self.forwarder, self.session_entries, self.codec, write_batch
        )
        self.backups = Backups(context, serving, pending, self.snapshots)
        self.restorations = Restorations(
            *(context, serving, log, pending, self.codec), self.versions.check_backup
        )
        self.skipping = Skipping(context, serving, log, pending)
        requests = ClientRequests(
            *(context, serving, pending, self.forwarder, self.codec), self.read_batch
        )
        self.client_service = ClientService(requests, self, self.self_check.reports.querying)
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
        run = self.machine_calls.run
        run("open", self.replica.open)
        if recovered.snapshot is not None and recovered.snapshot.index > self.replica.last_applied:
            meta, chunks = self.storage.open_snapshot(recovered.snapshot.index)
            run("restore", self.replica.restore, meta, chunks)
        if self.replica.schemas is not None and not self.settings.hold:
            records = stored_records(self.storage, recovered)
            run("check_schema", schemas.check_log, self.replica.schemas, records)
        return recovered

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
            schema=schemas.fingerprint(self.replica.schemas.schema) if self.replica.schemas else "",
            command_bytes=self.codec.limit_bytes,
            founders={each.id: each.peer_address for each in self.settings.first_members},
        )

    def _bootstrap(self, recovered: Recovered) -> None:
        """Found the cluster from the first members if nothing is stored yet [RULES M8]."""
        empty = not (recovered.runs or recovered.snapshot or recovered.hard_state.current_term)
        if empty and self.settings.first_members:
            self.turns.post(ev.Bootstrap(Configuration(self.settings.first_members)))

    def _changed(self, change: out.Change) -> None:
        if isinstance(change, out.LogRepaired):
            self.log_repair.ended()
        elif isinstance(change, out.RoleChanged):
            self.self_check.role_changed(change)
            self._once.leader_changed(change.leader)
        self._observers.tell(change)

    def _turned(self) -> None:
        """A turn is over: write the answers, and call the parts that it may concern."""
        if self.listener.unflushed or self.listener.reading.end is not None:
            self.listener.flush()
        if self.turns.is_open:
            if not self.turn.is_ordinary:
                self.members.follow()
                self.versions.follow()
                self.self_check.memory.follow()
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

    def _hand_over(
        self, target: str | None, seconds: float, heirs: Sequence[str] = ()
    ) -> Deferred[str]:
        core = self.pending.core
        return hand_over(self.context, core, self.waiters, target, seconds, heirs)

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
