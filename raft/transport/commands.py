"""Every command on the wire, declared for `twisted.protocols.amp`.

This is the published contract: a stock `amp.AMP` with these declarations, or with its
own copy of them, can talk to a node in both roles. The manual's page on the wire is made of the
docstrings here. Raft's messages are one way, in both directions, and stand one to one beside
`raft.core.messages`; a client's questions have one answer each.

The errors of a question carry `RaftError.code` as AMP's error code, and as description
a JSON object of the error's facts. Those of single items of a batch ride in its results.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any, ClassVar, Final, Literal

from twisted.protocols import amp

from raft import errors
from raft.errors import RaftError
from raft.interfaces import IClientService, IRescueService
from raft.internal_interfaces import IUpgradeService
from raft.runtime.twisted_internals import set_error_factories
from raft.transport.arguments import PROTOCOL_VERSION as PROTOCOL_VERSION
from raft.transport.arguments import (
    BadValue,
    checked_index,
    checked_nonce,
    error_from_description,
    pack_plain,
    unpack_members,
    unpack_sessions,
)
from raft.transport.boxes import gather, spread


class LargeBytes(amp.Argument):
    """Bytes of any length, spread over numbered keys of the same box.

    The first 65,000 bytes stand under the argument's name, the next under `name.1`, then
    `name.2` and so on, each but the last with exactly 65,000 bytes. A reader joins the keys
    in order up to the first that is missing.
    """

    def __init__(self, optional: bool = False) -> None:
        """Say whether the argument may be left out; it is None then."""
        self.optional = optional

    def fromBox(
        self,
        name: bytes,
        strings: dict[bytes, bytes],
        objects: dict[str, object],
        proto: object,
    ) -> None:
        """Join the pieces found in `strings` into `objects`."""
        identifier = name.replace(b"-", b"_").decode("ascii")
        if self.optional and name not in strings:
            objects[identifier] = None
            return
        objects[identifier] = gather(strings, name)

    def toBox(
        self,
        name: bytes,
        strings: dict[bytes, bytes],
        objects: dict[str, object],
        proto: object,
    ) -> None:
        """Cut the value in `objects` into pieces of `strings`."""
        value = objects.get(name.replace(b"-", b"_").decode("ascii"))
        if value is None and self.optional:
            return
        if not isinstance(value, bytes):
            raise TypeError(f"{name.decode()} must be bytes, got {type(value).__name__}")
        strings.update(spread(name, value))


def _argument(kind: Callable[..., amp.Argument], optional: bool = False) -> amp.Argument:
    return kind(optional=optional)


_BOOLEAN = _argument(amp.Boolean)
_OPTIONAL_BOOLEAN = _argument(amp.Boolean, optional=True)
_INTEGER = _argument(amp.Integer)
_OPTIONAL_INTEGER = _argument(amp.Integer, optional=True)
_OPTIONAL_FLOAT = _argument(amp.Float, optional=True)
_STRING = _argument(amp.String)
_OPTIONAL_STRING = _argument(amp.String, optional=True)
_UNICODE = _argument(amp.Unicode)
_OPTIONAL_UNICODE = _argument(amp.Unicode, optional=True)
_LARGE_BYTES = LargeBytes()
_OPTIONAL_LARGE_BYTES = LargeBytes(optional=True)


def _by_depth() -> dict[type[Exception], bytes]:
    # AMP takes the first entry that an exception is an instance of: leaves must come first.
    ordered = sorted(errors.BY_CODE.values(), key=lambda error: -len(error.__mro__))
    table: dict[type[Exception], bytes] = {error: error.code.encode() for error in ordered}
    table[Exception] = b"ERROR"
    return table


_OF_ALL = (errors.BadCommand, errors.NodeStopped, errors.NodeFailed)
_OF_LEADERS = (errors.NotLeader, errors.ElectionInProgress)
_OF_READS = (*_OF_LEADERS, errors.Overloaded, errors.NotAppended, errors.Timeout)
_OF_WRITES = (
    *_OF_READS,
    errors.StorageFull,
    errors.MachineHeld,
    errors.Superseded,
    errors.OutcomeUnknown,
)


class Question(amp.Command):
    """A command with one answer, or one error.

    Each question tells here all that a node and its clients must know of it.

    Attributes:
        method: the method of `IClientService` or `IRescueService` that answers it. Each parameter
            has the name of an argument; `timeout_seconds` is `timeout_ms`.
        role: the role of a client that needs the question. An `admin` is a `writer` too, and a
            `writer` is a `reader`. Without `[tls]` every client is an admin.
        changes: whether it changes something. Without an answer its outcome is unknown then.
        raises: the errors that a node may answer, or their subclasses.
        takes: functions that turn an argument into the value of the parameter, if they differ.
        gives: functions that make the values of the response from the method's result.
    """

    errors: ClassVar = _by_depth()
    method: ClassVar[str]
    role: ClassVar[Literal["reader", "writer", "admin"]]
    changes: ClassVar[bool] = False
    raises: ClassVar[tuple[type[RaftError], ...]] = _OF_ALL
    takes: ClassVar[Mapping[str, Callable[[Any], object]]] = {}
    gives: ClassVar[Mapping[str, Callable[[Any], object]]] = {}

    @classmethod
    def ask(cls, service: object, given: Mapping[str, object], timeout_seconds: float) -> object:
        """Call the method of `service` with the arguments `given`; return its result.

        Raises:
            BadCommand: an argument makes no sense.
            Refused: the service does not provide the method.
        """
        interfaces = IClientService, IRescueService, IUpgradeService
        interface = next(each for each in interfaces if cls.method in each)
        provider = interface(service, None)
        if provider is None:
            raise errors.Refused(f"this node does not serve {cls.__name__}")
        # By position: providers may give the parameters names of their own.
        values = [
            timeout_seconds if name == "timeout_seconds" else cls._taken(name, given[name])
            for name in interface[cls.method].positional
        ]
        return getattr(provider, cls.method)(*values)

    @classmethod
    def _taken(cls, name: str, value: object) -> object:
        try:
            return cls.takes[name](value) if name in cls.takes else value
        except BadValue as error:
            raise errors.BadCommand(f"{name}: {error}") from error

    @classmethod
    def response_of(cls, result: object) -> dict[str, object]:
        """Return the values of the response that tells the method's `result`."""
        return {name: make(result) for name, make in cls.gives.items()}


def _or_none(text: str | None) -> str | None:
    return text or None


def _or_empty(text: str | None) -> str:
    return text or ""


def _same(value: object) -> object:
    return value


def _question(command: type[Question]) -> type[Question]:
    # Errors have constructors of their own, which AMP's habit of calling them with the
    # description would not meet.
    factories = {code.encode(): partial(error_from_description, code) for code in errors.BY_CODE}
    set_error_factories(command, factories)
    return command


class OneWay(amp.Command):
    """A command without an answer. Only the port for peers takes it, from the node that greeted."""

    role: ClassVar = "peer"
    requiresAnswer = False


@_question
class Hello(Question):
    """The handshake: the first command on a connection between servers, from the dialling one.

    A client may leave it out. Arguments, and the same names in the answer:

    - `version`: of this protocol.
    - `cluster_id`: empty if the server belongs to no cluster yet. A client leaves it empty to
      accept any cluster, and gets an empty one before a leader of the cluster has committed an
      entry.
    - `server_id` and `incarnation`: the speaker and the random name of its data directory; empty
      for a client.
    - `role`: `peer` or `client`. `target`: the id of the server that is meant.
    - `address`: where other servers dial the speaker.
    - `oldest_machine`, `newest_machine`: the versions that its state machine supports; 1 if
      missing. `schema`: the fingerprint of that machine's schema, if it has one.
    - `release`: the version of txraft; 0.1.0 if missing. `engine`: the version of SQLite, if that
      is the state machine.
    - `withheld`: what the speaker asks leaders not to append, with a blank between the words:
      `upgrade` if its upgrades are manual; `switch`, or the CRC-32 of a tick's first word, if it
      has skipped one since its start.
    - `life_count`, `lives`: how often the speaker was started from its directory, and the random
      names of the last 16 starts, the newest first, with a blank between them.
    - `term`: the last one that is durable at the speaker.
    - `committed`: a leader of the speaker's cluster has committed an entry. A server without any of
      it founds no other cluster.
    - `member_index`: the committed configuration that names the speaker's data directory. A server
      whose log names an earlier directory lets it in.
    - `is_new`: the speaker's log has no entry of a leader, so others can have lost no data with it.
    - `token`: a client's, in place of a certificate; it counts in the first box only.
    - `forwards`: the speaker is a member that passes questions on. Each of its further boxes has
      the key `caller`, such as `writer/shop`, and needs the role of that caller.

    Only in the answer:

    - `excluded_index`: a committed configuration without the asker, which was removed.
    - `digests`: the format of digests that the server compares; it takes `StateDigest`.
    - `reports`: the server sends and takes `Report`.
    - `command_bytes`: the largest command that the node takes from clients; 4 MiB if missing.
    - `recovered_at`: when a survivor of the cluster went on alone, in seconds since 1970. If the
      ids of two clusters begin alike, the later one is the client's.
    """

    arguments: ClassVar = [
        (b"version", _INTEGER),
        (b"cluster_id", _UNICODE),
        (b"server_id", _UNICODE),
        (b"incarnation", _UNICODE),
        (b"role", _UNICODE),
        (b"target", _OPTIONAL_UNICODE),
        (b"address", _OPTIONAL_UNICODE),
        (b"oldest_machine", _OPTIONAL_INTEGER),
        (b"newest_machine", _OPTIONAL_INTEGER),
        (b"schema", _OPTIONAL_UNICODE),
        (b"release", _OPTIONAL_UNICODE),
        (b"engine", _OPTIONAL_UNICODE),
        (b"withheld", _OPTIONAL_UNICODE),
        (b"life_count", _OPTIONAL_INTEGER),
        (b"lives", _OPTIONAL_UNICODE),
        (b"term", _OPTIONAL_INTEGER),
        (b"committed", _OPTIONAL_BOOLEAN),
        (b"member_index", _OPTIONAL_INTEGER),
        (b"is_new", _OPTIONAL_BOOLEAN),
        (b"token", _OPTIONAL_UNICODE),
        (b"forwards", _OPTIONAL_BOOLEAN),
    ]
    response: ClassVar = [
        (b"version", _INTEGER),
        (b"cluster_id", _UNICODE),
        (b"server_id", _UNICODE),
        (b"incarnation", _UNICODE),
        (b"oldest_machine", _OPTIONAL_INTEGER),
        (b"newest_machine", _OPTIONAL_INTEGER),
        (b"schema", _OPTIONAL_UNICODE),
        (b"release", _OPTIONAL_UNICODE),
        (b"engine", _OPTIONAL_UNICODE),
        (b"withheld", _OPTIONAL_UNICODE),
        (b"life_count", _OPTIONAL_INTEGER),
        (b"lives", _OPTIONAL_UNICODE),
        (b"excluded_index", _OPTIONAL_INTEGER),
        (b"term", _OPTIONAL_INTEGER),
        (b"digests", _OPTIONAL_INTEGER),
        (b"committed", _OPTIONAL_BOOLEAN),
        (b"member_index", _OPTIONAL_INTEGER),
        (b"is_new", _OPTIONAL_BOOLEAN),
        (b"command_bytes", _OPTIONAL_INTEGER),
        (b"recovered_at", _OPTIONAL_INTEGER),
        (b"reports", _OPTIONAL_BOOLEAN),
    ]


class PreVote(OneWay):
    """See `raft.core.messages.PreVote`."""

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"last_log_index", _INTEGER),
        (b"last_log_term", _INTEGER),
    ]


class PreVoteResult(OneWay):
    """See `raft.core.messages.PreVoteResult`."""

    arguments: ClassVar = [(b"term", _INTEGER), (b"vote_granted", _BOOLEAN)]


class RequestVote(OneWay):
    """See `raft.core.messages.RequestVote`."""

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"last_log_index", _INTEGER),
        (b"last_log_term", _INTEGER),
        (b"leadership_transfer", _OPTIONAL_BOOLEAN),
    ]


class RequestVoteResult(OneWay):
    """See `raft.core.messages.RequestVoteResult`."""

    arguments: ClassVar = [(b"term", _INTEGER), (b"vote_granted", _BOOLEAN)]


class AppendEntries(OneWay):
    """See `raft.core.messages.AppendEntries`; `records` holds the entries, end to end.

    If `fragment_bytes` is there and not 0, that number of bytes of records came before, in
    `AppendFragment`s of the same term and sequence on this connection; `records` is the rest.
    """

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"prev_log_index", _INTEGER),
        (b"prev_log_term", _INTEGER),
        (b"leader_commit", _INTEGER),
        (b"sequence", _INTEGER),
        (b"records", _LARGE_BYTES),
        (b"fragment_bytes", _OPTIONAL_INTEGER),
    ]


class AppendFragment(OneWay):
    """A piece of the records of an `AppendEntries` that is too large for one box.

    Records above 1 MiB and 2 KiB are cut into pieces of 256 KiB, and other messages may pass
    between them. Pieces come in order, without gaps; `offset_bytes` is where this one begins. A
    piece at offset 0 begins again, and drops what came before. Each counts as a sign of the leader.

    With `keepalive`, the piece is empty, and the box is a busy leader's
    `raft.core.messages.KeepAlive`. It continues the records that are partly sent, if there are any.
    """

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"sequence", _INTEGER),
        (b"offset_bytes", _INTEGER),
        (b"piece", _LARGE_BYTES),
        (b"keepalive", _OPTIONAL_BOOLEAN),
    ]


class AppendEntriesResult(OneWay):
    """See `raft.core.messages.AppendEntriesResult`.

    With `keepalive`, the box is a follower's `raft.core.messages.KeepAlive`: `success` is False,
    and all numbers but `term` are 0.
    """

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"success", _BOOLEAN),
        (b"match_index", _INTEGER),
        (b"sequence", _INTEGER),
        (b"last_log_index", _INTEGER),
        (b"hint_index", _OPTIONAL_INTEGER),
        (b"hint_term", _OPTIONAL_INTEGER),
        (b"promise_seconds", _OPTIONAL_FLOAT),
        (b"repairing", _OPTIONAL_BOOLEAN),
        (b"keepalive", _OPTIONAL_BOOLEAN),
    ]


class InstallSnapshot(OneWay):
    """See `raft.core.messages.InstallSnapshot`, with one chunk of the snapshot's bytes.

    `configuration` is MessagePack `[[[id, incarnation, peer address, client address,
    voter], ...], [outgoing id, ...]]`. `checksum` is the CRC-32 of `chunk`, which begins at
    `offset_bytes`. `total_bytes` is the snapshot's size, or -1 while it is not known. `meta`
    is the snapshot's own description, opaque to the wire. `digest` is the SHA-256 of all its
    bytes, with the last chunk: a server installs nothing that does not match it.
    """

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"last_included_index", _INTEGER),
        (b"last_included_term", _INTEGER),
        (b"configuration", _LARGE_BYTES),
        (b"configuration_index", _INTEGER),
        (b"sequence", _INTEGER),
        (b"done", _BOOLEAN),
        (b"offset_bytes", _INTEGER),
        (b"chunk", _LARGE_BYTES),
        (b"checksum", _INTEGER),
        (b"total_bytes", _OPTIONAL_INTEGER),
        (b"meta", _OPTIONAL_LARGE_BYTES),
        (b"digest", _OPTIONAL_STRING),
    ]


class InstallSnapshotResult(OneWay):
    """See `raft.core.messages.InstallSnapshotResult`."""

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"match_index", _INTEGER),
        (b"sequence", _INTEGER),
        (b"done", _BOOLEAN),
        (b"offset_bytes", _INTEGER),
    ]


class StateDigest(OneWay):
    """See `raft.transport.wire.StateDigest`; only for servers whose answer to `Hello` allows it.

    `digest` is the sender's digest at entry `index`, 8 bytes, big-endian, and `origin` its origin.
    `asks`: the receiver is to tell every member its own. `diverged`: the sender differs from a
    majority from here on, and stops. `copied`: the sender's state comes from another server's
    snapshot, so its digest is no voice of its own.
    """

    arguments: ClassVar = [
        (b"index", _INTEGER),
        (b"digest", _OPTIONAL_STRING),
        (b"origin", _OPTIONAL_INTEGER),
        (b"asks", _OPTIONAL_BOOLEAN),
        (b"diverged", _OPTIONAL_BOOLEAN),
        (b"copied", _OPTIONAL_BOOLEAN),
    ]


class Report(OneWay):
    """The sender's figures, when they change; only for servers whose answer to `Hello` allows it.

    `report` is a MessagePack map, see `raft.node.health.reports.NodeReport`. Every key is optional,
    and unknown ones are ignored.
    """

    arguments: ClassVar = [(b"report", _STRING)]


class TimeoutNow(OneWay):
    """See `raft.core.messages.TimeoutNow`."""

    arguments: ClassVar = [(b"term", _INTEGER)]


class ReadIndex(OneWay):
    """See `raft.core.messages.ReadIndex`."""

    arguments: ClassVar = [(b"term", _INTEGER), (b"request", _INTEGER)]


class ReadIndexResult(OneWay):
    """See `raft.core.messages.ReadIndexResult`; without `index` the leader cannot tell."""

    arguments: ClassVar = [
        (b"term", _INTEGER),
        (b"request", _INTEGER),
        (b"index", _OPTIONAL_INTEGER),
    ]


@_question
class Write(Question):
    """Replicate and apply commands in their order; the answer comes when all are applied.

    `commands` is a MessagePack array of byte strings, each an encoded command. `results` is an
    array with a pair for each: `["", result]`, or `[code, facts]` with a code of `raft.errors`. An
    answer has at most 64 MiB; a result without room in it is `RESULT_DROPPED`, and its command was
    applied. In a session it is `OUTCOME_UNKNOWN` if a further answer has room for it: send that
    command again. An error of the whole question means all commands.

    A command that is not appended within `timeout_ms` (3,000 if missing) is dropped. With
    `with_index` the answer has the log index of the last command.

    In a session (`session`, 16 bytes), the commands have the numbers `first_sequence`,
    `first_sequence` + 1 and so on, and `low_mark` is the lowest number without an answer. All three
    belong together. The client may send such a question again, to any node: each command takes
    effect once.
    """

    arguments: ClassVar = [
        (b"commands", _LARGE_BYTES),
        (b"timeout_ms", _OPTIONAL_INTEGER),
        (b"with_index", _OPTIONAL_BOOLEAN),
        (b"session", _OPTIONAL_STRING),
        (b"first_sequence", _OPTIONAL_INTEGER),
        (b"low_mark", _OPTIONAL_INTEGER),
    ]
    response: ClassVar = [(b"results", _LARGE_BYTES), (b"index", _OPTIONAL_INTEGER)]
    method: ClassVar = "write_batch"
    role: ClassVar = "writer"
    changes: ClassVar = True
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES, errors.SessionExpired)


@_question
class OpenSession(Question):
    """Open a session, in which a command takes effect once, even if it is sent many times.

    `nonce` is 8 random bytes of the client. Asking again opens another session; the unused one
    expires. A session ends `timeout_us` microseconds after its last command or keep-alive. It keeps
    `results` results and `results_bytes` bytes of them. `OVERLOADED` if all possible sessions are
    open and in use.
    """

    arguments: ClassVar = [(b"nonce", _STRING), (b"timeout_ms", _OPTIONAL_INTEGER)]
    response: ClassVar = [
        (b"session", _STRING),
        (b"timeout_us", _INTEGER),
        (b"results", _INTEGER),
        (b"results_bytes", _INTEGER),
    ]
    method: ClassVar = "open_session"
    role: ClassVar = "writer"
    changes: ClassVar = True
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES)
    takes: ClassVar = {"nonce": checked_nonce}
    gives: ClassVar = {
        "session": attrgetter("id"),
        "timeout_us": lambda opened: round(opened.timeout_seconds * 1_000_000),
        "results": attrgetter("results"),
        "results_bytes": attrgetter("results_bytes"),
    }


@_question
class KeepSessions(Question):
    """Keep sessions that are not used; tell for each whether it is there.

    `sessions` is a MessagePack array of at most 1,000 ids, `present` an array with a boolean for
    each.
    """

    arguments: ClassVar = [(b"sessions", _LARGE_BYTES), (b"timeout_ms", _OPTIONAL_INTEGER)]
    response: ClassVar = [(b"present", _LARGE_BYTES)]
    method: ClassVar = "keep_sessions"
    role: ClassVar = "writer"
    changes: ClassVar = True
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES)
    takes: ClassVar = {"sessions": unpack_sessions}
    gives: ClassVar = {"present": pack_plain}


@_question
class CloseSessions(Question):
    """End sessions; tell for each whether it was there. As in `KeepSessions`."""

    arguments: ClassVar = [(b"sessions", _LARGE_BYTES), (b"timeout_ms", _OPTIONAL_INTEGER)]
    response: ClassVar = [(b"present", _LARGE_BYTES)]
    method: ClassVar = "close_sessions"
    role: ClassVar = "writer"
    changes: ClassVar = True
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES)
    takes: ClassVar = {"sessions": unpack_sessions}
    gives: ClassVar = {"present": pack_plain}


@_question
class Read(Question):
    """Answer queries; `queries`, `results` and `timeout_ms` are as in `Write`.

    `consistency` is `linearizable`, `lease`, `local` or `bounded`. If it is missing, a leader
    answers a linearizable read, and other nodes answer `NOT_LEADER` unless they pass requests on.
    `min_index` is an entry that the state must have; the node waits for it. `max_age_ms` belongs to
    `bounded`. If one of the three is there, the answer has the `index` of its state, and `age_ms`
    if the node knows it.

    After 16 MiB of answers or 50 ms of work, the other queries are answered `OVERLOADED`: ask them
    again. An answer that is too large by itself is `COMMAND_ERROR` with the reason `too-large`.
    """

    arguments: ClassVar = [
        (b"queries", _LARGE_BYTES),
        (b"timeout_ms", _OPTIONAL_INTEGER),
        (b"consistency", _OPTIONAL_UNICODE),
        (b"min_index", _OPTIONAL_INTEGER),
        (b"max_age_ms", _OPTIONAL_INTEGER),
    ]
    response: ClassVar = [
        (b"results", _LARGE_BYTES),
        (b"index", _OPTIONAL_INTEGER),
        (b"age_ms", _OPTIONAL_INTEGER),
    ]
    method: ClassVar = "read_batch"
    role: ClassVar = "reader"
    raises: ClassVar = (*_OF_ALL, *_OF_READS, errors.MachineHeld)


@_question
class Wait(Question):
    """Answer one encoded `query` when the state machine has an answer, or after `timeout_ms`.

    Any node answers from its own state, once that has the entry `min_index`. It holds the question
    for a minute at most, and reads further questions meanwhile. The response is that of `Read`.
    A node without news from a leader for three election timeouts answers `ELECTION_IN_PROGRESS`.
    If the state machine has no queries that wait, the answer is `REFUSED`.
    """

    arguments: ClassVar = [
        (b"query", _LARGE_BYTES),
        (b"timeout_ms", _OPTIONAL_INTEGER),
        (b"min_index", _OPTIONAL_INTEGER),
    ]
    response: ClassVar = Read.response
    method: ClassVar = "wait_for"
    role: ClassVar = "reader"
    raises: ClassVar = (*Read.raises, errors.Refused)


@_question
class Status(Question):
    """Tell what the node knows of itself and its cluster: `status` is a MessagePack map."""

    response: ClassVar = [(b"status", _LARGE_BYTES)]
    method: ClassVar = "status"
    role: ClassVar = "reader"
    gives: ClassVar = {"status": pack_plain}


@_question
class Leader(Question):
    """Name the leader and its client address; both are empty while none is known.

    A node that was removed from the cluster answers the address of a member, without a leader.
    `members` is a MessagePack array of the client addresses of all members that the node knows.
    `querying` is one of the ids of members that are in a slow query; it is missing if none is.
    `forwards` is there if the node passes requests on to the leader.
    """

    response: ClassVar = [
        (b"leader", _UNICODE),
        (b"address", _UNICODE),
        (b"members", _OPTIONAL_LARGE_BYTES),
        (b"querying", _OPTIONAL_LARGE_BYTES),
        (b"forwards", _OPTIONAL_BOOLEAN),
    ]
    method: ClassVar = "leader"
    role: ClassVar = "reader"
    gives: ClassVar = {
        "leader": lambda found: _or_empty(found[0]),
        "address": lambda found: _or_empty(found[1]),
        "members": lambda found: pack_plain(found[2]) if len(found) > 2 else None,
        "querying": lambda found: pack_plain(found[3]) if len(found) > 3 and found[3] else None,
        "forwards": lambda found: True if len(found) > 4 and found[4] else None,
    }


@_question
class SetConfiguration(Question):
    """Add or update `members`; answered when the change is complete.

    `members` is a MessagePack array of maps with `id`, and optionally `peer_address`,
    `client_address`, `voter` (true if missing) and `incarnation`. An empty address stays as it is.
    With `replace` all other members are removed. `expected_index` is the configuration from which
    the members were computed; if another one is in force, the answer is
    `CONFIGURATION_IN_PROGRESS`. `force` begins the change even if too few of the new voters answer.
    An empty node founds a cluster of the members.
    """

    arguments: ClassVar = [
        (b"members", _LARGE_BYTES),
        (b"timeout_ms", _OPTIONAL_INTEGER),
        (b"replace", _OPTIONAL_BOOLEAN),
        (b"expected_index", _OPTIONAL_INTEGER),
        (b"force", _OPTIONAL_BOOLEAN),
    ]
    response: ClassVar = []
    method: ClassVar = "set_configuration"
    role: ClassVar = "admin"
    changes: ClassVar = True
    raises: ClassVar = (
        *_OF_ALL,
        *_OF_LEADERS,
        errors.BadConfiguration,
        errors.ConfigurationInProgress,
        errors.ConfigurationAbandoned,
        errors.NotAppended,
        errors.Superseded,
        errors.OutcomeUnknown,
        errors.Timeout,
    )
    takes: ClassVar = {
        "members": unpack_members,
        "replace": bool,
        "expected_index": checked_index,
        "force": bool,
    }


@_question
class GetEntry(Question):
    """Return the committed entry at `index`: `entry` is a MessagePack map."""

    arguments: ClassVar = [(b"index", _INTEGER)]
    response: ClassVar = [(b"entry", _LARGE_BYTES)]
    method: ClassVar = "get_entry"
    role: ClassVar = "admin"
    raises: ClassVar = (*_OF_ALL, errors.NotFound)
    gives: ClassVar = {"entry": pack_plain}


@_question
class TransferLeadership(Question):
    """Hand the leadership to `target`, or to the most up-to-date voter if it is empty."""

    arguments: ClassVar = [
        (b"target", _OPTIONAL_UNICODE),
        (b"timeout_ms", _OPTIONAL_INTEGER),
    ]
    response: ClassVar = [(b"leader", _UNICODE)]
    method: ClassVar = "transfer_leadership"
    role: ClassVar = "admin"
    changes: ClassVar = True
    raises: ClassVar = (
        *_OF_ALL,
        *_OF_LEADERS,
        errors.BadConfiguration,
        errors.NotAppended,
        errors.Timeout,
    )
    takes: ClassVar = {"target": _or_none}
    gives: ClassVar = {"leader": _or_empty}


@_question
class BeginBackup(Question):
    """Begin a backup of the node's state at this moment or later.

    Pieces are asked for by `name`, until nobody has asked for a minute. `meta` is a MessagePack map
    as in a backup file. Within `timeout_ms` the cluster must confirm which entries the state must
    have. A node gives at most four backups at once, and else answers `OVERLOADED`.
    """

    arguments: ClassVar = [(b"timeout_ms", _OPTIONAL_INTEGER)]
    response: ClassVar = [(b"name", _UNICODE), (b"meta", _LARGE_BYTES)]
    method: ClassVar = "begin_backup"
    role: ClassVar = "admin"
    raises: ClassVar = (*_OF_ALL, *_OF_READS, errors.MachineHeld, errors.NotFound)
    gives: ClassVar = {"name": itemgetter(0), "meta": itemgetter(1)}


@_question
class BackupPiece(Question):
    """Return piece `number` of a backup, of up to 262,144 bytes; empty after the last one.

    Ask from 0 on and in order. The last piece may be asked for again.
    """

    arguments: ClassVar = [(b"name", _UNICODE), (b"number", _INTEGER)]
    response: ClassVar = [(b"piece", _LARGE_BYTES)]
    method: ClassVar = "backup_piece"
    role: ClassVar = "admin"
    raises: ClassVar = (*_OF_ALL, errors.NotFound)
    gives: ClassVar = {"piece": _same}


@_question
class EndBackup(Question):
    """Forget a backup."""

    arguments: ClassVar = [(b"name", _UNICODE)]
    response: ClassVar = []
    method: ClassVar = "end_backup"
    role: ClassVar = "admin"


@_question
class BeginRestore(Question):
    """Ask the leader to take the pieces of a backup; nothing changes before `EndRestore`.

    `id` is 16 random bytes; the same ones may begin again. `meta` comes from the backup's header.
    Without `replace` the answer is `WOULD_REPLACE` if a command has changed the state before.
    `BAD_BACKUP` if the state machine cannot take the backup, `RESTORE_IN_PROGRESS` during another
    one.
    """

    arguments: ClassVar = [
        (b"id", _LARGE_BYTES),
        (b"meta", _LARGE_BYTES),
        (b"replace", _OPTIONAL_BOOLEAN),
    ]
    response: ClassVar = []
    method: ClassVar = "begin_restore"
    role: ClassVar = "admin"
    raises: ClassVar = (
        *_OF_ALL,
        *_OF_LEADERS,
        errors.NotAppended,
        errors.BadBackup,
        errors.WouldReplace,
        errors.RestoreInProgress,
    )
    takes: ClassVar = {"replace": bool}


@_question
class RestorePiece(Question):
    """Append the piece of the backup's content that begins at `offset`; answered once applied.

    A piece has 1 to 262,144 bytes and follows the one before. `RESTORE_ABANDONED` if there was an
    election, or the piece does not follow. The leader gives up after a minute without a piece.
    """

    arguments: ClassVar = [
        (b"id", _LARGE_BYTES),
        (b"offset", _INTEGER),
        (b"piece", _LARGE_BYTES),
        (b"timeout_ms", _OPTIONAL_INTEGER),
    ]
    response: ClassVar = []
    method: ClassVar = "restore_piece"
    role: ClassVar = "admin"
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES, errors.RestoreAbandoned, errors.RestoreInProgress)


@_question
class EndRestore(Question):
    """Let the backup replace the state; `index` is the entry that does it.

    `size_bytes` is the size of the content, `digest` the SHA-256 in the backup's footer.
    """

    arguments: ClassVar = [
        (b"id", _LARGE_BYTES),
        (b"size_bytes", _INTEGER),
        (b"digest", _LARGE_BYTES),
        (b"timeout_ms", _OPTIONAL_INTEGER),
    ]
    response: ClassVar = [(b"index", _INTEGER)]
    method: ClassVar = "end_restore"
    role: ClassVar = "admin"
    changes: ClassVar = True
    raises: ClassVar = (
        *_OF_ALL,
        *_OF_WRITES,
        errors.BadBackup,
        errors.RestoreAbandoned,
        errors.RestoreInProgress,
    )
    gives: ClassVar = {"index": _same}


@_question
class Skip(Question):
    """Let no server execute the command of entry `index`; the answer names the entry that says so.

    The leader does it only if it holds its state machine and has not come to the command.
    Otherwise, and for an entry that is no command, it answers `REFUSED`; `NOT_FOUND` if the entry
    is not committed or in a snapshot. A repeated question gets the same answer.
    """

    arguments: ClassVar = [(b"index", _INTEGER), (b"timeout_ms", _OPTIONAL_INTEGER)]
    response: ClassVar = [(b"index", _INTEGER)]
    method: ClassVar = "skip"
    role: ClassVar = "admin"
    changes: ClassVar = True
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES, errors.NotFound, errors.Refused)
    gives: ClassVar = {"index": _same}


@_question
class FinalizeUpgrade(Question):
    """Switch to the version or schema that all members run; answered when that is applied.

    `switched` is 0 if none was waiting. The leader answers `REFUSED` if a member runs other code or
    is not connected. It is safe to repeat the request.
    """

    arguments: ClassVar = [(b"timeout_ms", _OPTIONAL_INTEGER)]
    response: ClassVar = [(b"switched", _INTEGER)]
    method: ClassVar = "finalize_upgrade"
    role: ClassVar = "admin"
    changes: ClassVar = True
    raises: ClassVar = (*_OF_ALL, *_OF_WRITES, errors.Refused)
    gives: ClassVar = {"switched": int}


@_question
class TakeSnapshot(Question):
    """Let this node take a snapshot; answered when it is durable. `index` is its last entry."""

    response: ClassVar = [(b"index", _INTEGER)]
    method: ClassVar = "take_snapshot"
    role: ClassVar = "admin"
    raises: ClassVar = (*_OF_ALL, errors.NotFound, errors.Overloaded, errors.StorageFull)
    gives: ClassVar = {"index": _same}


QUESTIONS: Final[tuple[type[Question], ...]] = (
    Hello,
    Write,
    OpenSession,
    KeepSessions,
    CloseSessions,
    Read,
    Wait,
    Status,
    Leader,
    SetConfiguration,
    GetEntry,
    TransferLeadership,
    BeginBackup,
    BackupPiece,
    EndBackup,
    BeginRestore,
    RestorePiece,
    EndRestore,
    Skip,
    FinalizeUpgrade,
    TakeSnapshot,
)
"""All questions of clients, and the handshake."""

MESSAGES: Final[tuple[type[OneWay], ...]] = (
    PreVote,
    PreVoteResult,
    RequestVote,
    RequestVoteResult,
    AppendEntries,
    AppendFragment,
    AppendEntriesResult,
    InstallSnapshot,
    InstallSnapshotResult,
    StateDigest,
    Report,
    TimeoutNow,
    ReadIndex,
    ReadIndexResult,
)
"""All one-way commands between servers."""
