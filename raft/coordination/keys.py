"""The client's view of stored keys: `KeyEntry` and `SharedCounter`."""

from __future__ import annotations

from typing import Any

from attrs import define, field, frozen
from twisted.internet.defer import Deferred

from raft.coordination.access import Access
from raft.errors import BadConfiguration, CommandError


@frozen
class KeyEntry:
    """A key's value, the revisions of its last change and of its creation, and its lease."""

    value: Any
    revision: int
    created: int
    lease: int | None


def entry_of(answer: object) -> KeyEntry | None:
    """Convert the answer to `get`. The key-value store knows that query too, but gives a value."""
    match answer:
        case None:
            return None
        case [value, int(revision), int(created), None | int() as lease]:
            return KeyEntry(value, revision, created, lease)
    raise BadConfiguration(
        'this needs a cluster with machine = "coordination", or with a Durable class; to read the '
        'key-value store, call client.read(["get", key])'
    )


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
        return self._access.read("get", self.key, then=entry_of).addCallback(self._number)

    def _number(self, found: KeyEntry | None) -> int:
        number = 0 if found is None else found.value
        if type(number) is not int:
            raise CommandError(
                "not-a-number", f"the counter's key {self.key} holds a value that is not an int"
            )
        return number
