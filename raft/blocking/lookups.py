"""Name lookups of a `BlockingClient`.

`getaddrinfo` blocks for as long as the name server takes. So it runs in a thread, and the caller
can try other nodes meanwhile.
"""

from __future__ import annotations

import ipaddress
import math
import os
import socket
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from attrs import Factory, define

from raft.blocking.attempts import Steps
from raft.blocking.interrupts import pass_on
from raft.runtime.clock import elapsed_seconds
from raft.runtime.descriptors import Ownership

SLOW_SECONDS: Final = 1.0
REUSE_SECONDS: Final = 30.0
"""How long a slow answer is reused. Its caller may have left, and the next one needs it too."""


@define(eq=False)
class _Lookup:
    outcome: Sequence[Any] | Exception | None = None
    valid_until: float = math.inf
    waiters: list[tuple[socket.socket, Ownership]] = Factory(list)

    def run(self, host: str, port: int) -> None:
        began = elapsed_seconds()
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except Exception as error:
            self.valid_until, self.outcome = 0.0, error
        else:
            is_slow = (now := elapsed_seconds()) - began >= SLOW_SECONDS
            self.valid_until, self.outcome = now + REUSE_SECONDS if is_slow else 0.0, found
        with suppress(IndexError):
            while True:
                waiter, ownership = self.waiters.pop()
                ownership.release()
                with waiter, suppress(OSError):
                    waiter.shutdown(socket.SHUT_WR)

    def result(self) -> Steps[Sequence[Any]]:
        reader, writer = socket.socketpair()
        ownership = Ownership(writer)
        try:
            self.waiters.append((writer, ownership))
            while self.outcome is None:
                yield reader, False
        finally:
            reader.close()
            # The thread that removes a socket from the list closes it.
            with suppress(ValueError):
                self.waiters.remove((writer, ownership))
                ownership.close()
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


@define(eq=False)
class Lookups:
    """The lookups of one client. Attempts to reach the same name share one."""

    _latest: dict[tuple[int, str, int], _Lookup] = Factory(dict)
    """By process, host and port. A forked child does not have its parent's threads."""

    def addresses(self, host: str, port: int) -> Steps[Sequence[Any]]:
        """Return or raise what `getaddrinfo` does."""
        if _is_numeric(host):
            return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        lookup = self._latest.get(key := (os.getpid(), host, port))
        if lookup is None or lookup.valid_until <= elapsed_seconds():
            lookup = _Lookup()
            try:
                threading.Thread(None, lookup.run, "raft-lookup", (host, port), daemon=True).start()
            except RuntimeError as error:
                # No thread can start while the interpreter exits.
                pass_on(error)
                return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            self._latest[key] = lookup
        return (yield from lookup.result())

    def is_pending(self, host: str, port: int) -> bool:
        """Return whether a lookup of `host` still waits for the name server."""
        lookup = self._latest.get((os.getpid(), host, port))
        return lookup is not None and lookup.outcome is None


def _is_numeric(host: str) -> bool:
    with suppress(ValueError):
        return ipaddress.ip_address(host) is not None
    return False
