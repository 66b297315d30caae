"""Detects a connection whose messages do not arrive, although TCP acknowledges them.

Behind a proxy or a tunnel, the acknowledgements come from the proxy. Only the peer's answers prove
that a connection works. A node answers every Raft request [RULES E4].

A new connection loses the message in transit, so a slow link must not count as silent. The
receiver of a large message waits as long as bytes arrive, and answers meanwhile.
"""

from __future__ import annotations

from typing import Final

from attrs import define

from raft.core import messages as ms

REQUESTS: Final = frozenset(
    {ms.AppendEntries, ms.PreVote, ms.RequestVote, ms.InstallSnapshot, ms.ReadIndex}
)
ANSWERS: Final = frozenset(
    {
        ms.AppendEntriesResult,
        ms.PreVoteResult,
        ms.RequestVoteResult,
        ms.InstallSnapshotResult,
        ms.ReadIndexResult,
        # A peer in a slow call cannot answer, and a new connection would not help.
        ms.KeepAlive,
    }
)

FIRST_SECONDS: Final = 2.0
LONGEST_SECONDS: Final = 32.0
"""The wait doubles after each new connection, so that a very slow link can deliver a message."""


@define(eq=False)
class Silence:
    """Tracks the unanswered requests to one peer.

    Attributes:
        has_asked: set it when a request is sent.
        is_lasting: whether the peer has answered nothing since `check` last returned True.
    """

    has_asked: bool = False
    is_lasting: bool = False
    _unanswered_checks: int = 0
    _since: float = 0.0
    _limit_seconds: float = FIRST_SECONDS

    def answered(self) -> None:
        """Record that the peer has answered."""
        self.has_asked = self.is_lasting = False
        self._unanswered_checks, self._limit_seconds = 0, FIRST_SECONDS

    def excuse(self) -> None:
        """Forget the unanswered requests, because a connection is new or a message is arriving."""
        self._unanswered_checks = 0

    def check(self, now: float) -> bool:
        """Return whether the peer needs a new connection. Call it about once per second."""
        if self.has_asked:
            self.has_asked = False
            self._unanswered_checks += 1
            # A single request may simply have been lost, so the wait begins with the second.
            if self._unanswered_checks == 2:
                self._since = now
        if self._unanswered_checks < 2 or now - self._since < self._limit_seconds:
            return False
        self.is_lasting, self._unanswered_checks = True, 0
        self._limit_seconds = min(2 * self._limit_seconds, LONGEST_SECONDS)
        return True
