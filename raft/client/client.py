"""`RaftClient`: access to a cluster from a Twisted program."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeVar

from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred, fail, gatherResults, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.batching.batches import AnswerOptions, BatchDeadlines, Request, RequestBatch
from raft.batching.iterators import BulkWrite, Wait
from raft.batching.pipeline import Pipeline, require_session
from raft.batching.request_queues import Hooks, ReadQueue, RequestQueue, WriteQueue
from raft.batching.slots import Slots
from raft.client import member_changes
from raft.client.checks import checked_addresses, checked_setting, checked_timeout, checked_wait
from raft.client.cluster_requests import (
    BACKUP_SECONDS,
    RESTORE_SECONDS,
    SKIP_SECONDS,
    SNAPSHOT_SECONDS,
    ClusterRequests,
    no_progress,
)
from raft.client.connections import AdaptiveDial, Dial, NodeLink, NodeLinks
from raft.client.links import Remaining
from raft.client.member_changes import CHANGE_SECONDS, Edit, MemberLike
from raft.client.pinning import FirstRequests, OneCluster
from raft.client.probes import Probes
from raft.client.read_balancing import ReadBalancer
from raft.client.recording import Recording, Target
from raft.client.results import ClientCodec
from raft.client.search import OF_ITSELF, NodeSearch
from raft.client.session import SavedSession, SessionKeeper
from raft.client.waits import FIND_SECONDS, QueryWaiter
from raft.codec import PLAIN, Codec
from raft.errors import (
    BadConfiguration,
    NotAppended,
    NotLeader,
    OutcomeUnknown,
    RaftError,
    Timeout,
)
from raft.interfaces import PLAIN_TERMS, Indexed, ReadTerms
from raft.runtime.monotonic_reactor import check_thread, monotonic_reactor
from raft.security.credentials import Credentials
from raft.security.keys import NO_KEYS, Keyring
from raft.transport.tls.client_side import client_tls

if TYPE_CHECKING:
    from raft.formats.backup_file import Backup

T = TypeVar("T")

LIMIT_BYTES: Final = 16 << 20
"""The most bytes without an answer, of writes and of reads each, before `Overloaded`."""

_INDEXED: Final = AnswerOptions(indexed=True)


class RaftClient:
    """A cluster's client: finds the leader, follows it, and repeats what has no answer.

    Writes of one client are applied in the order in which they were issued, each exactly once:
    they go within a *session*, in which the cluster recognises a command that is sent for
    the second time, and answers it from memory. So a write is sent again, to the present
    leader, until there is an answer or its time is over. The session is opened with the first
    write, kept while the client is idle, and ended by `close`.

    With `sessions=False` a write is sent again only while it is definitely not applied, and
    only to its own place in the order: if a later one may have been appended already, its
    error is the answer. A read is always repeated until there is an answer or no time left.

    All requests of one reactor turn leave together, and no turn waits for the
    answers of another. Each call has exactly one outcome: see `raft.errors`.

    Cancelling a write that is not sent yet is definite: `NotAppended`, and nothing of it is
    sent. Once it is sent, cancelling undoes nothing: `OutcomeUnknown`, and its answer is
    dropped. A read that is cancelled ends with `CancelledError`.

    Call it from the reactor's thread only. `raft.aio` and `raft.blocking` have the same calls for
    asyncio and for threads.
    """

    log = Logger()

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        reactor: Any = None,
        timeout_seconds: float = 3.0,
        connect_timeout_seconds: float = 1.0,
        limit_bytes: int = LIMIT_BYTES,
        cluster_id: str = "",
        allow_plaintext: bool = False,
        tls: Credentials | None = None,
        token: str = "",
        codec: Codec = PLAIN,
        sessions: bool = True,
        session: SavedSession | None = None,
        monotonic: bool = False,
        spread_reads: bool = False,
        record: Target | None = None,
        chance: random.Random | None = None,
        dial: Dial | None = None,
    ) -> None:
        """Connect to nothing yet.

        Args:
            endpoints: client addresses of some nodes, such as `tcp:127.0.0.1:7001`; the
                others are learnt. A single address need not be in a list.
            reactor: the global one if it is None.
            timeout_seconds: the timeout of a call that names none.
            connect_timeout_seconds: the longest time for a node to answer a connect, or one of
                the small questions with which the leader is found.
            limit_bytes: the most bytes without an answer, of writes and of reads each.
            cluster_id: refuse nodes of any other cluster; empty for the one that is found first.
            allow_plaintext: connect without encryption to other machines than this one. With
                `tls`: do so if a node speaks no TLS, which anybody on the way can pretend.
            tls: the files with which to connect by TLS.
            token: names the client in place of a certificate; it needs `tls` for the authorities.
            codec: the application's types; the cluster's machine uses the same.
            sessions: write within sessions; False for a client that writes once and is gone.
            session: go on with this one, which the application saved before its restart: a
                repeated command gets its old number, and the answer that it had then.
            monotonic: let no read see an older state than this client has seen or written,
                from any node, and with any consistency.
            spread_reads: let all members answer reads in turn, not the leader alone; those of
                the consistency `lease` still go to the leader.
            record: write commands and queries for the key-value store, and their answers, into
                this file, for `raft check`: a path, or a text file that is open.
            chance: draws the jitter of pauses.
            dial: connects to an address, in place of a real connection.

        Raises:
            BadConfiguration: an address is none, or is refused without `allow_plaintext`; or
                a number is not positive; or `session` is given without `sessions`.
            OSError: the file of `record` cannot be opened.
        """
        secured = client_tls(tls, token, allow_plaintext)
        anywhere = allow_plaintext or secured is not None
        addresses = checked_addresses(endpoints, anywhere)
        if reactor is None:
            from twisted.internet import reactor
        self._reactor = reactor = monotonic_reactor(reactor)
        self._seconds: Callable[[], float] = reactor.seconds
        self._timeout_seconds = checked_setting("timeout_seconds", timeout_seconds)
        self._connect_seconds = checked_setting("connect_timeout_seconds", connect_timeout_seconds)
        self._codec = ClientCodec(codec)
        self._rng = chance or random.Random()
        dial = dial or OneCluster(reactor, cluster_id, self._moved_to, secured)
        self._links = NodeLinks(reactor, dial, anywhere, self._timeout_seconds, self._link_lost)
        self._search = NodeSearch(self._links, addresses, self._rng, self._connect_seconds)
        self._cluster = ClusterRequests(self._search)
        self._pauses = self._search.pauses
        self._deadlines = BatchDeadlines(
            reactor, self._seconds, lambda batch: batch.queue.expire(batch)
        )
        self._seen: int | None = 0 if monotonic else None
        self._write_options = AnswerOptions() if monotonic else None
        self._turn: Any = None
        self._pause: Any = None
        self._is_seeking = False
        self._tasks: set[Deferred[Any]] = set()
        self._closed: NotAppended | None = None
        self._make_queues(limit_bytes, sessions, session, dial)
        self._spread = self._make_spread(limit_bytes, addresses) if spread_reads else None
        self._recording = None if record is None else Recording(record)

    def _make_queues(
        self, limit_bytes: int, sessions: bool, session: SavedSession | None, dial: Dial
    ) -> None:
        self._numbers = count()
        self._probes = Probes(self._reactor, self._links, self._search, self._is_needed, self._run)
        self._query_waiters: dict[bool, QueryWaiter] = {}
        self._twins: list[RaftClient] = []
        hooks = self._hooks()
        self._reads = ReadQueue(limit_bytes, hooks)
        self._session_keeper: SessionKeeper | None = None
        self._writes = WriteQueue(limit_bytes, hooks)
        if sessions:
            self._session_keeper = SessionKeeper(
                self._reactor, hooks, self._search, self._timeout_seconds, limit_bytes, self._run
            )
            self._writes = self._session_keeper.queue
        if session is not None:
            if self._session_keeper is None:
                raise BadConfiguration("session: it goes with sessions=True")
            self._session_keeper.resume(session)
        if isinstance(dial, OneCluster):
            self._search.reach_leader = FirstRequests(self._links, dial, self._session_keeper).reach

    def _make_spread(self, limit_bytes: int, addresses: list[str]) -> ReadBalancer:
        return ReadBalancer(
            self._reactor,
            self._hooks(),
            self._links,
            addresses,
            self._rng,
            self._connect_seconds,
            limit_bytes,
            self._run,
        )

    # -- Commands and queries ------------------------------------------------------------

    def write(self, command: object, timeout: float | None = None) -> Deferred[Any]:
        """Replicate and apply `command`, a plain value; fire with the machine's result.

        Args:
            command: one that the state machine understands.
            timeout: seconds, in place of `timeout_seconds`.

        Raises:
            Timeout: `appended` says whether the command may be applied, or is definitely not.
            OutcomeUnknown: it may be applied, or not. Within a session that means that the
                session ended before there was an answer, or that the call was cancelled.
            Overloaded: too many requests have no answer.
            Refused: and its leaves, such as `CommandError`: the machine or the node refused it.
        """
        return self._write(command, timeout, self._write_options)

    def write_indexed(self, command: object, timeout: float | None = None) -> Deferred[Indexed]:
        """Do as `write` does; fires with the result and an index of the log.

        It is that of the command's entry, or of a later one that was written with it. A read
        with that as `min_index`, on any server, sees the write.
        """
        return self._write(command, timeout, _INDEXED)

    def write_many(self, commands: Iterable[object], timeout: float | None = None) -> BulkWrite:
        """Apply each of `commands` exactly once, in their order; not atomically.

        Nothing is written until the result is iterated or awaited. It takes commands only as fast
        as the cluster answers and the caller consumes, so there may be any number of them:

            async for outcome in client.write_many(commands):
                if isinstance(outcome, RaftError):
                    ...

        It goes on after a command that is refused. After a timeout it takes no further command, and
        ends with `BulkWriteStopped`, which names the unknown ones.

        Args:
            commands: any iterable. It runs in the reactor's thread, and must not block.
            timeout: seconds for each command from when it is taken, in place of `timeout_seconds`.

        Raises:
            BadConfiguration: the client has `sessions=False`.
            BadCommand: `timeout` is no number of seconds.
        """
        require_session(self.has_sessions)
        seconds = self._timeout_seconds if timeout is None else checked_timeout(timeout)
        typed = self._codec.written if self._codec.is_typed else None
        pipeline = Pipeline(commands, self._codec.encode, self._seconds, seconds, typed)
        return BulkWrite(pipeline, partial(self._write_chunk, seconds=seconds))

    def _write_chunk(self, payloads: list[bytes], seconds: float) -> Wait:
        """Begin to write encoded commands; `AsyncClient` calls it too."""
        slots = Slots(self._reactor, len(payloads))
        requests: list[Request] = list(slots.each)
        if self._recording is not None:
            for at, slot in enumerate(slots.each):
                requests[at] = answer = Deferred[Any]()
                self._recording.command(PLAIN.decode_trusted(payloads[at]), answer)
                answer.addCallbacks(slot.callback, slot.errback)
        self._writes.add_many(payloads, requests, seconds, self._write_options)
        return slots.wait

    def _write(
        self, command: object, timeout: float | None, options: AnswerOptions | None
    ) -> Deferred[Any]:
        try:
            payload = self._codec.encode(command)
            seconds = self._timeout_seconds if timeout is None else checked_timeout(timeout)
        except RaftError as error:
            return fail(error)
        answer = self._writes.add(payload, seconds, options)
        if self._recording is not None:
            answer = self._recording.command(command, answer)
        return answer.addCallback(self._codec.written) if self._codec.is_typed else answer

    def read(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
    ) -> Deferred[Any]:
        """Answer `query` from a state that includes every write that had ended before.

        The leader is asked, or with `spread_reads` one member after the other; it may answer
        `lease`, `local` and `bounded` (of `max_age` seconds) reads alone, from a state that has
        applied `min_index`. See `RaftService.read`.

        Raises:
            Timeout: there was no answer in time.
            Overloaded: too many requests have no answer.
            Refused: and its leaves, such as `CommandError`: the machine or the node refused it.
        """
        return self._read(query, timeout, consistency, min_index, max_age, False)

    def read_indexed(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
    ) -> Deferred[Indexed]:
        """Do as `read` does; fires with the answer, and the index and age of its state."""
        return self._read(query, timeout, consistency, min_index, max_age, True)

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
            payload = self._codec.encode(query)
            seconds = self._timeout_seconds if timeout is None else checked_timeout(timeout)
            terms = PLAIN_TERMS
            if consistency != "" or min_index is not terms.min_index or max_age is not None:
                terms = ReadTerms(consistency, min_index, max_age)
            if self._seen is not None:
                terms = evolve(terms, min_index=max(min_index, self._seen))
        except RaftError as error:
            return fail(error)
        answer: Deferred[Any]
        if self._spread is not None and terms.consistency != "lease":
            answer = self._spread.queue.add(payload, seconds, self._spread.options(terms, indexed))
        else:
            plain = terms is PLAIN_TERMS and not indexed and self._seen is None
            answer = self._reads.add(
                payload, seconds, None if plain else AnswerOptions(terms, indexed)
            )
        if self._recording is not None:
            answer = self._recording.query(query, answer, consistency)
        return answer.addCallback(self._codec.read) if self._codec.is_typed else answer

    def wait(
        self, query: object, timeout: float = 10.0, *, min_index: int = 0, anywhere: bool = False
    ) -> Deferred[Any]:
        """Answer `query` once an `IWaitingStateMachine` has an answer, from one node's state.

        Look at the answer, and ask again if nothing has changed. A node that cannot hold queries is
        read after a second.

        Args:
            query: one that the state machine understands.
            timeout: after these seconds, 60 at most, it fires with the answer as it is then.
            min_index: an entry that the state must have.
            anywhere: wait at any of the client's nodes. The leader knows first, and is the default.

        Raises:
            Timeout: no node with news from a leader gave an answer.
            Overloaded: too many queries wait at the node.
            Refused: and its leaves, such as `CommandError`.
        """
        check_thread(self._reactor, "RaftClient")
        try:
            payload, seconds = self._codec.encode(query), checked_wait(timeout, min_index)
        except RaftError as error:
            return fail(error)
        if anywhere not in self._query_waiters:
            find = partial(self._start, FIND_SECONDS, self._node_to_wait_at, anywhere)
            self._query_waiters[anywhere] = QueryWaiter(
                self._reactor,
                self._links,
                find,
                self._run,
                lambda: self._closed,
                self._probes.start,
            )
        query_waiter = self._query_waiters[anywhere]
        if not anywhere:
            query_waiter.prefer(self._links.kept)
        answer = query_waiter.wait((payload, self._seconds() + seconds, min_index))
        return answer.addCallback(self._codec.read) if self._codec.is_typed else answer

    async def _node_to_wait_at(self, remaining: Remaining, anywhere: bool) -> NodeLink:
        search = self._search
        if anywhere:
            link = await search.anywhere(remaining)
        else:
            link = await search.ask(search.leading, remaining)
        self._links.held.add(link)
        return link

    # -- The cluster ---------------------------------------------------------------------

    def leader(self, timeout: float | None = None) -> Deferred[tuple[str, str]]:
        """Return the leader's id and its client address, once a node knows them."""
        return self._start(timeout, self._cluster.leader)

    def status(
        self, server: str | None = None, timeout: float | None = None
    ) -> Deferred[dict[str, object]]:
        """Return a node's status of itself and its cluster.

        Args:
            server: a member's id, or a client address; if it is None, the leader if it is
                known already, or else any node.
            timeout: seconds, in place of `timeout_seconds`.

        Raises:
            NotFound: no member has that id, or the cluster knows no client address of it.
            NotAppended: the server cannot be reached.
            Timeout: there was no answer in time.
        """
        return self._start(timeout, self._cluster.status, server)

    def leader_status(self, timeout: float | None = None) -> Deferred[dict[str, object]]:
        """Return the leader's status of itself and its cluster.

        If no node answers at the address that the cluster has for it, it is looked for among the
        addresses that this client was given.
        """
        return self._start(timeout, self._cluster.leader_status)

    def get_entry(self, index: int, timeout: float | None = None) -> Deferred[dict[str, object]]:
        """Return the committed entry at `index`, as a dict.

        Raises:
            NotFound: it is not committed, or was dropped from the log.
            Timeout: there was no answer in time.
        """
        return self._start(timeout, self._cluster.get_entry, index)

    def take_snapshot(self, server: str, timeout: float | None = SNAPSHOT_SECONDS) -> Deferred[int]:
        """Let `server`, a member's id or an address, take a snapshot; fire with its last index."""
        return self._start(timeout, self._cluster.take_snapshot, server)

    def transfer_leadership(self, target: str = "", timeout: float | None = None) -> Deferred[str]:
        """Transfer the leadership to `target`, or to the most up-to-date voter; fire with its id.

        Raises:
            OutcomeUnknown, Timeout: it may be in progress; ask `leader`.
            Refused: and its leaves: `target` cannot lead.
        """
        return self._start(timeout, self._cluster.transfer_leadership, target, changes=True)

    # -- Members -------------------------------------------------------------------------

    def set_configuration(
        self,
        members: Iterable[MemberLike],
        timeout: float | None = CHANGE_SECONDS,
        *,
        replace: bool = False,
        expected_index: int | None = None,
        force: bool = False,
    ) -> Deferred[None]:
        """Add or update `members`, or with `replace` make them the cluster; fire when complete.

        Each is a `Member`, or a mapping of its fields: `id`, and if needed `peer_address`,
        `client_address`, `voter` and `incarnation`. Addresses that are empty stay as they are.

        Args:
            members: see above.
            timeout: seconds; a server that joins has to catch up first.
            replace: remove all others.
            expected_index: `configuration_index` of the status from which the members were
                computed; another one is refused.
            force: begin even if too few of the future voters are heard.

        Raises:
            BadConfiguration: the members are wrong; the text names the error.
            ConfigurationInProgress: another change is not finished, or was made meanwhile.
            ConfigurationAbandoned: the change was taken back; the text says why.
            OutcomeUnknown, Timeout: the change may be in progress; ask `status`.
        """
        change = self._cluster.set_configuration
        return self._start(timeout, change, members, replace, expected_index, force, changes=True)

    def add(self, member: MemberLike, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Add a voter: a learner at first, promoted once it has caught up.

        This and the other changes of one member fail as `set_configuration` does, or with
        `NotFound`. They never overwrite a change that another client makes at the same time, and
        never bootstrap a cluster.
        """
        return self._edit(timeout, member_changes.adding, member)

    def add_learner(self, member: MemberLike, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Add a server that gets the log and never votes, until it is promoted."""
        return self._edit(timeout, member_changes.adding_learner, member)

    def promote(self, id: str, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Let the learner `id` vote, once it has caught up."""
        return self._edit(timeout, member_changes.promoting, id)

    def remove(self, id: str, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Remove the member `id`."""
        return self._edit(timeout, member_changes.removing, id)

    def replace(self, old: str, new: MemberLike, timeout: float = CHANGE_SECONDS) -> Deferred[None]:
        """Let `new` join, and remove `old` in the same step as `new` gets its vote."""
        return self._edit(timeout, member_changes.replacing, old, new)

    def _edit(self, timeout: float, make: Callable[..., Edit], *given: object) -> Deferred[None]:
        try:
            edit = make(*given)
        except RaftError as error:
            return fail(error)
        return self._start(timeout, self._cluster.edit_members, edit, changes=True)

    # -- Disaster recovery ---------------------------------------------------------------

    def backup(
        self,
        path: str,
        timeout: float = BACKUP_SECONDS,
        *,
        progress: Callable[[int], object] = no_progress,
        keys: Keyring = NO_KEYS,
    ) -> Deferred[Backup]:
        """Save the cluster's state to the new file `path`; fire once it is whole and durable.

        Every write that was answered before this call is in it. One node is asked: the leader
        if it is known, else the first of the endpoints that can. The cluster goes on serving.

        Args:
            path: of the file; there must be none.
            timeout: seconds until a node has begun to give it. Then every chunk has half a
                minute.
            progress: called after each chunk, with the bytes so far.
            keys: encrypt the file with the first of these.

        Raises:
            BadConfiguration: the file exists already.
            OSError: the file cannot be written.
            Timeout, NotApplied: no node could give it, or give it to its end. Nothing is left
                behind; try again.
        """
        from raft.client.backups import BackupTransfer

        return self._start(timeout, BackupTransfer(self._search, path, keys, progress).save)

    def restore(
        self,
        path: str,
        timeout: float = RESTORE_SECONDS,
        *,
        replace: bool = False,
        progress: Callable[[int], object] = no_progress,
        keys: Keyring = NO_KEYS,
    ) -> Deferred[int]:
        """Replace the cluster's state by the backup `path`; fire with the entry's index.

        The file is read through before anything is done. Nothing changes until all of it has
        arrived; then the state is replaced on all servers at one index of the log: writes
        before it are gone, later ones stay, and all sessions of clients have ended.

        Args:
            path: of a file that `backup` made, of this cluster or of another one.
            timeout: seconds for all of it; it begins again with a new leader.
            replace: allow it even if commands have changed the state before.
            progress: called after each chunk, with the bytes so far.
            keys: for an encrypted file.

        Raises:
            BadBackup: the file is damaged, or of a machine that this cluster does not run.
            WouldReplace: there is a state already, and `replace` is not set.
            OSError: the file cannot be read.
            OutcomeUnknown, Timeout: with `appended`, it may still be restored; else nothing is
                changed.
        """
        from raft.client.backups import BackupTransfer

        transfer = BackupTransfer(self._search, path, keys, progress)
        return self._start(timeout, transfer.restore, replace, changes=True)

    def skip(self, index: int, timeout: float = SKIP_SECONDS) -> Deferred[int]:
        """Let no server execute the command of entry `index`, at which all of them stop.

        The nodes must hold their machines (`twistd raft --hold`), a majority of them at least.
        Fires with the index of the entry that says so, once it is committed.

        Raises:
            NotFound: the entry is not committed, or is in a snapshot.
            Refused: it is no command, or the leader has applied it, or does not hold its machine.
            OutcomeUnknown, Timeout: it may still be skipped; asking again does no harm.
        """
        return self._start(timeout, self._cluster.skip, index, changes=True)

    def finalize_upgrade(self, timeout: float = CHANGE_SECONDS) -> Deferred[bool]:
        """Switch to the version or schema that all members run; fires with whether one was waiting.

        This is needed if a member has manual upgrades. Afterwards the former release cannot start.

        Raises:
            Refused: a member runs other code, or is not connected.
            OutcomeUnknown, Timeout: the switch may still happen; it is safe to ask again.
        """
        return self._start(timeout, self._cluster.finalize_upgrade, changes=True)

    # -- Sessions ------------------------------------------------------------------------

    @property
    def session(self) -> SavedSession | None:
        """The session to save before a write, to repeat it after a restart of the application.

        None if there is no session yet, or if commands wait that have no number, so
        that the next one is not certain.
        """
        return self._session_keeper.saved if self._session_keeper is not None else None

    @property
    def has_sessions(self) -> bool:
        """Whether it writes within sessions."""
        return self._session_keeper is not None

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed is not None

    @property
    def reactor(self) -> Any:
        """Its reactor, with a time that no wall clock moves."""
        return self._reactor

    def twin(self, timeout_seconds: float) -> RaftClient:
        """Return a client of the same cluster, without sessions and with connections of its own.

        Its requests do not wait behind those of this one, and it is quick to leave a node that
        hangs. It is closed with this one.
        """
        twin = RaftClient(
            self._search.addresses,
            reactor=self._reactor,
            timeout_seconds=timeout_seconds,
            connect_timeout_seconds=self._connect_seconds,
            allow_plaintext=self._links.allow_plaintext,
            sessions=False,
            chance=self._rng,
            dial=AdaptiveDial(self._links.dial, self._seconds),
        )
        twin._search.share_members(self._search)
        self._twins = [*(each for each in self._twins if not each.is_closed), twin]
        if self.is_closed:
            twin.close()
        return twin

    def open_session(self, timeout: float | None = None) -> Deferred[SavedSession]:
        """Open the session, unless there is one; fires with the value of `session`.

        Raises:
            Timeout: there was none in time.
            Overloaded: writes wait already, so that the next number is not certain.
            BadConfiguration: the client has `sessions=False`.
        """
        if self._session_keeper is None:
            return fail(BadConfiguration("sessions: there are none with sessions=False"))
        return self._start(timeout, self._session_keeper.open)

    def close(self, keep_session: bool = False) -> Deferred[None]:
        """End everything: fire when all connections are closed; calls afterwards fail.

        A write that was sent ends with `OutcomeUnknown`, everything else with
        `NotAppended`. The cluster is told that the session is over, within a second, unless
        `keep_session` says that the application will go on with it.
        """
        check_thread(self._reactor, "RaftClient")
        if self._closed is None:
            self._closed = NotAppended("the client is closed")
            for call in (self._turn, self._pause):
                if call is not None:
                    call.cancel()
            self._turn = self._pause = None
            self._deadlines.stop()
            self._probes.stop()
            for task in list(self._tasks):
                task.cancel()
            self._writes.close(self._closed)
            self._reads.close(self._closed)
            if self._spread is not None:
                self._spread.close(self._closed)
            if self._recording is not None:
                self._recording.close()
            self._ended: Deferred[None] = succeed(None)
            if self._session_keeper is not None:
                self._ended = self._session_keeper.close(self._links.kept, keep_session)
        twins = [twin.close() for twin in self._twins]
        closed: Deferred[None] = Deferred()

        def ended(_: None) -> None:
            closing = gatherResults([self._links.close(), *twins])
            closing.addCallback(lambda _: closed.callback(None))

        self._ended.addCallback(ended)
        return closed

    # -- Tasks -----------------------------------------------------------------------------

    def _start(
        self,
        timeout: float | None,
        work: Callable[..., Coroutine[Any, Any, T]],
        *arguments: object,
        changes: bool = False,
    ) -> Deferred[T]:
        """Begin a request that is no batch; `work` gets a `Remaining` and the arguments.

        If it `changes` something, its outcome is unknown when the client is closed.
        """
        check_thread(self._reactor, "RaftClient")
        try:
            seconds = self._timeout_seconds if timeout is None else checked_timeout(timeout)
        except RaftError as error:
            return fail(error)
        if self._closed is not None:
            return fail(self._closed)
        deadline = self._seconds() + seconds

        def name_timeout(failure: Failure) -> Failure:
            if isinstance(failure.value, Timeout):
                failure.value.after(seconds, "change" if changes else "")
            return failure

        task = self._run(work(lambda: deadline - self._seconds(), *arguments), changes)
        return task.addErrback(name_timeout)

    def _run(self, work: Coroutine[Any, Any, T], changes: bool = False) -> Deferred[T]:
        """Run a coroutine that `close` cancels."""
        task = Deferred.fromCoroutine(work)
        self._tasks.add(task)

        def ended(result: Any) -> Any:
            self._tasks.discard(task)
            self._links.prune()
            if self._closed and isinstance(result, Failure) and result.check(CancelledError):
                raise OutcomeUnknown("the client was closed") if changes else self._closed
            return result

        return task.addBoth(ended)

    # -- Turns -----------------------------------------------------------------------------

    def _hooks(self) -> Hooks:
        return Hooks(
            begin=self._begin,
            refused=self._refused,
            delivered=self._pauses.reset,
            wake=self._wake,
            filled=self._filled,
            seconds=self._seconds,
            last_error=self._last_error,
            seen=self._note_seen,
            split=self._split,
        )

    def _begin(self, queue: RequestQueue, timeout_seconds: float) -> RequestBatch:
        check_thread(self._reactor, "RaftClient")
        deadline = self._seconds() + timeout_seconds
        batch = RequestBatch(queue, next(self._numbers), timeout_seconds, deadline)
        self._deadlines.add(batch)
        self._wake()
        return batch

    def _last_error(self) -> RaftError | None:
        return self._search.last_error or (
            self._session_keeper.last_error if self._session_keeper is not None else None
        )

    def _split(self, batch: RequestBatch, count: int) -> RequestBatch:
        rest = batch.split(count, next(self._numbers))
        self._deadlines.add(rest)
        return rest

    def _note_seen(self, index: int) -> None:
        if self._seen is not None and index > self._seen:
            self._seen = index

    def _moved_to(self, cluster_id: str) -> None:
        """Go on with a recovered cluster, whose indexes begin below those already seen."""
        if self._seen is not None:
            self._seen = 0
        self._links.leave_others(cluster_id)
        for twin in self._twins:
            twin._moved_to(cluster_id)

    def _wake(self) -> None:
        if self._turn is None and self._closed is None:
            self._turn = self._reactor.callLater(0, self._send)

    def _send(self) -> None:
        """Send the requests of this turn, or look for the leader."""
        self._turn = None
        # Requests that are issued after this must not slip into a box that is packed already.
        self._writes.open = self._reads.open = None
        if self._spread is not None:
            self._spread.queue.open = None
            self._spread.send()
        link = self._links.kept
        if link is None or not link.usable:
            if self._is_wanted:
                self._seek()
        elif self._pause is None:
            link.connection.gathers = True
            try:
                self._writes.send(link)
                self._reads.send(link)
            finally:
                link.connection.gathers = False
            link.connection.flush()
        if self._probes.timer is None and self._owes:
            self._probes.start()

    def _filled(self, queue: RequestQueue) -> None:
        """Let a full box leave before the turn ends, if there is a leader to take it."""
        link = self._links.kept
        is_spread = self._spread is not None and queue is self._spread.queue
        if link is None or not link.usable or self._pause is not None or is_spread:
            return
        if queue.send_full(link):
            link.connection.flush()

    @property
    def _owes(self) -> bool:
        """Whether an answer is missing for which the connection must be watched."""
        if self._reads.sent or (self._session_keeper is not None and self._writes.sent):
            return True
        return self._spread is not None and bool(self._spread.queue.sent)

    def _is_needed(self, link: NodeLink) -> bool:
        """Tell whether `link` carries a write that cannot be repeated elsewhere."""
        return self._session_keeper is None and any(
            each.link is link for each in self._writes.sent.values()
        )

    @property
    def _is_wanted(self) -> bool:
        return self._writes.wanted or self._reads.wanted

    # -- Following the leader ----------------------------------------------------------------

    def _refused(self, error: RaftError, link: NodeLink) -> None:
        """Decide where, and when, requests that `link` returned are sent again."""
        if self._closed is not None:
            return
        if link is not self._links.kept:
            # Another batch of that link was refused before, and has begun the search.
            self._wake()
        elif isinstance(error, OF_ITSELF) and link.usable:
            if self._pause is None:
                self._pause = self._reactor.callLater(self._pauses.next(), self._resume)
        else:
            self._links.kept = None
            route = self._search.route
            route.new_round()
            # A node that has just refused is not asked at once, even if others call it the leader.
            route.visited(link.address)
            if isinstance(error, NotLeader) and error.address:
                route.hint(error.address)
            self._seek()

    def _resume(self) -> None:
        self._pause = None
        self._wake()

    def _link_lost(self, link: NodeLink) -> None:
        if self._is_wanted or (self._spread is not None and self._spread.queue.wanted):
            self._wake()

    def _seek(self) -> None:
        if not self._is_seeking:
            self._is_seeking = True
            self._run(self._find())

    async def _find(self) -> None:
        """Ask node after node until one says that it leads; then send the waiting requests."""

        def remaining() -> float:
            return math.inf if self._is_wanted else 0.0

        try:
            link = await self._search.leader(remaining)
        except (Timeout, CancelledError):
            # All waiting requests have expired or were cancelled, or the client is closed.
            return
        finally:
            self._is_seeking = False
        self._links.kept = link
        self.log.debug("Following {server} at {address}", server=link.server, address=link.address)
        self._wake()
