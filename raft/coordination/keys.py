"""The client's view of stored keys: `KeyEntry` and `SharedCounter`."""

from __future__ import annotations

from typing import Any

from attrs import define, field, frozen
from twisted.internet.defer import Deferred

from raft.coordination.access import Access
from raft.errors import CommandError


@frozen
class KeyEntry:
    """A key's value, the revisions of its last change and of its creation, and its lease."""

    value: Any
    revision: int
    created: int
    lease: int | None


@define(eq=False)
class SharedCounter:
    """A 64-bit integer stored under a key. It is 0 while the key is absent."""

    _access: Access = field(repr=False)
    key: str

    def add(self, amount: int = 1) -> Deferred[int]:
        """Add `amount` exactly once, and fire with the new value."""
        return self._access.write("add", self.key, amount)

    def get(self) -> Deferred[int]:
        """Fire with the current value."""
        return self._access.read("get", self.key).addCallback(self._number)

    def _number(self, found: Any) -> int:
        number = 0 if found is None else found[0]
        if type(number) is not int:
            raise CommandError(
                "not-a-number", f"the counter's key {self.key} holds a value that is not an int"
            )
        return number
