"""The links of a simulated message network, with their partitions and delays."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import Factory, define

Link = tuple[str, str]
"""(sender, receiver)."""


@define(eq=False, kw_only=True)
class Links:
    """Directed links between nodes. A subclass carries the messages.

    Attributes:
        cut: the links that carry nothing.
        slow: the additional seconds that a message takes, for links that are slow.
        in_order: whether the messages of a link never overtake each other.
    """

    cut: set[Link] = Factory(set)
    slow: dict[Link, float] = Factory(dict)
    in_order: bool = True
    _last_arrival: dict[Link, float] = Factory(dict)

    def arrival(self, link: Link, earliest: float) -> float:
        """Return when a message arrives over `link`, given its `earliest` arrival on a fast link.

        With `in_order`, that time is also recorded, so that later messages cannot arrive before it.
        """
        moment = earliest + self.slow.get(link, 0.0)
        if self.in_order:
            moment = self._last_arrival[link] = max(moment, self._last_arrival.get(link, 0.0))
        return moment

    def sever(self, pairs: Iterable[Link]) -> None:
        """Cut both links between the two nodes of each pair."""
        for one, other in pairs:
            self.cut |= {(one, other), (other, one)}

    def separate(self, inside: Collection[str], nodes: Collection[str]) -> None:
        """Partition the group `inside` from the rest of `nodes`."""
        self.sever((one, other) for one in inside for other in nodes if other not in inside)

    def open(self) -> None:
        """Restore all links that are cut or slow."""
        self.cut.clear()
        self.slow.clear()
