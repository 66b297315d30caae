"""The identity of a cluster's history, by which a client notices that indexes have begun again.

A cluster that is deleted and begun anew from the same files has the same id. But it has none of
the old data directories, whereas each change of members keeps some. So the incarnations that
nodes name in their handshakes identify the history, and neither log nor state has to store it.
"""

from __future__ import annotations

from collections.abc import Iterable


class History:
    """What one client knows of its cluster's history.

    Attributes:
        incarnations: those of the cluster that was met last.
    """

    def __init__(self) -> None:
        """Start without a cluster."""
        self.incarnations = self._first = frozenset[str]()

    def learn(self, incarnations: Iterable[str]) -> None:
        """Record the incarnations that an accepted node has named."""
        if named := frozenset(incarnations):
            known = self.incarnations
            self.incarnations = named if named.isdisjoint(known) else named | known
            self._first = self._first or named

    def may_have_begun_anew(self, old: frozenset[str]) -> bool:
        """Return whether an index may mean nothing now, if `incarnations` was `old` at its time.

        It is also true, needlessly, if the last node that was met has not joined the cluster yet.
        An empty `old` stands for the time before the first connection.
        """
        return bool(self.incarnations) and self.incarnations.isdisjoint(old or self._first)
