"""BlockingClient: access to a cluster without a reactor."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

import msgspec
from attrs import evolve

from raft.blocking.channel import Arguments, Channel, error_of, number, text, unpacked
from raft.blocking.sockets import Sockets
from raft.blocking.walk import Answer, Step, Walk
from raft.client.checks import checked_addresses, checked_setting, checked_timeout
from raft.client.route import client_address
from raft.codec import ANY_SIZE, PLAIN, Codec
from raft.errors import (
    BadConfiguration,
    CommandError,
    CommandFailed,
    CommandTooLarge,
    NotAppended,
    NotLeader,
    OutcomeUnknown,
    RaftError,
    Refused,
    SessionExpired,
    Timeout,
)
from raft.interfaces import Indexed, ReadTerms, Value
from raft.numbering import FIRST_SEQUENCE, SavedSession
from raft.security.credentials import checked_token
from raft.transport.boxes import Box
from raft.transport.retry_rules import Meaning, meaning, outcome

if TYPE_CHECKING:
    from raft.security.credentials import Credentials

ANSWER_SHARE: Final = 0.95
"""The node's share of the time left; the rest is for its answer."""
CLOSE_SECONDS: Final = 1.0


class BlockingClient:
    """A cluster's client whose calls wait. Results and errors are those of `raft.RaftClient`.

    It finds the leader and follows it. It writes within a session, so it repeats a write that has
    no answer, and the write takes effect once. It starts no thread: if the session of an idle
    client expires, the next write opens another one.

    Threads may share a client; their calls run one after the other. After a fork the child makes a
    connection and a session of its own.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        timeout_seconds: float = 3.0,
        connect_timeout_seconds: float = 1.0,
        cluster_id: str = "",
        allow_plaintext: bool = False,
        tls: Credentials | None = None,
        token: str = "",
        codec: Codec = PLAIN,
        sessions: bool = True,
        session: SavedSession | None = None,
        monotonic: bool = False,
    ) -> None:
        """Connect to nothing yet. The arguments mean the same as for `raft.RaftClient`.

        Raises:
            BadConfiguration: an argument is wrong, or a file of `tls`.
        """
        if session is not None and not sessions:
            raise BadConfiguration("session: it goes with sessions=True")
        if token and tls is None:
            raise BadConfiguration("token: it travels only with TLS; give the authorities too")
        sockets = Sockets(tls, allow_plaintext, bool(token))
        addresses = checked_addresses(endpoints, True)
        for address in addresses:
            sockets.check(address)
        self._timeout_seconds = checked_setting("timeout_seconds", timeout_seconds)
        self._patience = checked_setting("connect_timeout_seconds", connect_timeout_seconds)
        hello = {"cluster_id": cluster_id, "token": checked_token(token) if token else None}
        self._walk = Walk(addresses, sockets, self._patience, hello)
        self._encode = (ANY_SIZE if codec is PLAIN else codec).encode
        self._has_sessions = sessions
        self._is_monotonic = monotonic
        self._session = session
        # Before its restart the application may have sent any command of a saved session.
        self._is_resumed = session is not None
        self._is_closed = False
        self._lock = threading.Lock()
        self._pid = os.getpid()

    def __enter__(self) -> BlockingClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self, keep_session: bool = False) -> None:
        """Close the connection, and end the session unless the application will go on with it."""
        self._leave_parent()
        with self._lock:
            self._is_closed = True
            channel, session = self._walk.kept, self._session
            if session and not keep_session and channel and channel.usable:
                # A session that is not ended expires.
                with contextlib.suppress(RaftError):
                    sessions = msgspec.msgpack.encode([session.id])
                    channel.ask("CloseSessions", {"sessions": sessions}, CLOSE_SECONDS)
            self._walk.close()

    # -- Commands and queries ------------------------------------------------------------

    def write(self, command: object, timeout: float | None = None) -> Value:
        """Replicate and apply `command`; return the machine's result.

        Raises:
            Timeout: `appended` says whether the command may be applied, or is definitely not.
            OutcomeUnknown: it may be applied, or not.
            Refused: and its leaves, such as `CommandError`: the machine or the node refused it.
        """
        return self._write(command, timeout, self._is_monotonic).value

    def write_indexed(self, command: object, timeout: float | None = None) -> Indexed:
        """Do as `write` does; return the result with the index of its entry."""
        return self._write(command, timeout, True)

    def _write(self, command: object, timeout: float | None, indexed: bool) -> Indexed:
        payload, terms = self._encode(command), {"with_index": indexed or None}

        def step(channel: Channel, seconds: float) -> Indexed:
            return self._item(channel, seconds, "Write", payload, terms)

        with self._turn(timeout) as deadline:
            if not self._has_sessions:
                return self._walk.ask(step, deadline, repeats=False)
            while True:
                with contextlib.suppress(SessionExpired):
                    return self._write_once(payload, terms, deadline)

    def _write_once(self, payload: bytes, terms: Arguments, deadline: float) -> Indexed:
        """Send one number until it is answered; `SessionExpired` means that no copy counts."""
        session = self._opened(deadline)
        sequence, in_doubt = session.next_sequence, self._is_resumed
        self._session = evolve(session, next_sequence=sequence + 1)
        terms = {**terms, "session": session.id, "first_sequence": sequence, "low_mark": sequence}

        def step(channel: Channel, seconds: float) -> Indexed:
            nonlocal in_doubt
            try:
                return self._item(channel, seconds, "Write", payload, terms)
            except RaftError as error:
                in_doubt = in_doubt or meaning(error) is Meaning.DOUBT
                raise

        try:
            return self._walk.ask(step, deadline)
        except Timeout as error:
            if in_doubt:
                raise Timeout(True) from error.__cause__
            raise
        except Refused as error:
            if isinstance(error, SessionExpired):
                self._session, self._is_resumed = None, False
            # Only the machine's refusal is the result of every copy.
            if in_doubt and not isinstance(error, CommandError | CommandFailed):
                raise outcome(error, in_doubt) from error
            raise

    def read(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
    ) -> Value:
        """Answer `query`; by default from a state with every write that had ended before.

        With a `consistency` other than `lease`, the first node that can answers.

        Raises:
            Timeout: there was no answer in time.
            Refused: and its leaves, such as `CommandError`: the machine or the node refused it.
        """
        return self.read_indexed(
            query, timeout, consistency=consistency, min_index=min_index, max_age=max_age
        ).value

    def read_indexed(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
    ) -> Indexed:
        """Do as `read` does; return the answer with the index and age of its state."""
        payload, wanted = self._encode(query), ReadTerms(consistency, min_index, max_age)

        def step(channel: Channel, seconds: float) -> Indexed:
            if not consistency and not wanted.is_local:
                self._walk.require_leader(channel, seconds)
            terms: Arguments = {
                "consistency": wanted.consistency or None,
                "min_index": max(min_index, self._walk.seen if self._is_monotonic else 0),
                "max_age_ms": None if max_age is None else int(max_age * 1000),
            }
            return self._item(channel, seconds, "Read", payload, terms)

        return self._ask(step, timeout)

    def _item(
        self, channel: Channel, seconds: float, name: str, payload: bytes, terms: Arguments
    ) -> Indexed:
        if len(payload) > channel.command_bytes:
            raise CommandTooLarge(len(payload), channel.command_bytes)
        is_read = name == "Read"
        batch = {"queries" if is_read else "commands": msgspec.msgpack.encode([payload])}
        # A write without a session cannot go elsewhere, so it waits for a node that hangs.
        patience = self._patience if is_read or self._has_sessions else 0.0
        box = channel.ask(name, {**batch, **terms, **_limit(seconds)}, seconds, patience)
        ((code, value),) = unpacked(box, b"results", tuple[tuple[str, Any]])
        if code:
            raise error_of(code, value)
        index = number(box, b"index")
        self._walk.seen = max(self._walk.seen, index)
        is_known = b"age_ms" in box or not is_read
        return Indexed(value, index, number(box, b"age_ms") / 1000 if is_known else math.inf)

    # -- Sessions ------------------------------------------------------------------------

    @property
    def session(self) -> SavedSession | None:
        """The session to save before a write, to repeat that after a restart; or None."""
        self._leave_parent()
        return self._session

    def open_session(self, timeout: float | None = None) -> SavedSession:
        """Open the session, unless there is one; return the value of `session`."""
        if not self._has_sessions:
            raise BadConfiguration("sessions: there are none with sessions=False")
        with self._turn(timeout) as deadline:
            return self._opened(deadline)

    def _opened(self, deadline: float) -> SavedSession:
        def step(channel: Channel, seconds: float) -> SavedSession:
            given: Arguments = {"nonce": os.urandom(8), **_limit(seconds)}
            box = channel.ask("OpenSession", given, seconds, self._patience)
            limits = number(box, b"results"), number(box, b"timeout_us") / 1_000_000
            return SavedSession(box.get(b"session", b""), FIRST_SEQUENCE, *limits)

        if self._session is None:
            self._session = self._walk.ask(step, deadline)
        return self._session

    # -- Questions about the cluster -----------------------------------------------------

    def leader(self, timeout: float | None = None) -> tuple[str, str]:
        """Return the leader's id and its client address, once a node knows them."""
        return self._ask(self._walk.leader, timeout)

    def status(self, server: str | None = None, timeout: float | None = None) -> dict[str, object]:
        """Return the status of `server`, a member's id or an address, or of any node.

        Raises:
            NotFound: no member with a client address has that id.
            NotAppended: the server cannot be reached.
        """
        if server is None:
            return self._ask(self._status, timeout)
        return self._ask_one(server, self._status, timeout)

    def _status(self, channel: Channel, seconds: float) -> dict[str, Any]:
        box = channel.ask("Status", {}, min(seconds, self._patience))
        return dict(unpacked(box, b"status", dict))

    def leader_status(self, timeout: float | None = None) -> dict[str, object]:
        """Return the leader's status of itself and its cluster."""

        def step(channel: Channel, seconds: float) -> dict[str, object]:
            leader, address = self._walk.leader(channel, seconds)
            status = self._status(channel, seconds)
            if address and status.get("id") != leader:
                raise NotLeader(leader, address)
            return status

        return self._ask(step, timeout)

    def transfer_leadership(self, target: str = "", timeout: float | None = None) -> str:
        """Hand the leadership to `target`, or to the most up-to-date voter; return its id.

        Raises:
            OutcomeUnknown, Timeout: it may be under way; ask `leader`.
            Refused: and its leaves: `target` cannot lead.
        """

        def step(channel: Channel, seconds: float) -> Box:
            return channel.ask("TransferLeadership", {"target": target, **_limit(seconds)}, seconds)

        with self._turn(timeout) as deadline:
            return text(self._walk.ask(step, deadline, repeats=False), b"leader")

    def take_snapshot(self, server: str, timeout: float | None = 600.0) -> int:
        """Let `server`, a member's id or an address, take a snapshot; return its last entry."""

        def step(channel: Channel, seconds: float) -> int:
            return number(channel.ask("TakeSnapshot", {}, seconds), b"index")

        return self._ask_one(server, step, timeout)

    def _ask(self, step: Step[Answer], timeout: float | None) -> Answer:
        with self._turn(timeout) as deadline:
            return self._walk.ask(step, deadline)

    def _ask_one(self, server: str, step: Step[Answer], timeout: float | None) -> Answer:
        with self._turn(timeout) as deadline:
            if ":" not in server:
                server = client_address(server, self._walk.ask(self._status, deadline))
            seconds = max(deadline - time.monotonic(), 0.001)
            with contextlib.closing(self._walk.dial(server, seconds)) as channel:
                try:
                    return step(channel, seconds)
                except OutcomeUnknown as error:
                    raise NotAppended(*error.args) from None

    @contextlib.contextmanager
    def _turn(self, timeout: float | None) -> Iterator[float]:
        """Wait for the calls of other threads; yield the deadline of this one."""
        seconds = self._timeout_seconds if timeout is None else checked_timeout(timeout)
        deadline = time.monotonic() + seconds
        self._leave_parent()
        if not self._lock.acquire(timeout=seconds):
            raise Timeout(False, "definitely not applied: another thread's call took all the time")
        try:
            if self._is_closed:
                raise NotAppended("the client is closed")
            yield deadline
        finally:
            self._lock.release()

    def _leave_parent(self) -> None:
        """After a fork, share nothing: a number that two processes use is applied only once."""
        if self._pid != os.getpid():
            self._session, self._is_resumed = None, False
            self._walk.close()
            self._lock, self._pid = threading.Lock(), os.getpid()


def _limit(seconds: float) -> Arguments:
    return {"timeout_ms": max(1, int(seconds * 1000 * ANSWER_SHARE))}
