"""`RaftService`: one node of a cluster, as a Twisted service.

    node = RaftService(NodeSettings(...), MyMachine())
    node.setServiceParent(application)
    ...
    result = await node.write(command)
    answer = await node.read(query)

Nothing is opened before `startService`: the lock, the threads and the ports belong to
the process that runs, not to the one that only reads its configuration.

All public calls are here, and delegate to `raft.node.components`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.application.service import Service
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IListeningPort
from twisted.logger import Logger

from raft.batching.iterators import BulkWrite
from raft.codec import Codec, codec_of
from raft.core import member_edits as edits
from raft.core import outputs as out
from raft.core.configuration import Member
from raft.errors import Diverged, NodeStopped, NotAppended, RaftError
from raft.formats.backup_file import BackupMeta
from raft.interfaces import Indexed, IStorage, ReadTerms
from raft.node.assembly import Assembly, StorageFactory
from raft.node.components import Components
from raft.node.context import NodeContext
from raft.node.frontend.http_calls import HttpCalls
from raft.node.health.divergence import DivergenceFound
from raft.node.health.observers import Observer, ServingEnded
from raft.node.health.status import status_of, stopped_status
from raft.node.log.entries import entry_at
from raft.node.members.changes import Edit
from raft.node.recovery.restorations import restore_file
from raft.node.requests.reads import ReadBatch
from raft.node.requests.waiters import following
from raft.node.settings import NodeSettings, check_settings
from raft.node.turn.turn import Turn
from raft.numbering import OpenedSession, SessionCall
from raft.ops.histogram import Histogram
from raft.ops.process_usage import out_of_memory
from raft.replica import Replica
from raft.runtime.clock import elapsed_seconds
from raft.runtime.monotonic_reactor import monotonic_reactor
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.divergence import Divergence
from raft.storage.directory.starts import PeerStartHistories
from raft.storage.files import RealFiles
from raft.storage.reserve import ReservedFiles
from raft.storage.wal.log import WriteAheadLog
from raft.transport.handshake import Identity
from raft.transport.ports import address_of, at_once, bound_address
from raft.transport.tls.node_side import NodeTls

if TYPE_CHECKING:
    from raft.ops.api.server import Api
    from raft.ops.http import HttpServer

_log = Logger()

STOP_SECONDS = 1.0
"""How long a stop waits for the leadership to be handed over, and then for results."""
CHANGE_SECONDS = 60.0
"""The default timeout of a change of members: a newcomer has to catch up first."""
BACKUP_SECONDS = 60.0
"""The default timeout for the beginning of a backup."""
RESTORE_SECONDS = 60.0
"""The default timeout for each chunk of a restore."""
SKIP_SECONDS = 10.0

DirectoryOpener = Callable[[str, str, str], DataDirectory]
"""Opens the data directory at a path, for a server's id and a cluster's; see `DataDirectory`."""


def _write_ahead_log(settings: NodeSettings, incarnation: str) -> IStorage:
    return WriteAheadLog(
        settings.data_directory,
        ReservedFiles(keyring=settings.keys),
        segment_size_bytes=settings.segment_size_bytes,
        incarnation=incarnation,
    )


class RaftService(Service):
    """One node of a cluster: it serves its state machine to this process and to clients.

    Call it from the reactor's thread only. `raft.make_node` makes one from a configuration file.

    Attributes:
        settings: its configuration.
        replica: the state machine, and how far it has applied the log.
        peer_port: the port for other nodes, from the start on.
        client_port: the port for clients, or None; from the start on.
        usage: returns the resources that the process has used, for the status. `twistd raft` sets
            it; in an application it would describe the application.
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
        self.components = Components(settings, self.reactor, clock, self.replica)
        self.serving = self.components.serving
        self.usage: Callable[[], Mapping[str, object]] = dict
        self.date: Callable[[], float] = time.time
        self.ended: Deferred[BaseException | None] = Deferred()
        self.ops: HttpServer | None = None
        self._make_storage = make_storage
        if open_directory == DataDirectory.open:
            open_directory = partial(DataDirectory.open, files=RealFiles(settings.keys))
        self._open_directory = open_directory
        self._has_run = False
        self._stopping: Deferred[None] | None = None
        self._closing: Deferred[None] | None = None
        check_settings(settings)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            """Find a component, such as `network` or `storage`, as an attribute of the node."""
            if name not in vars(vars(self).get("components", self)):
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
            return getattr(self.components, name)

    # -- Writes and reads ----------------------------------------------------------------

    def write(
        self,
        command: object,
        timeout: float | None = None,
        *,
        session: SessionCall | None = None,
    ) -> Deferred[Any]:
        """Replicate and apply `command`; fires with the machine's result.

        It has then been saved by a majority and applied here. Writes are appended in the
        order of the calls. Cancelling before the end of this reactor turn is definite:
        nothing is appended. Later, or if this node passes it on, the outcome is unknown,
        and cancelling undoes nothing; in a session the number of what was cancelled counts as
        answered.

        Args:
            command: what the machine understands.
            timeout: in seconds, 3 by default.
            session: the command's number in a session (`open_session`): written again with
                the same one, here or on another node, it takes effect once, and every copy has
                the same result.

        Raises:
            NotLeader, ElectionInProgress, Overloaded, StorageFull, NotAppended: definitely
                not applied by this call.
            Timeout: `appended` says whether the outcome is unknown.
            OutcomeUnknown: the leadership was lost after the append. `StaleSequence` and
                `ResultDropped` are the kinds of it that sessions know.
            SessionExpired: the session has ended; not applied, if this was the first try.
            CommandError, CommandFailed, BadCommand, CommandTooLarge: refused.
        """
        return self._write(command, timeout, session, False)

    def write_once(self, command: object, timeout: float | None = None) -> Deferred[Any]:
        """Apply `command` once, whatever happens to leaders and answers; fires with its result.

        It is written again until there is an answer or its time is over, within a session that this
        node opens for all of these writes. They are applied in the order of the calls, unless the
        session ends meanwhile, after an hour without a write. A node that does not lead passes them
        on, whether or not it is set to `forward`: all members need client addresses for that.

        Args:
            command: what the machine understands.
            timeout: in seconds, for all tries together; that of `write` by default.

        Raises:
            Timeout: `appended` says whether the outcome is unknown.
            OutcomeUnknown: the session ended, this node stopped, or the call was cancelled,
                before there was an answer.
            NotLeader: another node leads, which has no client address.
            NodeStopped, NodeFailed: this node does not run; definitely not applied.
            CommandError, CommandFailed, BadCommand, CommandTooLarge: refused.
        """
        return self.serving.call(
            timeout, lambda seconds: self.components.write_once.write(command, seconds)
        )

    def write_many(self, commands: Iterable[object], timeout: float | None = None) -> BulkWrite:
        """Apply each of `commands` as `write_once` does, in their order; not atomically.

        Nothing is written until the result is iterated with `async for`, or awaited. It gives each
        command's result or `RaftError`, and takes commands only as fast as they are answered and
        consumed. See `RaftClient.write_many`.

        Args:
            commands: any iterable. It runs in the reactor's thread, and must not block.
            timeout: seconds for each command from when it is taken; that of `write` by default.

        Raises:
            NodeStopped, NodeFailed: this node does not run; nothing was taken.
            BadCommand: `timeout` is no number of seconds.
        """
        seconds = self.serving.seconds_of(timeout)
        return self.components.write_once.write_many(commands, seconds)

    def write_indexed(
        self,
        command: object,
        timeout: float | None = None,
        *,
        session: SessionCall | None = None,
    ) -> Deferred[Indexed]:
        """Do as `write` does; fires with the result and the index of its entry in the log.

        A read with that as `min_index`, on any server, sees the write.
        """
        return self._write(command, timeout, session, True)

    def write_anywhere(
        self, command: object, seconds: float, session: SessionCall
    ) -> Deferred[Any]:
        """Write here, or pass it on to the leader that is known, whatever the settings say."""
        if self.components.forwarder.follows:
            return self._forward(command, seconds, session, False)
        return self.write(command, seconds, session=session)

    def _write(
        self, command: object, timeout: float | None, session: SessionCall | None, indexed: bool
    ) -> Deferred[Any]:
        try:
            seconds = self.serving.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        if self.components.forwarder.is_needed:
            return self._forward(command, seconds, session, indexed)
        return self.components.writes.write(command, seconds, indexed, session)

    def _forward(
        self, command: object, seconds: float, session: SessionCall | None, indexed: bool
    ) -> Deferred[Any]:
        return self.components.writes.forward(
            command,
            lambda payload, answer: self.components.forwarder.write_batch(
                [payload], seconds, answer, indexed, session
            ),
            indexed,
        )

    def read(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
        retry: bool = False,
    ) -> Deferred[Any]:
        """Answer `query` from applied state that is as current as `consistency` says.

        Always safe to retry. Without `consistency` it is `linearizable`, and a follower
        answers `NotLeader`, unless it is set to forward.

        Args:
            query: what the machine understands.
            timeout: in seconds, 3 by default.
            consistency: `linearizable` sees every write that was answered before this call,
                by any node; a follower or learner asks the leader how far it must be, and
                answers itself. `lease` is the same without asking anyone, on a leader whose
                lease is valid (`Options.clock_drift_bound` is set); elsewhere it is as none.
                `local` is whatever this node has applied. `bounded` is `local` if that is
                no older than `max_age`; till then it waits.
            min_index: wait until this entry is applied here: what `write_indexed` or
                `read_indexed` told, by whichever node.
            max_age: in seconds, for `bounded`.
            retry: wait through an election, until `timeout`. A follower then answers a read
                without `consistency` too.

        Raises:
            NotLeader, ElectionInProgress, Overloaded: try again, elsewhere or later.
            Timeout: there was no answer in time, or no state that is new enough.
            CommandError, CommandFailed, BadCommand, CommandTooLarge: refused.
        """
        read = self._retry_read if retry else self._read
        return read(query, timeout, consistency, min_index, max_age, False)

    def read_indexed(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
        retry: bool = False,
    ) -> Deferred[Indexed]:
        """Do as `read` does; fires with the answer, and the index and age of its state."""
        read = self._retry_read if retry else self._read
        return read(query, timeout, consistency, min_index, max_age, True)

    def _retry_read(
        self, query: object, timeout: float | None, consistency: str, *terms: Any
    ) -> Deferred[Any]:
        def read(seconds: float) -> Deferred[Any]:
            is_for_leader = consistency in ("", "lease") and self.components.forwarder.follows
            return self._read(
                query, seconds, "linearizable" if is_for_leader else consistency, *terms
            )

        return self.serving.call(
            timeout, lambda left: self.components.write_once.retries.retried(read, left)
        )

    def _read(
        self,
        query: object,
        timeout: float | None,
        consistency: str,
        min_index: int,
        max_age: float | None,
        indexed: bool,
    ) -> Deferred[Any]:
        try:
            terms = ReadTerms(consistency, min_index, max_age)
            deadline = self.clock() + self.serving.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        return self.components.reads.read(
            query, deadline, self.components.read_batch, terms, indexed
        )

    def wait(self, query: object, timeout: float = 10.0, *, min_index: int = 0) -> Deferred[Any]:
        """Answer `query` from this node's state, once an `IWaitingStateMachine` has an answer.

        After `timeout` seconds, 60 at most, it fires with the answer as it is then.

        Raises:
            ElectionInProgress: this node has no news from a leader, and may miss the change.
            Overloaded: too many queries wait.
            Timeout: entry `min_index` was not applied in time.
            Refused: and its leaves; also if the machine has no queries that wait.
        """
        try:
            terms = ReadTerms("local", min_index)
            deadline = self.clock() + self.serving.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        return self.components.reads.read(query, deadline, self.components.park, terms)

    # -- Sessions ------------------------------------------------------------------------

    def open_session(
        self, timeout: float | None = None, nonce: bytes | None = None
    ) -> Deferred[OpenedSession]:
        """Open a session; fires with its id, and with what the servers remember for it.

        Within a session a command is applied exactly once, however often and at whichever node it
        is written. Number the commands with a `raft.Numbering`, and give each `write` its
        `SessionCall`. It is safe to repeat this call, `keep_sessions` and `close_sessions`.

        A session that nobody uses or keeps for its timeout ends, so one
        without an answer to its opening costs nothing.

        Args:
            timeout: in seconds, 3 by default.
            nonce: 8 bytes that nobody else would draw; drawn here if there are none.

        Raises:
            Overloaded: besides queues, there are as many sessions as may be, all in use.
        """
        return self.serving.call(
            timeout, lambda seconds: self.components.session_entries.open(seconds, nonce)
        )

    def keep_sessions(
        self, sessions: Sequence[bytes], timeout: float | None = None
    ) -> Deferred[list[bool]]:
        """Keep sessions alive that are not used; fires with whether each is there.

        At most 1,000 ids. A third of the session's timeout is a good interval.

        Raises:
            BadCommand: one of them is no session's id, or there are too many.
        """
        return self.serving.call(
            timeout, lambda seconds: self.components.session_entries.keep(sessions, seconds)
        )

    def close_sessions(
        self, sessions: Sequence[bytes], timeout: float | None = None
    ) -> Deferred[list[bool]]:
        """End sessions; fires with whether each was there.

        At most 1,000 ids. What is written in them afterwards is `SessionExpired`.

        Raises:
            BadCommand: one of them is no session's id, or there are too many.
        """
        return self.serving.call(
            timeout, lambda seconds: self.components.session_entries.close(sessions, seconds)
        )

    # -- Members and leadership ----------------------------------------------------------

    def set_configuration(
        self,
        members: Sequence[Member],
        timeout: float = CHANGE_SECONDS,
        *,
        replace: bool = False,
        expected_index: int | None = None,
        force: bool = False,
    ) -> Deferred[None]:
        """Add or update `members`; with `replace`, make them the cluster, and nobody else.

        Call it at the leader. An empty node founds a cluster of `members` and mints its id; members
        that are empty join as soon as the leader reaches them.

        Every change is one of the whole configuration, and fires once the last of its steps is
        committed. Newcomers that are to vote are learners until they have caught up. A change can
        fail in these ways:

        - NotLeader, ElectionInProgress: this node does not lead. Nothing was done.
        - ConfigurationInProgress: another change is under way, or the configuration is not the
          expected one. Nothing was done.
        - NotAppended: this node belongs to no cluster, and an index was expected. Nothing was done.
        - BadConfiguration: the members make no cluster, or would leave it without a majority that
          is alive. Nothing was done.
        - ConfigurationAbandoned: a newcomer did not catch up, or too few of the voters that were
          to be were heard. The members are those before.
        - Superseded: another leader's entry stands in its place. The members are those before.
        - Timeout: `appended` says whether the change is under way, and goes on.
        - OutcomeUnknown: the node stopped, or others have changed the members since.

        Cancelling forgets the caller. A change that has begun goes on.

        Args:
            members: the same id updates a member. Addresses that are empty stay as they are.
            timeout: seconds.
            replace: remove all others.
            expected_index: the index of the configuration from which the caller computed the
                members (`configuration_index` in the status); another one is refused.
            force: begin even if too few of the voters that are to be are heard.
        """
        given = tuple(members)

        async def change(seconds: float) -> None:
            if self.components.changes.is_empty:
                if expected_index:
                    # The cluster is elsewhere: a client goes on to its leader.
                    raise NotAppended(
                        f"this node belongs to no cluster yet, so it has no configuration "
                        f"{expected_index}: ask a member"
                    )
                await self.components.changes.found(given, seconds)
            else:
                edit = partial(edits.exactly if replace else edits.merged, given=given)
                await self.components.changes.change(edit, seconds, expected_index, force)

        return self.serving.run(timeout, change)

    def add(self, member: Member, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Add a voter: a learner at first, promoted once it has caught up."""
        return self.set_configuration([member], timeout)

    def add_learner(self, member: Member, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Add a server that gets the log and never votes, until somebody promotes it."""
        return self._edit(partial(edits.with_learner, learner=member), timeout)

    def promote(self, id: str, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Let the learner `id` vote, once it has caught up; `NotFound` if it is no member."""
        return self._edit(partial(edits.promoted, id=id), timeout)

    def remove(self, id: str, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Remove the member `id`; `NotFound` if it is none.

        A leader that removes itself hands the leadership over once that is committed.
        """
        return self._edit(partial(edits.without, id=id), timeout)

    def replace(self, old: str, new: Member, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Let `new` join, and remove `old` in the same step as `new` gets its vote."""
        return self._edit(partial(edits.replaced, old=old, new=new), timeout)

    def _edit(self, edit: Edit, timeout: float) -> Deferred[None]:
        return self.serving.run(
            timeout, lambda seconds: self.components.changes.change(edit, seconds, None, False)
        )

    def leader(self) -> str | None:
        """Return the id of the leader this node knows, or None."""
        return self.context.server.leader_id if self.serves else None

    def leader_address(self) -> str | None:
        """Return the leader's client address, if known."""
        return self.components.forwarder.leader_address or None if self.serves else None

    def when_leader(self, timeout: float = 10.0) -> Deferred[str]:
        """Fire with the leader's id as soon as this node knows one.

        Raises:
            Timeout: it knew none.
            NodeStopped, NodeFailed: the node has ended.
        """
        self.serving.check_thread()
        if self._closing is not None:
            return fail(self.not_running())
        return self.components.waiters.wait(self.leader, timeout, "no leader was elected")

    def transfer_leadership(self, target: str | None = None, timeout: float = 3.0) -> Deferred[str]:
        """Hand the leadership to `target` (or the best voter); fires with the new leader's id.

        If `target` is this leader, it fires at once.

        Raises:
            NotLeader, ElectionInProgress: this node does not lead.
            BadConfiguration: the target is no voter, or there is no other one.
            NotAppended: a transfer is under way already.
            Timeout: the target did not take over in time; this node leads on, as a rule.
        """
        self.serving.check_thread()
        return (
            self.components.transfer_leadership(target, timeout)
            if self.components.turns.is_open
            else fail(self.not_running())
        )

    # -- Snapshots, backups and repair ---------------------------------------------------

    def take_snapshot(self) -> Deferred[int]:
        """Take a snapshot now; fires with the index up to which the log may be compacted."""
        self.serving.check_thread()
        return self.components.snapshots.take() if self.serves else fail(self.not_running())

    def backup(self, path: str, timeout: float = BACKUP_SECONDS) -> Deferred[BackupMeta]:
        """Save the state of this moment or later to the new file `path`; fires once it is durable.

        The leader and followers can do that alike: whatever was answered before this call, by any
        node, is in the backup. The node goes on serving. `timeout` is in seconds and for the
        beginning: for the cluster to confirm how far the state must be.

        Raises:
            NotLeader, ElectionInProgress, Timeout: there is no leader, or no majority.
            BadConfiguration: the file exists already.
            OSError: the file cannot be written.
            RestoreInProgress: a backup is being restored.
            RaftError: no snapshot could be taken; the text says why.
        """
        return self.serving.run(
            timeout, lambda seconds: self.components.backups.save(path, seconds)
        )

    def restore(
        self, path: str, timeout: float = RESTORE_SECONDS, *, replace: bool = False
    ) -> Deferred[int]:
        """Let the state be that of the backup `path`, on all servers; fires with the entry's index.

        Only the leader can. The file is read through before anything is done. The backup then
        travels through the log beside other writes; what was written before its last entry is
        replaced, what comes behind that is not. All sessions of clients end. Until the last
        entry nothing is changed, and a new leader ends the restoration: begin it anew there.

        Args:
            path: of a file that `backup` made, of this cluster or of another one.
            timeout: seconds that each piece may take.
            replace: allow it if commands have changed the state before.

        Raises:
            BadBackup: the file is damaged, or of a machine that this cluster does not run.
            WouldReplace: there is a state already, and `replace` is not set.
            NotLeader, ElectionInProgress, RestoreInProgress, RestoreAbandoned: nothing was changed.
            OutcomeUnknown, Timeout: if the last entry was appended, it may be restored yet.
            OSError: the file cannot be read.
        """
        parts = self.components
        return self.serving.run(
            timeout,
            lambda seconds: restore_file(parts.backups, parts.restorations, path, seconds, replace),
        )

    def skip(self, index: int, timeout: float = SKIP_SECONDS) -> Deferred[int]:
        """Let no server execute the command of entry `index`, at which all of them stop.

        The leader can do that, if it holds its machine (`NodeSettings.hold`), as a majority
        of the cluster should. Fires with the index of the entry that says so, once that is
        committed; then start the nodes as usual. A caller that waits for the command, or repeats it
        in its session, gets `CommandFailed("Skipped")`.

        A server that has applied the command stops where it comes to know, and stays so until it
        joins again with empty directories: see that there is none.

        Raises:
            NotLeader, ElectionInProgress, NotAppended: nothing was done; try again.
            NotFound: the entry is not committed, or is in a snapshot.
            Refused: it is no command, this server has applied it, or does not hold its machine.
            Timeout, OutcomeUnknown: it may be skipped yet. Asking again does no harm.
        """
        return self.serving.run(
            timeout, lambda seconds: self.components.skipping.skip(index, seconds)
        )

    def finalize_upgrade(self, timeout: float = CHANGE_SECONDS) -> Deferred[bool]:
        """Switch to the version or schema that all members run; fires with whether one was waiting.

        Call it at the leader, if a member has manual upgrades (`NodeSettings.upgrades`). Afterwards
        the former release cannot start.

        Raises:
            NotLeader, ElectionInProgress: this node does not lead; ask the leader.
            Refused: a member runs other code, or is not connected.
            Timeout: the switch may still happen; it is safe to ask again.
        """
        return self.serving.run(timeout, lambda seconds: self.components.upgrades.finalize(seconds))

    # -- Status --------------------------------------------------------------------------

    @property
    def id(self) -> str:
        """The server's id."""
        return self.settings.id

    @property
    def failure(self) -> BaseException | None:
        """What stopped the node, or None."""
        return self.serving.failure

    @property
    def is_set_aside(self) -> bool:
        """Whether its state has diverged: it answers what it knows of itself, and nothing else."""
        return isinstance(self.failure, Diverged)

    @property
    def serves(self) -> bool:
        """Whether it runs, and has not failed."""
        return self.serving.is_on

    @property
    def forwards(self) -> bool:
        """Whether writes go on to the leader: set so, and another server leads."""
        return self.components.forwarder.is_needed

    def status(self) -> dict[str, object]:
        """Return what this node knows of itself and its cluster, as plain values."""
        if self.serves:
            return status_of(self.components.status_parts, self.usage())
        return stopped_status(self.id, self.replica, self.failure)

    def unready(self) -> str:
        """Return why this node does not serve clients as promised; empty if it does."""
        if self.failure is not None:
            return f"it has failed: {self.failure}"
        return str(self.status()["unready"]) if self.serves and self.running else "it does not run"

    @property
    def histograms(self) -> Mapping[str, Histogram]:
        """What the node has measured since its start, by the name of the metric."""
        return self.components.self_check.measurements.histograms if self._has_run else {}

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

    def observe(self, observer: Observer) -> Callable[[], None]:
        """Call `observer` with each event after it is carried out; return what ends that.

        Events are `RoleChanged`, `ConfigurationCommitted` and the other changes of
        `raft.core.outputs`, and `ServingEnded`. What an observer raises is logged, and touches
        nothing.
        """
        return self.components.observers.add(observer)

    @property
    def identity(self) -> Identity:
        """What this node says of itself to others; from the start on."""
        return self.components.network.identity

    @property
    def tls(self) -> NodeTls | None:
        """Its certificates, from the start on; None without TLS."""
        return self.components.tls

    @property
    def context(self) -> NodeContext:
        """What all its components share, the core among it; from the start on."""
        return self.components.context

    @property
    def turn(self) -> Turn:
        """What moves the core; from the start on."""
        return self.components.turn

    # -- Start and stop ------------------------------------------------------------------

    def setServiceParent(self, parent: object) -> None:
        """Start and stop with `parent`, such as an `Application`."""
        super().setServiceParent(parent)  # type: ignore[no-untyped-call]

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
        settings, parts = self.settings, self.components
        if settings.tls is not None:
            parts.tls = NodeTls(
                self.reactor, settings.tls, settings.id, settings.allow_plaintext, parts.is_member
            )
        parts.directory = directory = self._open_directory(
            settings.data_directory, settings.id, settings.cluster_id
        )
        assembly = Assembly(
            parts, directory, self._make_storage, self, self.date, self._failed, self._set_aside
        )
        try:
            begun = self.clock()
            recovered = assembly.build()
            self._listen()
            assembly.begin(recovered, begun)
        except BaseException:
            self._close_ops()
            parts.abandon()
            raise
        if self.failure is not None and not self.is_set_aside:
            # The cluster knows this server with another data directory.
            raise self.failure
        super().startService()  # type: ignore[no-untyped-call]
        self._has_run = self.serving.is_begun = True

    def _listen(self) -> None:
        settings = self.settings
        self.peer_port = at_once(
            self.components.network.listen(settings.peer_endpoint), "listen.peers"
        )
        if not settings.peer_address:
            self._found_address(address_of(self.peer_port))
        self.client_port: IListeningPort | None = None
        if settings.client_endpoint:
            self.client_port = at_once(
                self.components.listener.listen(settings.client_endpoint), "listen.clients"
            )
        if settings.http_endpoint:
            # Without it, nothing pays for importing a web server.
            from raft.ops.http import HttpServer

            self.ops = HttpServer(self, self.reactor, self._api() if settings.http_api else None)
            self.components.self_check.has_news = self.ops.sample_soon
            at_once(self.ops.listen(settings.http_endpoint, self.tls), "listen.http")
        self._log_ports()

    def _log_ports(self) -> None:
        ports = {"peers": self.peer_port, "clients": self.client_port}
        if self.ops is not None:
            ports[self.ops.scheme] = self.ops.port
        served = [f"for {what} on {bound_address(port)}" for what, port in ports.items() if port]
        _log.info("{id} listens {ports}", id=self.id, ports=", ".join(served))

    def _api(self) -> Api:
        from raft.ops.api.server import Api

        calls = HttpCalls(self.components.write_once, self.components.read_batch, self.tls)
        return Api(calls, self.replica.machine, self.codec)

    def _found_address(self, address: str) -> None:
        self.components.network.identity = evolve(self.identity, address=address)

    def stopService(self) -> Deferred[None]:
        """Hand over the leadership, answer everybody, close everything; fires when done."""
        self.serving.check_thread()
        if self._has_run and self._stopping is None:
            super().stopService()  # type: ignore[no-untyped-call]
            self.components.write_once.flush()
            self.serving.is_begun = False
            if self.failure is None:
                self.components.observers.tell(ServingEnded(None))
            self._stopping = Deferred.fromCoroutine(self._stop())
        return following(self._stopping) if self._stopping else succeed(None)

    async def _stop(self) -> None:
        server = self.context.server
        transfer_targets = [
            peer
            for peer in server.configuration.voters
            if self.components.network.is_connected(peer)
        ]
        if self.components.turns.is_open and server.role is out.Role.LEADER and transfer_targets:
            try:
                await self.components.transfer_leadership(None, STOP_SECONDS, transfer_targets)
            except RaftError as error:
                _log.info("{id} stops without a successor: {error}", id=self.id, error=error)
        if self.components.turns.is_open:
            with suppress(RaftError):
                await self.components.waiters.wait(
                    self.components.has_answered, STOP_SECONDS, "answers are missing"
                )
        await self._close_ops()
        await self._close()
        await self.components.listener.stop()
        self._end(None if self.is_set_aside else self.failure)

    def _close_ops(self) -> Deferred[None]:
        """Close the HTTP server, which stays open when the node fails, to say so."""
        server, self.ops = self.ops, None
        return server.stop() if server else succeed(None)

    def _close(self) -> Deferred[None]:
        if self._closing is None:
            self._closing = Deferred()
            Deferred.fromCoroutine(self.components.close(self.is_set_aside)).chainDeferred(
                self._closing
            )
        return following(self._closing)

    def _failed(self, error: BaseException) -> None:
        """The node is ill: stop serving and say why; the process may live on."""
        if isinstance(error, MemoryError):
            error = out_of_memory()
        self.components.serving.failure = error
        _log.critical("{id} stops serving: {error}", id=self.id, error=error)
        closed = self._close()
        if not self.is_set_aside:
            self.running = 0
            self.serving.is_begun = False
            closed.addCallback(lambda _: self._end(error))
        self.components.observers.tell(ServingEnded(error))

    def _set_aside(self, found: DivergenceFound) -> None:
        """This server's state has diverged: mark its directory, and serve no more [sc-SM4]."""
        self.components.network.flush()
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
            if self.components.directory is not None:
                self.components.directory.note_divergence(
                    Divergence(*where, ours, theirs, found.majority)
                )
        except RaftError as error:
            # It stops all the same; started again, it is compared again.
            _log.critical("{id} cannot be marked as diverged: {error}", id=self.id, error=error)
        self.turn.fail(Diverged(found.index, found.is_exact))

    def _end(self, error: BaseException | None) -> None:
        if self.tls is not None:
            self.tls.stop()
        if not self.ended.called:
            self.ended.callback(error)

    # -- Low-level calls, which applications do not need ---------------------------------

    def not_running(self) -> RaftError:
        """Return why nothing is served."""
        return self.serving.refusal()

    def checked_seconds(self, timeout: float | None) -> float:
        """Return the time that a call may take; raise if there can be none."""
        return self.serving.seconds_of(timeout)

    def park(self, batch: ReadBatch) -> None:
        """Take an encoded query that waits."""
        self.components.park(batch)

    def read_batch(self, batch: ReadBatch) -> None:
        """Take encoded queries."""
        self.components.read_batch(batch)

    def note_peers(self, peers: PeerStartHistories) -> None:
        """Note durably what was seen of other servers' starts."""
        self.components.note_peers(peers)

    def take_cluster_id(self, cluster_id: str) -> None:
        """Belong to `cluster_id` from here on, durably."""
        self.components.take_cluster_id(cluster_id)
