"""Lets a worker read a job under each name that its class and its fields have had.

Which name a node writes depends on the imports of its release, so it changes when a class moves.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple


def all_names(name: str, renamed: Mapping[str, str]) -> list[str]:
    """Return the earlier and the later names of something, beginning with `name`."""
    names = [name]
    for each in names:
        names += [it for pair in renamed.items() if each in pair for it in pair if it not in names]
    return names


class JobNames(NamedTuple):
    """The keywords of the class that the cluster serves."""

    renamed: Mapping[str, str] = {}
    retired: Collection[str] = ()

    def names_of(self, cls: type, field: str) -> list[str]:
        """Return all names of a record's field."""
        owners = self._names_of_class(cls)
        renamed = {
            name.rpartition(".")[2]: former.rpartition(".")[2]
            for name, former in self.renamed.items()
            if name.rpartition(".")[0] in owners
        }
        return all_names(field, renamed)

    def is_retired(self, cls: type, field: str) -> bool:
        """Return whether a record's field was deleted, and not renamed."""
        names = self.names_of(cls, field)
        return any(f"{at}.{it}" in self.retired for at in self._names_of_class(cls) for it in names)

    def _names_of_class(self, cls: type) -> set[str]:
        return {it for each in cls.__mro__ for it in all_names(each.__name__, self.renamed)}
