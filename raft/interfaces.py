"""The contracts that an application, or a part of the library, may provide.

Everything here is called in the reactor's thread unless it says otherwise. The module is long
because all contracts stand in one place.
"""

from __future__ import annotations

import math
import random
import uuid
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Protocol

from attrs import field, frozen
from zope.interface import Attribute, Interface

from raft.core.configuration import Configuration, Member
from raft.errors import BadCommand, RaftError
from raft.numbering import SessionCall

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from raft.core.messages import Run
    from raft.core.outputs import HardState

Value = None | bool | int | float | str | bytes | list[Any] | tuple[Any, ...] | dict[Any, Any]
"""A plain value, as MessagePack carries it. Tuples are accepted and arrive as lists.

Its containers hold `Any`, because a `list[str]` would be no `list[Value]` to a type checker. What a
call returns is `Any`, as with `json.loads`: only the state machine and the codec know its type.
"""


class Context(Protocol):
    """What `IStateMachine.apply` may know besides the command; valid during the call only.

    All of it is the same on every server. `time` is the cluster's time in seconds: it
    never runs backwards and no wall clock moves it. Use it, `date`, `random` and `uuid` in
    place of the `time`, `datetime`, `random` and `uuid` modules.
    """

    @property
    def index(self) -> int:
        """The command's log index."""

    @property
    def term(self) -> int:
        """The term of the leader that appended it."""

    @property
    def time(self) -> float:
        """The cluster's time, in seconds; it stands still without a leader."""

    @property
    def date(self) -> datetime:
        """The date in UTC at which the leader appended the command, by the leader's wall clock.

        It goes back if that clock is set back, or the next leader's is behind: measure durations
        with `time`. It is 1970-01-01 00:00 if the leader's release wrote no dates.
        """

    @property
    def random(self) -> random.Random:
        """A generator seeded from the log: the same numbers on every server."""

    def uuid(self) -> uuid.UUID:
        """Return the next UUID drawn from the log."""


class IStateMachine(Interface):
    """The application's state: replicated by applying the same commands everywhere.

    Called in the reactor's thread, one call at a time, never concurrently. Wherever a machine is
    wanted, an object that can be adapted to this interface will do, such as a `Replicated` one.
    """

    def apply(command: Value, context: Context) -> Value:
        """Apply a committed command and return its result.

        Called once for each command, in log order, the same on every server: it must
        be deterministic. Other requests wait for it; raise `raft.errors.CommandError` to refuse a
        command (a result like any other). Any other exception is recorded as
        `CommandFailed`, and the state must then be unchanged. MemoryError,
        RecursionError, OSError and everything that is no `Exception` stop this node.

        It may keep the command. The result is encoded before the next call; if that fails, the
        command stays applied, and the caller gets `ResultDropped`.
        """

    def query(query: Value) -> Value:
        """Answer from the current state; change nothing. May raise `CommandError`."""

    def snapshot() -> Iterable[bytes]:
        """Return the state of this moment, as chunks of bytes of at most 1 MiB.

        Must be cheap to call; chunks are taken later, a few at a time, while `apply`
        goes on, and must not show later commands. If the returned object has a
        method `close`, it is called in the end, also if no chunk was taken. If it has
        `give_up`, that is called first when the snapshot is given up, and then the rest is taken
        as before: these chunks are thrown away, and each may do a part of the tidying.
        """

    def restore(chunks: Iterator[bytes]) -> None:
        """Replace the state by the one whose `snapshot` gave these chunks.

        Chunk borders may differ from those given. Raise to refuse; the node stops.
        """


class IGradualStateMachine(IStateMachine):
    """A machine that can take a snapshot in step by step, so that a large one stops nothing else.

    A node takes in snapshots and backups in this way while it serves; a start calls `restore`.
    """

    def restoring(chunks: Iterator[bytes]) -> Iterator[object]:
        """Return an iterator that does what `restore` does, a few milliseconds in each step.

        The values that it yields mean nothing. The state is the snapshot's when it ends. Until then
        nothing else of the machine is called, unless another snapshot takes this one's place: then
        the iterator is dropped, and a new one begins with whatever state there is.
        """


class IPreparingStateMachine(IStateMachine):
    """A machine with queries that need work which is too long for one turn of the reactor."""

    def prepare(query: Value, may_work: bool) -> bool:
        """Tell whether `query` can be answered at once; if not, do a millisecond of the work.

        Asked before each query. If it says no, it is asked again in a later turn, between
        other calls, and so on until the query's time is over. It must not change the answers of
        queries. Without `may_work` it only tells: this turn had enough to do.
        """


class IEncodedStateMachine(IStateMachine):
    """A machine that keeps values as MessagePack, and so can do without decoding large ones.

    Outside of `apply`, a very large query or command comes as `raft.codec.outline` gives it: its
    long lists and dicts are a `msgspec.Raw`.
    """

    def decoding(payload: memoryview) -> Generator[None, None, Value]:
        """Return, from steps of a few milliseconds, what `apply` gets for a very large command.

        It changes no state. `apply` must come to the same outcome as with the decoded command, and
        bytes that cannot be decoded must raise ValueError. No command comes between the steps and
        that `apply`, but queries do. A codec with a `command_type` does not ask for this.
        """

    def encoded_answer(query: Value) -> bytes:
        """Return the answer of `query` as MessagePack. A node calls this in its place."""


class IBatchStateMachine(IStateMachine):
    """A machine with a fast path for runs of its commonest command.

    A codec with a `command_type` does not use it.
    """

    def apply_leading(payloads: Sequence[bytes | memoryview]) -> int:
        """Apply the first of these encoded commands in a few milliseconds; return their number.

        It may stop at any command. It must stop before one for which decoding or `apply` would
        raise, return something else than None, or use the context. The state must be what `apply`
        would leave. An exception stops the node.
        """


class IQuotaStateMachine(IStateMachine):
    """A machine in memory that refuses to grow past a quota, which is the same on every node.

    The leader appends the smallest `limits.quota_bytes` of all members to the log. The attributes
    are replicated state, and so belong into snapshots.
    """

    used_bytes: int = Attribute("About the memory that the state takes.")
    quota_bytes: int = Attribute("The quota in force, or 0. The node sets it between two commands.")
    inherited_bytes: int | None = Attribute(
        "`used_bytes` at the switch to the first version with a quota; an automatic quota stays "
        "above it. None before that, and then no quota is set."
    )


class LongQuery(Exception):
    """Raised by `ILongQueryStateMachine.quick_query`: a read view must answer this query."""


class IReadView(Interface):
    """The state of one moment, which stays as it is while commands and restores go on."""

    def query(query: Value, timeout_seconds: float) -> Value:
        """Answer as `IStateMachine.query` does, or raise once the timeout has passed.

        Called in another thread, one call at a time for each view.
        """

    def interrupt() -> None:
        """Let the call of `query` that is running, and any later one, raise soon."""

    def close() -> None:
        """Release the view: once, when no `query` runs. The machine may be closed by then."""


class ILongQueryStateMachine(IStateMachine):
    """A machine whose long queries run in other threads, while it goes on applying commands."""

    def quick_query(query: Value) -> Value:
        """Answer as `query` does, or raise `LongQuery` after about a millisecond at most.

        A node calls it in the place of `query`, but for queries that wait for a change.
        """

    def read_view() -> IReadView | None:
        """Return a view of the present state, at once.

        While other views are open it may return None, and is asked again when they are closed.
        """


class IProgressingStateMachine(IStateMachine):
    """A machine that shows that a slow call advances, so that its node does not count as stuck.

    `timings.busy_timeout` then counts from the last progress, and not from the start of the call.
    Report only work that is certain to end: a leader keeps its office for as long as it reports.
    """

    progress = Attribute("An int that changes as a call advances. Another thread reads it.")


class ITimedStateMachine(IStateMachine):
    """A machine in which things fall due: the leader appends commands for it, called ticks.

    Both methods are called on the leader alone, and must change no replicated state. One tick is
    under way at a time. After an election, a stall or a slow call, the leader first serves clients
    for a second in all. If stalls leave hardly a break, one tick is appended every 30 seconds.
    """

    def wants_tick(time: float, date: float) -> bool:
        """Tell whether a tick is needed; asked after each apply and heartbeat, so be quick.

        `time` is the cluster's, as `Context.time`. `date` is the leader's `time.time()`.
        """

    def tick(date: float) -> Value:
        """Return the command to append. `apply` gets it like any other, perhaps twice."""


LONGEST_WAIT_SECONDS = 60.0
"""A node holds a waiting query for no longer."""


class IWaitingStateMachine(IStateMachine):
    """A machine whose queries can wait for a change, with `wait` of a client or node.

    A topic is any text that names a part of the state. Both methods must change no replicated
    state. After a snapshot or backup has replaced the state, all queries are looked at again.
    """

    def awaits(query: Value) -> Collection[str]:
        """Return the topics of which one must change before `query` has an answer; none if it has.

        When its time is over, the query is answered all the same.
        """

    def changed() -> Collection[str] | None:
        """Return the topics that changed since the last call; None for all.

        Called after commands were applied. An exception stops this node.
        """


class IQueueingStateMachine(IWaitingStateMachine):
    """A machine with commands that only join a queue, such as a request for a contended lock.

    While queries wait, the leader holds such a command back for up to 10 ms, so that it shares the
    commit of the next one. The order of commands stays as it is.
    """

    def only_queues(command: Value) -> bool:
        """Tell whether `command` can have no effect before another one; change nothing."""


class IRevivedStateMachine(IStateMachine):
    """A machine that must know when history was lost, for example because indexes repeat then."""

    def revived(context: Context) -> None:
        """Go on after a backup was restored, or a survivor went on alone.

        Called at the same entry on every server; it must be as deterministic as `apply`. Any
        exception stops this node.
        """


class IOnDiskStateMachine(IStateMachine):
    """A machine that keeps its own durable state, with the replica's notes beside it [RULES S5].

    Called in the reactor's thread, one call at a time: `open` first, then batches of `begin`,
    any number of `apply` (or one `restore`), `commit`; queries and `snapshot` between batches.
    A batch becomes durable as a whole or not at all: a process may end at any moment, and
    uncommitted commands are applied again. After a failed batch only `close` is called.
    Exceptions of these methods stop this node.
    """

    def open() -> Iterable[tuple[bytes, bytes]]:
        """Open the durable state, or make it if there is none; return all notes. May block."""

    def begin() -> None:
        """Begin a batch."""

    def commit(last_applied: int, notes: Mapping[bytes, bytes | None]) -> None:
        """End the batch and make it visible to queries, with `notes` in the same transaction.

        `last_applied` is the index of the last applied entry, for the machine's own use. Notes are
        opaque: each replaces the one under the same key, None removes it.
        The batch may be lost with the computer's power, as long as no earlier one is lost
        without the later ones: the log has it still.
        """

    def restore(chunks: Iterator[bytes]) -> None:
        """Replace the state, as in `IStateMachine`; the notes of before are all forgotten.

        Called within a batch: until `commit`, the earlier state must stay durable. If the machine
        is also an `IGradualStateMachine`, the batch stays open for all steps of `restoring`, and
        of a further `restoring` that takes its place.
        """

    def close() -> None:
        """Close everything. Only `open` is called after that."""


class IVersionedStateMachine(IStateMachine):
    """A machine that can also behave like earlier releases: for upgrades without a stop.

    While servers are upgraded one by one, old code and new must come to the same state. So new
    code behaves as `active_version` says, and an entry of the log raises that on every server
    at the same place, once every member of the cluster supports it. Each log begins with version 1,
    which is also the version of a machine without versions.

    A class may drop behaviour that no log and no snapshot needs: `oldest_version` is then
    the first version that it supports; 1 without such an attribute.
    """

    version: int = Attribute(
        "The newest version that it can, from 1 on; the same in each instance."
    )
    active_version: int = Attribute(
        "The version to behave as, 1 in a new instance. The node sets it: before the first call "
        "but for `open`; before `restore`, to that of the snapshot; and when `switch` has "
        "returned. `apply`, `query`, `snapshot` and `restore` go by it: what `snapshot` gives "
        "must be readable by the releases that can this version."
    )

    def switch(version: int) -> None:
        """Change the state for `version`, which the cluster uses from the next command on.

        Called once for each switch, between two commands, at its place in the log;
        `active_version` is still the one before, and steps between may be skipped. It must be as
        deterministic as `apply`; a snapshot that is being read must show none of it. Any
        exception stops this node.
        """


class ISchemaStateMachine(IStateMachine):
    """A machine whose schema travels in the log, so that the data refuses code that does not fit.

    A schema is any description of the commands and the state, as bytes. The leader appends its own
    before the first command, and again once all members run code with the same other one. Until
    then new code behaves as `active_schema` says. `raft.objects` is built on this.
    """

    schema: bytes = Attribute("The schema of this code; not empty, and the same in each instance.")
    active_schema: bytes = Attribute(
        "The schema in force, empty in a new instance. It is part of the machine's snapshots."
    )

    def check_schema(schema: bytes) -> None:
        """Raise `BadConfiguration` unless this code can behave as `schema` says.

        Its text should give the difference and the remedy. A node calls it at its start for each
        schema in its log, and before each switch.
        """

    def switch_schema(schema: bytes) -> None:
        """Let `schema` be `active_schema` from the next command on.

        It must be as deterministic as `apply`. Any exception stops this node.
        """


@frozen
class SnapshotMeta:
    """The description of a snapshot, besides the machine's bytes [RULES N1].

    `machine_version` is the version in force if the machine has versions; otherwise the machine's
    own `machine_version`.
    """

    index: int
    term: int
    configuration: Configuration
    configuration_index: int
    time_us: int
    machine: str = ""
    machine_version: int = 0


def _first_hard_state() -> HardState:
    # Clients import this module too, and the core's outputs would slow their start by a tenth.
    from raft.core.outputs import HardState

    return HardState()


@frozen
class Recovered:
    """The state that storage found: a server goes on from it after a restart.

    `snapshot` is the newest good one, or None. The log holds entries from `first_index`
    on: `first_index` is at most one above the snapshot's index. `prev_term` is the term of
    the entry before the first (0 for none). `configurations` are those in the log, by index.
    `skips` are the entries of the log that skip others: from their index to the one that they name.
    `snapshot_bytes` is the approximate size of the snapshot's machine bytes. `lost` is (term,
    index) of the last entry that the log held before it was damaged, while it is being repaired.
    """

    hard_state: HardState = field(factory=_first_hard_state)
    snapshot: SnapshotMeta | None = None
    first_index: int = 1
    prev_term: int = 0
    runs: tuple[Run, ...] = ()
    configurations: tuple[tuple[int, Configuration], ...] = ()
    last_time_us: int = 0
    snapshot_bytes: int = 0
    skips: Mapping[int, int] = field(factory=dict)
    lost: tuple[int, int] = (0, 0)


class ISnapshotWriter(Interface):
    """A snapshot file that is being written. May be used from any one thread."""

    def write(chunk: bytes) -> None:
        """Add machine bytes."""

    def commit() -> None:
        """Make it durable under its name: sync, rename, sync the directory. Blocks."""

    def abort() -> None:
        """Remove what was written."""


class IStorage(Interface):
    """Stable storage of one server: the log with hard state, and snapshots.

    `recover` first, once; then `start`; then saves. Saves are carried out in order, off
    the reactor's thread. The first failed write or sync poisons the store: `failed` is
    called once and nothing is ever acknowledged after that [RULES D3].
    """

    full: bool = Attribute("Whether the disk has no room for new entries [RULES D4].")
    sync_count: int = Attribute("How many syncs were done, for metrics.")

    def recover() -> Recovered:
        """Read what is there. Blocks. Raises `StorageDamaged` or `StorageFailed`."""

    def start(
        call_from_thread: Callable[..., object],
        saved: Callable[[int], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        """Start the writer; `saved(ticket)` and `failed(error)` go through `call_from_thread`."""

    def save(
        ticket: int,
        hard_state: HardState | None,
        truncate_from: int | None,
        start: int,
        end: int,
        records: bytes,
        waits: bool = False,
    ) -> bool:
        """Queue one save: hard state, then truncation, then `records` [start, end).

        Tickets grow. `records` are whole records, end to end; start == end and b"" where there
        are none. Never blocks, unless it `waits`: then for a few milliseconds at most. Returns
        whether the save is durable already; then `saved` is not called for it.
        """

    def read(start: int, end: int, limit_bytes: int) -> tuple[int, bytes]:
        """Return (end, records) of saved entries from `start`: at least one, whole records.

        At most up to `end` (exclusive) and at most `limit_bytes` unless a single record is
        larger. Raises KeyError if `start` is not (or no longer, or not yet) there.
        May block for a disk read; entries that are queued but not yet written are not there.
        """

    def create_snapshot(meta: SnapshotMeta) -> ISnapshotWriter:
        """Begin a snapshot file. May be called in any thread."""

    def open_snapshot(index: int) -> tuple[SnapshotMeta, Iterator[bytes]]:
        """Open the snapshot up to `index`, verifying as it is read. Raises KeyError."""

    def mark_snapshot(ticket: int, index: int, term: int, keep_log: bool, keep_from: int) -> None:
        """Queue the mark of the committed snapshot up to `index`, answered like a save.

        `keep_log` False discards the whole log after `index` too. Then entries below `keep_from`
        may go (except those that the previous snapshot needs [RULES N7]), and older snapshots.
        """

    def stop() -> Deferred[None]:
        """Finish what is queued, stop the writer, close all files."""


CONSISTENCIES = ("linearizable", "lease", "local", "bounded")
"""The consistencies of reads; see `ReadTerms`."""

HIGHEST_INDEX = (1 << 63) - 1


@frozen
class ReadTerms:
    """The demands of a read on the state that it is answered from [RULES R8-R10].

    Attributes:
        consistency: `linearizable`, confirmed by a quorum, from any node; `lease`,
            the same by the leader's lease if it has one; `local`, the node's present
            state; `bounded`, the same if it is no older than `max_age_seconds`. Empty is
            `linearizable` if the node leads or passes requests on, and a redirect elsewhere.
        min_index: the state must have applied this index: the caller's last write, or read.
        max_age_seconds: the longest time for which the node may not have known its state to be
            current; for `bounded`, and only for it.

    Raises:
        BadCommand: a value is none of these; the text names the right ones.
    """

    consistency: str = ""
    min_index: int = 0
    max_age_seconds: float | None = None

    def __attrs_post_init__(self) -> None:
        """Refuse values that make no sense."""
        word, index, age = self.consistency, self.min_index, self.max_age_seconds
        if word not in ("", *CONSISTENCIES):
            raise BadCommand(f"consistency is {word!r}; use one of {', '.join(CONSISTENCIES)}")
        if not _is_whole(index) or not 0 <= index <= HIGHEST_INDEX:
            raise BadCommand(f"min_index is {index!r}; give the index of an entry, 0 or more")
        if age is not None and (not _is_number(age) or not age >= 0 or age == math.inf):
            raise BadCommand(f"max_age is {age!r}; give seconds, 0 or more")
        if (word == "bounded") != (age is not None):
            raise BadCommand("max_age and consistency 'bounded' go together; give both or neither")

    @property
    def is_local(self) -> bool:
        """Whether the node asks no other node."""
        return self.consistency in ("local", "bounded")

    @property
    def on_any_node(self) -> bool:
        """Whether a follower answers too, even if it passes nothing on."""
        return self.consistency not in ("", "lease")


def _is_whole(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


PLAIN_TERMS = ReadTerms()


@frozen
class Indexed:
    """A result, and the state of the machine that it belongs to.

    Attributes:
        value: the machine's result or answer.
        index: of a write, its entry; of a read, the last entry that its state has applied. A
            later read with `min_index=index`, on any server, sees all of it.
        age_seconds: of a read, since when the node has not known that state to be current; 0
            if a quorum or a lease confirmed it, infinity if the node never knew.
    """

    value: Any
    index: int
    age_seconds: float = 0.0


Answer = Callable[[bytes | RaftError], None]
"""Takes the packed results of a batch, or the error of the whole of it; once."""


@frozen
class Stated:
    """Packed results of a batch, and the state that they belong to; see `Indexed`.

    `index` is of the last command written, or of the last entry that was applied.
    """

    results: bytes
    index: int
    age_seconds: float = 0.0


StatedAnswer = Callable[[bytes | Stated | RaftError], None]
"""As `Answer`; it also takes `Stated` results, if the caller asked for the index."""


class IRescueService(Interface):
    """A node's answers to clients that save its state, bring it back, or skip an entry.

    A provider of `IClientService` may provide this too; if it does not, such questions are
    refused. Calls, answers and errors are as there.
    """

    def take_snapshot() -> object:
        """Take a snapshot; return a Deferred of its last index."""

    def begin_backup(timeout_seconds: float) -> object:
        """Begin a backup; return a Deferred of its name and of the bytes of its meta."""

    def backup_piece(name: str, number: int) -> object:
        """Return a Deferred of piece `number`, empty after the last one; in order, from 0 on."""

    def end_backup(name: str) -> None:
        """Forget a backup: it is complete, or given up."""

    def begin_restore(id: bytes, meta: bytes, replace: bool) -> None:
        """Take the pieces of a backup after this; only the leader does."""

    def restore_piece(id: bytes, offset: int, piece: bytes, timeout_seconds: float) -> object:
        """Append a piece; return a Deferred that fires once it is applied."""

    def end_restore(id: bytes, size_bytes: int, digest: bytes, timeout_seconds: float) -> object:
        """Let the backup replace the state; return a Deferred of the entry's index."""

    def skip(index: int, timeout_seconds: float) -> object:
        """Let no server execute the entry; return a Deferred of the index that says so."""


class IWaitService(Interface):
    """A node's answers to queries that wait; a provider of `IClientService` may provide it."""

    def wait_for(
        query: bytes, timeout_seconds: float, min_index: int, answer: StatedAnswer
    ) -> None:
        """Answer an encoded query when the machine has an answer, or when its time is over."""


class IClientService(Interface):
    """A node's answers to clients; the transport calls it, once for each box.

    Called in the reactor's thread. Batches are answered by one call of their `answer`, at
    any later time or before the method returns; calls after the first, and answers to
    clients that have gone, do nothing. `raft.transport.arguments` packs results:
    `pack_results` from outcomes, or `pack_array` from items that are encoded already.
    The other methods return their answer or a Deferred of it. All may raise (or fail with)
    a `RaftError`, which becomes the question's answer; anything else is logged and
    answered with `ERROR`, without its text.
    """

    def write_batch(
        commands: list[bytes],
        timeout_seconds: float,
        answer: StatedAnswer,
        with_index: bool = False,
        session: SessionCall | None = None,
    ) -> None:
        """Append and apply encoded `commands`, in their order, after all earlier ones.

        Commands that are not appended within `timeout_seconds` are dropped, as `Timeout`. The
        answer is `Stated` if `with_index` asks for it and any of them was appended. With `session`
        they are that session's commands, from its number on.
        """

    def open_session(nonce: bytes, timeout_seconds: float) -> object:
        """Return a Deferred of the `OpenedSession`; `nonce` is the client's own, 8 bytes."""

    def keep_sessions(sessions: list[bytes], timeout_seconds: float) -> object:
        """Return a Deferred of booleans: for each of `sessions`, whether it is there."""

    def close_sessions(sessions: list[bytes], timeout_seconds: float) -> object:
        """End `sessions`; return a Deferred of booleans, whether each was there."""

    def read_batch(
        queries: list[bytes], timeout_seconds: float, terms: ReadTerms, answer: StatedAnswer
    ) -> None:
        """Answer encoded `queries` from a state as `terms` say; the answer may be `Stated`.

        `answer` may have the attribute `connection`: nobody waits unless that `is_open`.
        """

    def status() -> object:
        """Return the node's status as a plain dict, or a Deferred of it."""

    def leader() -> object:
        """Return (leader's id, its client address), both empty if none is known.

        A third item may list the client addresses of all members, a fourth the ids of those that
        are in a slow query, and a fifth whether this node forwards requests.
        """

    def set_configuration(
        members: tuple[Member, ...],
        timeout_seconds: float,
        replace: bool = False,
        expected_index: int | None = None,
        force: bool = False,
    ) -> object:
        """Add or update `members`; return a Deferred that fires once it is done.

        See `RaftService.set_configuration` for the other arguments.
        """

    def get_entry(index: int) -> object:
        """Return the committed entry as a plain dict, or a Deferred of it."""

    def transfer_leadership(target: str | None, timeout_seconds: float) -> object:
        """Hand the leadership on; return a Deferred of the new leader's id."""
