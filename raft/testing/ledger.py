"""A record of the outcomes of key-value writes, to be compared with the cluster's contents.

Each outcome promises something about the store: an acknowledged write is present, a write that was
definitely not applied is absent, and a write with an unknown outcome may be either. Every write has
its own key, so the order of the writes does not matter.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from attrs import Factory, define

from raft.client import RaftClient
from raft.errors import NotApplied, OutcomeUnknown, Refused, Timeout
from raft.interfaces import Value

PAGE: Final = 10_000


@define
class Ledger:
    """The writes that have been started, by outcome and key.

    Attributes:
        acknowledged: writes that must be in the store.
        unknown: writes that may be in the store, including those still in flight.
        refused: writes that must not be in the store.
    """

    acknowledged: dict[str, Value] = Factory(dict)
    unknown: dict[str, Value] = Factory(dict)
    refused: dict[str, Value] = Factory(dict)

    @property
    def count(self) -> int:
        """How many writes were begun."""
        return len(self.acknowledged) + len(self.unknown) + len(self.refused)

    async def write(
        self, client: RaftClient, key: str, value: Value, timeout: float | None = None
    ) -> bool:
        """Write `value` under `key`, record the outcome, and return whether it was acknowledged.

        A write that was not acknowledged may be repeated with the same key and value.

        Raises:
            Refused: the cluster rejected the write; an outage never causes this.
        """
        self.refused.pop(key, None)
        self.unknown[key] = value
        try:
            await client.write(["set", key, value], timeout)
        except Refused:
            self.refused[key] = self.unknown.pop(key)
            raise
        except NotApplied:
            self.refused[key] = self.unknown.pop(key)
            return False
        except Timeout as error:
            if not error.appended:
                self.refused[key] = self.unknown.pop(key)
            return False
        except OutcomeUnknown:
            return False
        self.acknowledged[key] = self.unknown.pop(key)
        return True

    def differences(self, found: Mapping[str, Value]) -> Iterator[str]:
        """Yield a message for each key of the store `found` that contradicts a recorded outcome."""
        for key, value in self.acknowledged.items():
            if key not in found:
                yield f"the acknowledged {key!r} is lost"
            elif found[key] != value:
                yield f"{key!r} is {found[key]!r}, but {value!r} was acknowledged"
        for key, value in found.items():
            if key in self.refused:
                yield f"{key!r} is present, although its write was definitely not applied"
            elif key not in self.acknowledged and self.unknown.get(key) != value:
                yield f"{key!r} is {value!r}, which no client wrote"


async def read_everything(client: RaftClient, timeout: float | None = None) -> dict[str, Value]:
    """Return a dict of all keys of type str in a key-value cluster, with their values.

    It is read in pages. Each page is consistent, but the whole may not be.
    """
    found: dict[str, Value] = {}
    last: str | None = None
    while True:
        query = ["scan", "", PAGE] if last is None else ["scan", "", PAGE, last]
        pairs: Any = await client.read(query, timeout)
        if not pairs:
            return found
        found.update(pairs)
        last = pairs[-1][0]
