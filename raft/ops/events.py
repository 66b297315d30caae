"""`/events`: server-sent events for the page. A stream gets `history`, then `state` and `event`."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from raft.ops.chronicle import Chronicle
from raft.ops.shown import ShownNode

if TYPE_CHECKING:
    from twisted.web.server import Request

MOST_STREAMS: Final = 16
MOST_UNREAD: Final = 10
"""How many messages may be queued for a client whose send buffer is full, before it is dropped."""
STATE_SECONDS: Final = 1.0
SOON_SECONDS: Final = 0.02
"""Changes within this time are combined into one `state` message."""


@implementer(IPushProducer)
class EventStream:
    """One client's event stream.

    A client that falls behind is disconnected. Its browser then reconnects and gets the history.
    """

    def __init__(self, request: Request) -> None:
        """Write to `request` from now on."""
        self.transport: Any = request.channel.transport
        self._request = request
        self._is_paused = False
        self._missed = 0
        request.registerProducer(self, True)

    def send(self, content: bytes) -> None:
        """Write encoded messages, or abort the connection if the client is too far behind."""
        self._missed = self._missed + 1 if self._is_paused else 0
        if self._missed > MOST_UNREAD:
            self.transport.abortConnection()
        else:
            self._request.write(content)

    def pauseProducing(self) -> None:
        """Record that the client is not keeping up."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Record that the client has caught up."""
        self._is_paused = False

    def stopProducing(self) -> None:
        """Do nothing: the end of the request removes the stream."""


class EventStreams:
    """Samples a node's status after each change, and every second while a stream is open."""

    def __init__(self, node: ShownNode, reactor: Any) -> None:
        """Prepare to sample `node`; nothing happens until `start`."""
        self.streams: list[EventStream] = []
        self._node = node
        self._reactor = reactor
        self._call: Any = None
        self._forget: Callable[[], None] | None = None
        self._is_sample_scheduled = False
        # A step of the wall clock must not put the end of an event before its beginning.
        self._offset = time.time() - reactor.seconds()
        self._chronicle = Chronicle(self._now())

    def start(self) -> None:
        """Start recording the node's changes."""
        self._forget = self._node.observe(lambda _: self.sample_soon())

    def stop(self) -> None:
        """Stop recording."""
        self._sample_in(None)
        if self._forget is not None:
            self._forget()
            self._forget = None

    def add(self, request: Request) -> None:
        """Send events in response to `request` until its connection closes."""
        if not self.streams:
            self._chronicle.take(self._node.status(), self._now())
            self.sample_soon()
        stream = EventStream(request)
        self.streams.append(stream)
        request.notifyFinish().addBoth(lambda _: self.streams.remove(stream))
        past = _message("history", self._chronicle.history())
        stream.send(b"retry: 1000\n" + past + _message("state", self._chronicle.state))

    def _now(self) -> float:
        return float(round(self._offset + self._reactor.seconds(), 3))

    def sample_soon(self) -> None:
        """Schedule a sample of the node's status shortly after the current reactor turn."""
        if not self._is_sample_scheduled and self._forget is not None:
            self._is_sample_scheduled = True
            self._sample_in(SOON_SECONDS)

    def _sample_in(self, seconds: float | None) -> None:
        if self._call is not None:
            self._call.cancel()
        self._call = None if seconds is None else self._reactor.callLater(seconds, self._sample)

    def _sample(self) -> None:
        self._call = None
        self._sample_in(STATE_SECONDS if self.streams else None)
        self._is_sample_scheduled = False
        events = self._chronicle.take(self._node.status(), self._now())
        if self.streams:
            content = b"".join(_message("event", event) for event in events)
            content += _message("state", self._chronicle.state)
            for stream in list(self.streams):
                stream.send(content)


def _message(kind: str, value: object) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (kind.encode(), msgspec.json.encode(value))
