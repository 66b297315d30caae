"""A connection to one node that threads share, without a thread of its own.

The socket is non-blocking. One of the callers that wait for a response reads for all of them, and
passes that role on when it returns. The role only reduces wake-ups; the mutex is what protects the
socket.
"""

from __future__ import annotations

import select
import socket
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Any, Final, TypeVar

from raft.blocking.interrupts import Interrupt, is_from_handler, pass_on
from raft.blocking.mutex import Mutex
from raft.client.search import MEMBERS_SECONDS, PROBE_SECONDS
from raft.errors import NotAppended, OutcomeUnknown, RaftError, Timeout
from raft.runtime.clock import elapsed_seconds
from raft.runtime.descriptors import Ownership
from raft.transport.arguments import BadValue
from raft.transport.boxes import CHUNK_BYTES, BadBox, Box, BoxParser
from raft.transport.client.boxes import (
    ANSWER_BYTES,
    CHUNK_REQUESTS,
    error_in,
    request_box,
    response_values,
)
from raft.transport.client.failures import connection_lost, plain_address
from raft.transport.progress import PROGRESS, ReportPace, progress_box, request_of
from raft.transport.responses import CHANGING_REQUESTS

T = TypeVar("T")

READ_BYTES: Final = 1 << 16
IDLE_SECONDS: Final = 0.01
"""After this time without a request, a connection is checked before it is used."""

Watchdog = Callable[["Channel", float], Awaitable[bool]]
"""A function that decides, within a number of seconds, whether to abandon a silent connection."""

_PROBE: Final = b"\0\4_ask\0\1p" + request_box("Leader", {})


class Pending:
    """An unanswered request. `wake` is released when its caller has something to do.

    Attributes:
        thread: the one that waits for the response, or 0.
    """

    __slots__ = ("box", "tag", "thread", "wake")

    def __init__(self, number: int) -> None:
        self.box: Box | None = None
        self.tag, self.thread = b"%x" % number, 0
        self.wake = threading.Lock()
        self.wake.acquire()


class Channel:
    """A `Link` whose requests block.

    Attributes:
        command_bytes: the size limit of the commands that the node accepts.
        serves: whether the node has named a leader on this connection.
        excuse: if set, all timeouts count from the last progress. It is called with the seconds for
            which an answered request was in transit.
        is_retired: whether the connection accepts no new requests. It closes when the last one has
            ended.
    """

    def __init__(
        self, address: str, connected: socket.socket, learn: Callable[[dict[str, Any]], None]
    ) -> None:
        """Take ownership of the connected socket. `learn` gets the answers to probes."""
        connected.setblocking(False)
        self.address = address
        self.server = ""
        self.command_bytes = 0
        self.handshake_seconds = 0.0
        self.serves = self.leads = self.relays = self.is_retired = self.lacks_cluster_id = False
        self.excuse: Callable[[float], None] | None = None
        self._report_pace = ReportPace()
        self._progressed_at = 0.0
        self._socket, self._ownership = connected, Ownership(connected)
        self._parser = BoxParser(ANSWER_BYTES, 64 + ANSWER_BYTES // CHUNK_BYTES)
        self._tags = count(1)
        # Re-entrant, for signal handlers and finalizers that call the client.
        self._mutex = Mutex()
        self._is_transferring = False
        self._pending: dict[bytes, Pending] = {}
        self._unsent: deque[bytes | memoryview] = deque()
        self._reader: Pending | None = None
        self._lost: str | OSError = ""
        self._heard_at = self._checked_at = elapsed_seconds()
        self._is_probed = False
        self._learn = learn
        self._members_at = self._heard_at + MEMBERS_SECONDS

    @property
    def usable(self) -> bool:
        """Whether the connection accepts requests. An idle one is first checked for closure."""
        if not (self._pending or self.is_retired or self._ownership.verify()):
            self.close("the program has closed its descriptor")
        if not self._pending and self.silent_seconds > IDLE_SECONDS:
            with self._mutex:
                if not self._pending:
                    self._transfer(reads=True)
        return not self.is_retired

    @property
    def silent_seconds(self) -> float:
        """The time since the last response or progress, or since the connection became busy."""
        return elapsed_seconds() - self._heard_at

    def close(self, reason: str = "the client closed it") -> None:
        """Close the socket, which fails the pending requests."""
        with self._mutex:
            self._close(reason)

    def retire(self) -> None:
        """Accept no new requests, and close once the pending ones have ended."""
        with self._mutex:
            self.is_retired = True
            if not self._pending:
                self._close("the client has switched to another node")

    def close_copy(self) -> None:
        """Close a forked child's descriptor, without affecting the parent's connection."""
        self._ownership.close()

    async def request(self, name: str, timeout: float, /, **arguments: Any) -> dict[str, Any]:
        """See `Link`."""
        body, is_chunk = request_box(name, arguments), name in CHUNK_REQUESTS
        changes = name in CHANGING_REQUESTS
        return await self.ask(body, response_values, changes, timeout, None, is_chunk)

    def post(self, body: bytes) -> Pending:
        """Tag and send the AMP box `body` without waiting; `ask` takes the result later."""
        self._send(pending := Pending(next(self._tags)), body)
        return pending

    async def ask(
        self,
        body: bytes | Pending,
        read: Callable[[Box], T],
        changes: bool,
        seconds: float,
        watchdog: Watchdog | None = None,
        is_chunk: bool = False,
    ) -> T:
        """Tag and send the AMP box `body` unless it is posted; return what `read` parses.

        If it `is_chunk`, its `seconds` count from the connection's last progress.

        Raises:
            OutcomeUnknown: the connection was lost during a request that `changes` something.
            NotAppended: the connection was lost during another request, or the request was not
                sent.
            Timeout: there was no response within `seconds`.
            RaftError: the node answered with this error.
        """
        pending = body if isinstance(body, Pending) else Pending(next(self._tags))
        if self.is_retired and pending is not body:
            raise NotAppended("the connection is closed")
        began = sent_at = elapsed_seconds()
        # This avoids `finally`, whose body a KeyboardInterrupt at its start would skip.
        try:
            pending.thread = threading.get_ident()
            if isinstance(body, bytes):
                self._send(pending, body)
            await self._wait(pending, began + seconds, watchdog)
            while (is_chunk or self.excuse) and self._progressed_at > began:
                began = self._progressed_at
                await self._wait(pending, began + seconds, watchdog)
            self._leave(pending, sent_at)
        except BaseException as error:
            self._leave(pending, sent_at)
            if isinstance(error, RaftError) and is_from_handler(error):
                raise Interrupt(error) from None
            raise
        box, unknown = pending.box, OutcomeUnknown if changes else NotAppended
        if box is None:
            if elapsed_seconds() >= began + seconds:
                raise Timeout(changes, f"{plain_address(self.address)} did not answer")
            lost = self._lost or "the node does not answer"
            cause = lost if isinstance(lost, OSError) else None
            raise unknown(connection_lost(lost)) from cause
        if b"_error" in box:
            raise error_in(box)
        if self.excuse is not None:
            self.excuse(began - sent_at)
        try:
            return read(box)
        except (KeyError, ValueError, TypeError) as error:
            pass_on(error)
            raise unknown(f"the response is malformed: {error}") from error

    def _send(self, pending: Pending, body: bytes) -> None:
        with self._mutex:
            if not self._pending:
                self._heard_at = elapsed_seconds()
            if self._heard_at >= self._members_at:
                self._members_at = self._heard_at + MEMBERS_SECONDS
                self._unsent.append(_PROBE)
            self._pending[tag := pending.tag] = pending
            self._unsent.append(b"\0\4_ask\0%c%b%b" % (len(tag), tag, body))
            self._transfer(reads=False)

    async def _wait(self, pending: Pending, deadline: float, watchdog: Watchdog | None) -> None:
        while pending.box is None and not self._lost and (left := deadline - elapsed_seconds()) > 0:
            if watchdog is not None and self.silent_seconds >= PROBE_SECONDS:
                await self._check(pending, watchdog, left)
                is_left = self.is_retired and self.silent_seconds >= PROBE_SECONDS
                if is_left or pending.box:
                    return
            seconds = max(0.0, min(deadline - elapsed_seconds(), PROBE_SECONDS))
            if (reader := self._reader) is None:
                reader = self._reader = pending
            # If the reader is an outer call in this thread, this is a signal handler, and must read
            # for itself.
            reads = reader.thread == pending.thread
            if not (reads or self._unsent):
                pending.wake.acquire(timeout=seconds)
            elif _is_ready(self._socket, reads, writes := bool(self._unsent), seconds):
                with self._mutex:
                    self._transfer(reads, is_readable=not writes)

    async def _check(self, pending: Pending, watchdog: Watchdog, seconds: float) -> None:
        """Probe a silent node. If the probe gets no response, one caller runs the watchdog.

        The connection is retired if the watchdog says to abandon it, and the node is still silent.
        """
        with self._mutex:
            now, was_probed, self._is_probed = elapsed_seconds(), self._is_probed, True
            if was_probed and now < self._checked_at + PROBE_SECONDS:
                return
            self._checked_at = now
            if not was_probed:
                self._unsent.append(_PROBE)
                self._transfer(reads=False)
                return
            if self._reader is pending:
                self._reader = None
        heard_at = self._heard_at
        leaves = await watchdog(self, seconds)
        with self._mutex:
            self._transfer(reads=True)
            if leaves and self._heard_at == heard_at:
                self.is_retired = True

    def _leave(self, pending: Pending, sent_at: float) -> None:
        with self._mutex:
            self._pending.pop(pending.tag, None)
            if self._reader is pending:
                self._reader = None
            if self._is_transferring:
                self._close("a caller was interrupted")
            elif not self._pending:
                if self.is_retired or (pending.box is None and self._heard_at <= sent_at + 0.001):
                    self._close("the node does not answer")
            elif self._reader is None:
                for other in self._pending.values():
                    if other.box is None and other.thread:
                        _release(other.wake)
                        break

    def _transfer(self, reads: bool, is_readable: bool = False) -> None:
        """Write and read as much as is possible without blocking. The caller holds the mutex."""
        if self._is_transferring:
            # An earlier transfer was interrupted, so it is unknown which bytes were sent or parsed.
            self._close("a caller was interrupted")
        if self._lost:
            return
        try:
            self._is_transferring = True
            if self._unsent:
                self._write()
            if reads:
                self._read(is_readable)
            self._is_transferring = False
        except OSError as error:
            self._close(error)
            pass_on(error)
        except BadBox as error:
            self._close(str(error))

    def _write(self) -> None:
        unsent = self._unsent
        while unsent:
            try:
                sent = self._socket.send(unsent[0])
            except OSError as error:
                if would_block(error):
                    return
                raise
            if sent == len(unsent[0]):
                unsent.popleft()
            else:
                unsent[0] = memoryview(unsent[0])[sent:]

    def _read(self, is_readable: bool) -> None:
        # A TLS record is smaller than `READ_BYTES`, so no decrypted bytes are left buffered.
        try:
            octets = self._socket.recv(READ_BYTES)
        except OSError as error:
            if not would_block(error):
                raise
            if is_readable:
                # It was a part of a TLS record, which may take seconds on a slow link.
                self._box_arriving()
            return
        if not octets:
            raise ConnectionError("the node hung up")
        self._parser.feed(octets, self._received)
        if not self._parser.is_between_boxes:
            self._box_arriving()

    def _box_arriving(self) -> None:
        """Count a part of a response as progress, and report it to the node."""
        self._progressed(self._parser.beginning)
        if self._unsent:
            return
        if self._report_pace.is_due(self._parser.finished, elapsed_seconds()):
            self._unsent.append(progress_box())
            self._write()

    def _progressed(self, box: Box) -> None:
        # A transfer whose caller has given up only delays the others, who need a new connection.
        if not (tag := request_of(box)) or tag in self._pending:
            self._heard_at = self._progressed_at = elapsed_seconds()
            self._is_probed = False

    def _received(self, box: Box) -> None:
        if b"_command" in box and box[b"_command"] == PROGRESS:
            self._progressed(box)
            return
        self._heard_at, self._is_probed = elapsed_seconds(), False
        pending = self._pending.get(box.get(b"_answer") or box.get(b"_error", b""))
        if pending is not None:
            pending.box = box
            if not pending.thread:
                del self._pending[pending.tag]
            _release(pending.wake)
        elif box.get(b"_answer") == b"p":
            with suppress(BadValue):
                self._learn(response_values(box))

    def _close(self, reason: str | OSError) -> None:
        self.is_retired = True
        self._ownership.release()
        if not self._lost:
            self._lost = reason
            # Closing alone would not wake a thread that waits for the socket.
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        for pending in list(self._pending.values()):
            _release(pending.wake)


def _release(lock: threading.Lock) -> None:
    if lock.locked():
        lock.release()


def would_block(error: OSError) -> bool:
    """Return whether a call on a non-blocking socket has failed only because it would wait."""
    # Compare by name, so that a client without TLS does not import `ssl`.
    return isinstance(error, BlockingIOError) or type(error).__name__.startswith("SSLWant")


def _is_ready(connected: socket.socket, reads: bool, writes: bool, seconds: float) -> bool:
    """Wait for a socket, with `poll` where it exists, since `select` fails for high descriptors."""
    try:
        if not hasattr(select, "poll"):
            return any(select.select([connected] * reads, [connected] * writes, [], seconds))
        poller = select.poll()
        poller.register(connected, select.POLLIN * reads | select.POLLOUT * writes)
        return bool(poller.poll(seconds * 1000))
    except (OSError, ValueError) as error:
        pass_on(error)
        # Another thread has closed the socket.
        return True
