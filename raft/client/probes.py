"""Checks of a connection whose answers are missing: a node that hangs sends nothing at all."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from raft.client.connections import NodeLink
from raft.transport import commands

PROBE_SECONDS: Final = 1.0
"""The silence on a connection with a missing answer after which the node is asked."""


class Probes:
    """Asks a small question over a silent connection, and closes it if there is no answer.

    Then its requests are sent to another node, long before the deadlines of the calls.
    """

    def __init__(
        self,
        reactor: Any,
        seconds: Callable[[], float],
        links: Callable[[], Iterable[NodeLink]],
        answer_seconds: float,
        is_needed: Callable[[NodeLink], bool],
    ) -> None:
        """Watch the connections of `links`; a node answers within `answer_seconds`, or hangs.

        A connection that `is_needed` is left alone.
        """
        self._is_needed = is_needed
        self._reactor = reactor
        self._seconds = seconds
        self._links = links
        self._answer_seconds = answer_seconds
        self._asked: set[NodeLink] = set()
        self.timer: Any = None

    def start(self) -> None:
        """Begin to watch until no answer is missing. Call it only if `timer` is None."""
        self.timer = self._reactor.callLater(PROBE_SECONDS, self._look)

    def stop(self) -> None:
        """End watching."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def _look(self) -> None:
        self.timer = None
        busy = [link for link in self._links() if link.busy]
        if not busy:
            return
        self.start()
        now = self._seconds()
        for link in busy:
            is_silent = link.silent_seconds(now) >= PROBE_SECONDS
            if is_silent and link not in self._asked and not self._is_needed(link):
                self._asked.add(link)
                asked = link.call(self._seconds, commands.Leader, self._answer_seconds)
                asked.addCallbacks(self._alive, self._dead, (link,), {}, (link,), {})

    def _alive(self, _: object, link: NodeLink) -> None:
        self._asked.discard(link)

    def _dead(self, _: object, link: NodeLink) -> None:
        self._asked.discard(link)
        if not self._is_needed(link):
            link.give_up("the node does not answer")
