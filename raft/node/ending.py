"""The end of a node, which any number of listeners wait for."""

from __future__ import annotations

import weakref

from twisted.internet.defer import Deferred, succeed

from raft.runtime.twisted_internals import has_callbacks

Listener = Deferred[BaseException | None]


class Ending:
    """Gives each listener a Deferred of its own, which fires with the reason for the end.

    With a shared one, a listener's callback would replace the reason for the next, and its timeout
    would cancel all others.
    """

    def __init__(self) -> None:
        self._has_ended = False
        self._reason: BaseException | None = None
        self._listeners: dict[Listener, None] = {}

    def listen(self) -> Listener:
        """Return a new Deferred. Cancelling it affects neither the node nor another listener."""
        if self._has_ended:
            return succeed(self._reason)
        self._drop_unused()
        listener: Listener = Deferred(self._listeners.pop)
        self._listeners[listener] = None
        return listener

    def _drop_unused(self) -> None:
        """Forget the newest Deferred if it has no callbacks, and nothing else refers to it.

        A program that polls `node.ended.called` would otherwise leak one each time.
        """
        if self._listeners and not has_callbacks(next(reversed(self._listeners))):
            reference = weakref.ref(self._listeners.popitem()[0])
            if (listener := reference()) is not None:
                self._listeners[listener] = None

    def end(self, reason: BaseException | None) -> None:
        """Fire all listeners with `reason`. Later calls do nothing."""
        if self._has_ended:
            return
        self._has_ended, self._reason = True, reason
        for listener in list(self._listeners):
            # An earlier listener's callback may have cancelled this one.
            if not listener.called:
                listener.callback(reason)
        self._listeners.clear()
