"""A reactor based on the standard `selectors` module, for the background thread.

Twisted's reactors bind their poller at import time, which is too early for gevent, and none of them
runs on every system. This one uses the selector that is available when it is created, and only
Twisted's public API.
"""

from __future__ import annotations

import selectors
import socket
from contextlib import suppress
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IHalfCloseableDescriptor, IReactorFDSet
from twisted.internet.posixbase import PosixReactorBase
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from raft.runtime.clock import elapsed_seconds
from raft.runtime.descriptors import Ownership

_log = Logger()


@implementer(IReactorFDSet)
class SelectorReactor(PosixReactorBase):
    """A reactor without signal handling, driven by `runUntilCurrent` and `doIteration`."""

    seconds = staticmethod(elapsed_seconds)

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._watched: dict[Any, tuple[int, int]] = {}
        """The descriptor and the events of each reader or writer."""
        self._wake_in, self._wake_out = socket.socketpair()
        self._ownership = Ownership(self._wake_out)
        self._wake_in.setblocking(False)
        self._wake_out.setblocking(False)
        self._selector.register(self._wake_in, selectors.EVENT_READ)
        super().__init__()

    def installWaker(self) -> None:
        """Do nothing, because this reactor wakes itself through its own socket pair."""

    def has_descriptors(self) -> bool:
        """Return False if this reactor is closed, or the program has closed all descriptors."""
        return self._ownership.verify()

    def wakeUp(self) -> None:
        """End the wait of `doIteration`; any thread may call it."""
        # If the socket is full, a wake-up is already pending. If it is closed, this is a forked
        # child.
        with suppress(OSError):
            self._wake_out.send(b"x")

    def close(self) -> None:
        """Close all descriptors without shutting their connections down, as a forked child must."""
        # Numbers that the program has closed may belong to other files by now.
        is_own, sockets = self.has_descriptors(), [self._wake_in, self._wake_out]
        sockets += (each.socket for each in list(self._watched) if hasattr(each, "socket"))
        for each in sockets:
            with suppress(OSError):
                each.close() if is_own else each.detach()
        self._watched.clear()
        if is_own:
            self._selector.close()

    def doIteration(self, delay: float | None) -> None:
        """Wait for `delay` seconds at most, and serve the sockets that are ready."""
        for key, events in self._selector.select(delay):
            if key.data is None:
                with suppress(OSError):
                    self._wake_in.recv(4096)
                continue
            for event in (selectors.EVENT_READ, selectors.EVENT_WRITE):
                if events & event & self._watched.get(key.data, (0, 0))[1]:
                    self._serve(key.data, event == selectors.EVENT_READ)

    def _serve(self, descriptor: Any, reads: bool) -> None:
        try:
            why = descriptor.doRead() if reads else descriptor.doWrite()
        except Exception as error:
            _log.failure("A connection of the background thread has failed")
            why = error
        if not why:
            return
        self.removeReader(descriptor)
        is_done = reads and isinstance(why, ConnectionDone)
        if is_done and IHalfCloseableDescriptor.providedBy(descriptor):
            descriptor.readConnectionLost(Failure(why))
        else:
            self.removeWriter(descriptor)
            descriptor.connectionLost(Failure(why))

    def _change(self, descriptor: Any, add: int = 0, remove: int = 0) -> None:
        # Use the stored descriptor number, because a closed socket no longer has one.
        number, before = self._watched.get(descriptor) or (descriptor.fileno(), 0)
        events = (before | add) & ~remove
        if events == before:
            return
        if not events:
            del self._watched[descriptor]
            self._selector.unregister(number)
            return
        (self._selector.modify if before else self._selector.register)(number, events, descriptor)
        self._watched[descriptor] = number, events

    def addReader(self, reader: Any) -> None:
        """See `IReactorFDSet`."""
        self._change(reader, add=selectors.EVENT_READ)

    def addWriter(self, writer: Any) -> None:
        """See `IReactorFDSet`."""
        self._change(writer, add=selectors.EVENT_WRITE)

    def removeReader(self, reader: Any) -> None:
        """See `IReactorFDSet`."""
        self._change(reader, remove=selectors.EVENT_READ)

    def removeWriter(self, writer: Any) -> None:
        """See `IReactorFDSet`."""
        self._change(writer, remove=selectors.EVENT_WRITE)

    def getReaders(self) -> list[Any]:
        """See `IReactorFDSet`."""
        return [each for each, (_, on) in self._watched.items() if on & selectors.EVENT_READ]

    def getWriters(self) -> list[Any]:
        """See `IReactorFDSet`."""
        return [each for each, (_, on) in self._watched.items() if on & selectors.EVENT_WRITE]

    def removeAll(self) -> list[Any]:
        """See `IReactorFDSet`."""
        watched = list(self._watched)
        for each in watched:
            self._change(each, remove=selectors.EVENT_READ | selectors.EVENT_WRITE)
        return watched
