"""The start history of a data directory: the number of starts from it, and their random ids.

A node that is restored from an old copy of its directory, or that runs from a copy beside the
original, has the right id and incarnation, but has forgotten its later votes and acknowledgements.
It cannot detect that from its own directory. Its peers can: they remember its last start, and only
a directory that descends from that start has it in its history.
"""

from __future__ import annotations

from attrs import frozen

KEPT = 16
"""How many start ids are kept. Histories that are further apart than this cannot be compared."""

NAME_CHARACTERS = 8


@frozen
class StartHistory:
    """The starts of one directory; `count` is 0 if nothing is known of them.

    Attributes:
        count: the number of starts, the present one included.
        names: the random ids of the last `KEPT` starts at most, newest first.
    """

    count: int = 0
    names: tuple[str, ...] = ()

    def begin(self, name: str) -> StartHistory:
        """Return this history extended by a start with the id `name`."""
        return StartHistory(self.count + 1, (name, *self.names)[:KEPT])

    @property
    def last(self) -> StartHistory:
        """This history with only its last start, which suffices to check a continuation."""
        return StartHistory(self.count, self.names[:1])

    def go_on_from(self, known: StartHistory) -> bool:
        """Return whether this history can be a continuation of the history `known`.

        It also returns True if either is unknown, or if they are too far apart to compare.
        """
        if not self.count or not known.count:
            return True
        since = self.count - known.count
        if since < 0:
            return False
        return since >= len(self.names) or self.names[since] == known.names[0]
