"""The lifecycle of a client's session: opened on demand, kept alive while idle, then closed."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Coroutine
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from raft.batching.request_queues import Hooks
from raft.batching.session_writes import SessionWriteQueue
from raft.client.connections import NodeLink
from raft.client.links import Link
from raft.client.search import NodeSearch
from raft.errors import Overloaded, RaftError, Timeout
from raft.numbering import Numbering, OpenedSession
from raft.numbering import SavedSession as SavedSession
from raft.transport import commands
from raft.transport.arguments import pack_sessions, unpack_present
from raft.transport.client.boxes import node_timeout_ms
from raft.transport.client.protocol import ClientConnection
from raft.transport.client.retry_rules import Meaning, meaning
from raft.transport.client.session_rules import ClientSession

NONCE_BYTES: Final = 8

KEEP_PARTS: Final = 3
"""The number of keep-alives that an idle session sends within its timeout."""

KEEP_SECONDS: Final = 10.0
"""The maximum timeout of one keep-alive attempt."""

CLOSE_SECONDS: Final = 1.0
"""The maximum time that closing waits for the cluster to end the session."""


class SessionKeeper:
    """Opens sessions for a write queue, keeps them alive while it is idle, and closes the last."""

    def __init__(
        self,
        reactor: Any,
        hooks: Hooks,
        search: NodeSearch[NodeLink],
        timeout_seconds: float,
        limit_bytes: int,
        run: Callable[[Coroutine[Deferred[Any], Any, None]], Deferred[None]],
    ) -> None:
        """Create the write queue. One attempt to open a session may take `timeout_seconds`.

        `run` runs a coroutine until the client is closed. `last_error` is why the last attempt to
        open a session failed.
        """
        self.last_error: RaftError | None = None
        self.queue = SessionWriteQueue(limit_bytes, hooks, self._ask)
        self._reactor = reactor
        self._hooks = hooks
        self._seconds = hooks.seconds
        self._search = search
        self._timeout_seconds = timeout_seconds
        self._run = run
        self._asked: set[NodeLink] = set()
        self._timer: Any = None
        self._kept_at = 0.0
        self._waiting: list[Deferred[None]] = []

    @property
    def saved(self) -> SavedSession | None:
        """The state from which a restarted application can resume the session, or None.

        It is None without a live session, and while queued writes have no sequence number yet.
        """
        queue = self.queue
        if queue.client_session is None or queue.client_session.ended or queue.has_unnumbered:
            return None
        return queue.client_session.saved

    def resume(self, saved: SavedSession) -> None:
        """Resume a session that the application saved before its restart."""
        self._begin(ClientSession.resuming(saved))

    # -- Opening -----------------------------------------------------------------------------

    async def open(self, remaining: Callable[[], float]) -> SavedSession:
        """Open a session unless there is one; return the session to save.

        Raises:
            Timeout: no session was opened in time.
            Overloaded: the next sequence number is not certain.
        """
        client_session = self.queue.client_session
        if client_session is None or client_session.ended:
            self.queue.wants_session = True
            self._hooks.wake()
            await self._opened_within(remaining())
        saved = self.saved
        if saved is None:
            raise Overloaded(
                "cannot save the session while queued writes have no sequence number; wait for "
                "them, and try again"
            )
        return saved

    def _opened_within(self, seconds: float) -> Deferred[None]:
        waiting: Deferred[None] = Deferred(self._waiting.remove)
        self._waiting.append(waiting)

        def too_late(result: object, _seconds: float) -> object:
            if isinstance(result, Failure) and result.check(CancelledError):
                raise Timeout.because(self.last_error).after(seconds)
            return result

        return waiting.addTimeout(max(seconds, 0.001), self._reactor, too_late)  # type: ignore[arg-type]

    def _notify_waiters(self, result: Failure | None) -> None:
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            each.callback(result)

    def _ask(self, link: NodeLink) -> None:
        """Request a session over `link`, unless such a request is already in flight on it.

        A request on another link does not count, because that node may be hung.
        """
        if link not in self._asked:
            self._await(link, self._send_request(link.connection))

    def ask_early(self, connection: ClientConnection) -> None:
        """Pipeline a session request with the handshake, if one is needed; see `take_early`."""
        if self.queue.client_session is None and self.queue.wanted and not self._asked:
            connection.keep_early(commands.OpenSession, self._send_request(connection))

    def take_early(self, link: NodeLink) -> None:
        """Adopt the request of `ask_early`, now that the handshake has shown the right cluster."""
        asked = link.connection.take_early(commands.OpenSession)
        if asked is not None and self.queue.client_session is None:
            self._await(link, asked)
        elif asked is not None:
            asked.addErrback(lambda _: None)

    def _send_request(self, connection: ClientConnection) -> Deferred[OpenedSession]:
        milliseconds = node_timeout_ms(self._timeout_seconds)
        return connection.open_session(secrets.token_bytes(NONCE_BYTES), milliseconds)

    def _await(self, link: NodeLink, asked: Deferred[OpenedSession]) -> None:
        self._asked.add(link)
        link.asked(self._seconds())
        asked.addCallbacks(self._opened, self._failed, (link,), {}, (link,), {})

    def _opened(self, opened: OpenedSession, link: NodeLink) -> None:
        self._asked.discard(link)
        link.answered(self._seconds())
        if self.queue.closed is None and self.queue.client_session is None:
            self.last_error = None
            self._hooks.delivered()
            self._begin(ClientSession(Numbering(opened)))

    def _begin(self, client_session: ClientSession) -> None:
        self.queue.begin(client_session)
        self._kept_at = self._seconds()
        self._arm()
        self._notify_waiters(None)

    def _failed(self, failure: Failure, link: NodeLink) -> None:
        self._asked.discard(link)
        link.failed(failure, self._seconds())
        error: BaseException = failure.value  # type: ignore[assignment]
        if self.queue.closed is not None or self.queue.client_session is not None:
            return
        if isinstance(error, RaftError) and meaning(error) is not Meaning.FINAL:
            self.last_error = error
            # The session may have been opened anyway. If so, it will expire unused.
            self._hooks.refused(error, link)
        else:
            self.queue.refuse_all(error)
            self._notify_waiters(Failure(error))

    # -- Keeping -------------------------------------------------------------------------------

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        client_session = self.queue.client_session
        if client_session is not None and self.queue.closed is None:
            interval = client_session.numbering.opened.timeout_seconds / KEEP_PARTS
            wait = max(interval - self._idle_seconds(), interval / 10)
            self._timer = self._reactor.callLater(wait, self._fired)

    def _idle_seconds(self) -> float:
        return self._seconds() - max(self.queue.answered_at, self._kept_at)

    def _fired(self) -> None:
        self._timer = None
        client_session = self.queue.client_session
        if client_session is None or client_session.ended:
            # The timer is started again when the next session is opened.
            return
        if self._idle_seconds() < client_session.numbering.opened.timeout_seconds / KEEP_PARTS:
            self._arm()
        else:
            self._run(self._keep(client_session)).addBoth(lambda _: self._arm())

    async def _keep(self, client_session: ClientSession) -> None:
        deadline = self._seconds() + min(
            KEEP_SECONDS, client_session.numbering.opened.timeout_seconds / KEEP_PARTS
        )
        packed = pack_sessions([client_session.numbering.opened.id])

        async def ask(link: Link, seconds: float) -> bool:
            answer = await link.request(
                "KeepSessions", seconds, sessions=packed, timeout_ms=node_timeout_ms(seconds)
            )
            return unpack_present(answer["present"])[0]

        try:
            is_there = await self._search.ask(ask, lambda: deadline - self._seconds())
        except (RaftError, CancelledError, ValueError, IndexError):
            # There is time for more attempts before the session expires.
            return
        if is_there:
            self._kept_at = self._seconds()
        elif self.queue.client_session is client_session and not (
            client_session.in_doubt and self.queue.is_idle
        ):
            # A resumed session is not ended while commands from before the restart may still be
            # repeated, because a new session would apply them a second time.
            self.queue.end_session()

    # -- Closing -------------------------------------------------------------------------------

    def close(self, link: NodeLink | None, keep: bool) -> Deferred[None]:
        """Close the session over `link`, unless `keep` is true or the link is not usable.

        This never fails, because a session that is not closed expires by itself.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        client_session = self.queue.client_session
        if (
            keep
            or link is None
            or not link.usable
            or client_session is None
            or client_session.ended
        ):
            return succeed(None)
        asked = link.request(
            "CloseSessions",
            CLOSE_SECONDS,
            sessions=pack_sessions([client_session.numbering.opened.id]),
            timeout_ms=node_timeout_ms(CLOSE_SECONDS),
        )
        link.connection.flush()
        return asked.addBoth(lambda _: None)
