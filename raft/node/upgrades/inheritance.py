"""A node that joins a cluster with manual upgrades takes them over, unless its file has a value.

Otherwise the replacement of the last member with that setting would let a switch happen.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define
from twisted.logger import Logger

from raft.core import bootstrap
from raft.node.context import NodeContext

_log = Logger()


@define(eq=False)
class InheritedUpgrades:
    """Tracks whether this node has inherited manual upgrades.

    Attributes:
        store: replaces the marker file in the data directory, or removes it if given "".
    """

    context: NodeContext
    store: Callable[[str], None]
    is_manual: bool = False
    _is_joining: bool = False

    def begin(self, stored: str) -> None:
        """Resume from the `stored` marker file, or remove it if the node has a value of its own."""
        settings = self.context.settings
        if settings.inherits_upgrades:
            self.is_manual = bool(stored)
            is_empty = not bootstrap.has_history(self.context.server)
            self._is_joining = is_empty and not settings.first_members
        elif stored:
            self.store("")

    def met_manual(self, peer: str) -> None:
        """Take over the manual upgrades of `peer`, if this node has started in order to join."""
        if self._is_joining and not self.is_manual:
            self.is_manual = True
            self.store("manual")
            _log.info(
                "{id} takes over manual upgrades from {peer}; node.upgrades in its file would "
                "override that",
                id=self.context.id,
                peer=peer,
            )
