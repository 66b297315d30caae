"""The lives of a data directory: the number of starts from it, and their random names.

A server that is put back from an old copy of its directory, or runs from a copy beside the
original, is the right server by id and incarnation, and has forgotten what it voted and
acknowledged since. No server can see that in its own directory. But other servers remember its
last life, and a directory that has gone on from there has that life in its list.
"""

from __future__ import annotations

from attrs import frozen

KEPT = 16
"""The number of names that are told: after more starts the order of two lists is unknown."""

NAME_CHARACTERS = 8


@frozen
class StartHistory:
    """The starts of one directory; `count` is 0 if nothing is known of them.

    Attributes:
        count: the number of starts, the present one included.
        names: random names of the last starts, the present one first; `KEPT` at most.
    """

    count: int = 0
    names: tuple[str, ...] = ()

    def begin(self, name: str) -> StartHistory:
        """Return the lives with one more, called `name`."""
        return StartHistory(self.count + 1, (name, *self.names)[:KEPT])

    @property
    def last(self) -> StartHistory:
        """The last start alone: `go_on_from` needs no more of the known lives."""
        return StartHistory(self.count, self.names[:1])

    def go_on_from(self, known: StartHistory) -> bool:
        """Tell whether these may be of the directory that was last seen with the lives `known`.

        If too many starts lie between to tell, they may.
        """
        if not self.count or not known.count:
            return True
        since = self.count - known.count
        if since < 0:
            return False
        return since >= len(self.names) or self.names[since] == known.names[0]
