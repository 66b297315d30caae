"""The classes of a raised `Refusal`, by which a caller of any release finds its own.

A name alone is ambiguous, and a path alone changes when a class moves. So a node sends both, and
the paths of its other refusals of that name, which the caller must not take for a moved class.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec


class Ancestor(msgspec.Struct, array_like=True):
    """The class of a refusal, or one of its bases.

    Attributes:
        name: its first name.
        namesakes: the paths of the node's other refusals with that name.
        visible: the paths of those with that name in the modules of the node's `Durable` class.
    """

    name: str
    path: str
    namesakes: list[str]
    visible: list[str]

    def among(self, kinds: Iterable[type], own: type | None, is_copy: bool) -> type | None:
        """Return the one of a caller's classes with this name that stands for this one, if any.

        Args:
            kinds: of several with one path, the last counts.
            own: the one in the modules of the caller's `Durable` class.
            is_copy: whether that class is in another module than the node's.
        """
        is_only_visible = self.visible == [self.path]
        if own and is_copy and is_only_visible:
            # The paths would mislead a test that has both releases in one process.
            return own
        by_path = {path_of(each): each for each in [*kinds, *filter(None, [own])]}
        if self.path in by_path:
            return by_path[self.path]
        moved = [kind for path, kind in by_path.items() if path not in self.namesakes]
        if self.visible and not is_only_visible:
            # The caller's visible class may stand for another one that the node's class sees.
            moved = [each for each in moved if each is not own]
        moved = [each for each in moved if self.path.endswith(f":{each.__qualname__}")] or moved
        if own in moved:
            return own
        return moved[0] if len(moved) == 1 else None


class Lineage(msgspec.Struct, array_like=True):
    """The fact `classes` of a `CommandError`, which is sent as JSON.

    Attributes:
        module: that of the node's `Durable` class.
        has_fields: whether the raised class is an attrs class or a dataclass.
        ancestors: the raised class, and then its bases below `Refusal`, the nearest first.
    """

    module: str
    has_fields: bool
    ancestors: list[Ancestor]


def path_of(kind: type) -> str:
    """Return the module and the qualified name of a class."""
    return f"{kind.__module__}:{kind.__qualname__}"
