"""The rules for an index with `references`, and the count of the stored rows that break them.

A value of such an index has the same bytes as the key to which it refers, so each check is one
look-up.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from raft.errors import CommandError
from raft.objects.durable.indexes.definition import Definition, abandoned_text
from raft.objects.durable.methods.broken_reference import BrokenReference
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.state.index_entries import (
    AFTER_KEYS,
    LENGTH_BYTES,
    UNKNOWN,
    IndexContent,
    RowEntries,
    TableIndexes,
    split,
)
from raft.objects.durable.values import keys
from raft.objects.durable.values.specs import ValueTypeError
from raft.objects.table import MISSING, SortedRows

STEP_VALUES: Final = 1000
"""One step of a count looks up so many values, which takes a few milliseconds."""


def check_deleted(definition: Definition, content: IndexContent, key: bytes) -> None:
    """Raise if a row refers to a `key` that was deleted from the target, or may refer to it."""
    if (entry := content.entries.first(key, key + AFTER_KEYS)) is not None:
        raise refusal_for(definition, entry, is_deleted=True)
    if content.unknown_count:
        raise definition.unknown_error()
    if content.is_abandoned:
        raise CommandError("bad-value", abandoned_text(definition))
    if content.failed_count:
        raise CommandError(
            "bad-value",
            f"the function of the index {definition.name} fails for a row of "
            f"{definition.field.name}, which may refer to the deleted key; correct the function, "
            "or the row that the node's log names",
        )


def refusal_for(definition: Definition, entry: bytes, is_deleted: bool) -> BrokenReference:
    """Return the refusal for an entry whose value is not a key of the target."""
    value, key = split(entry)
    return BrokenReference(
        definition.name, _key(definition.field, key), _key(definition.values, value), is_deleted
    )


def _key(field: Field, content: bytes) -> Any:
    """Decode a key, which may have a newer release's enum member, or too few or many parts."""
    for decode in field.key_of, keys.decode:
        with suppress(ValueTypeError, TypeError, ValueError):
            return decode(content)
    return None


class BrokenCount:
    """Counts the entries of one built index whose values are not keys of the target.

    It visits each value once. After that it looks only at the values that have gained or lost an
    entry, and at the keys that were written to the target.

    Attributes:
        content: the index, and `target` the record in which writes to the target are noted.
    """

    def __init__(self, name: str, content: IndexContent, target: TableIndexes, former: int) -> None:
        """Begin to count. `former` is the result for the state that this one has replaced."""
        self.content, self.target = content, target
        self._changed = target.observers[name] = set()
        content.on_replace = self._note
        self._cursor: bytes | None = b""
        self._missing: dict[bytes, int] = {}
        """The number of entries of each value that is not a key."""
        self._sum = 0
        self._former = former

    @property
    def is_done(self) -> bool:
        """Whether `total` is exact for the present entries."""
        return self._cursor is None and not self._changed

    @property
    def total(self) -> int:
        """The count. A warning must not vanish only because the count has begun anew."""
        return self._sum if self._cursor is None else max(self._sum, self._former)

    def close(self) -> int:
        """End the reference cycle that would keep a replaced index in memory; return `total`."""
        self.content.on_replace = None
        return self.total

    def example(self) -> bytes | None:
        """Return one of the counted entries, if there is one."""
        value = next(iter(self._missing), None)
        return None if value is None else self.content.entries.first(value, value + AFTER_KEYS)

    def _note(self, key: bytes, old: RowEntries, new: RowEntries) -> None:
        end = -len(key) - LENGTH_BYTES
        for entry in new or ():
            if entry < UNKNOWN:
                self._changed.add(entry[:end])
        # The loss of an entry matters only if it was counted.
        for entry in (old or ()) if self._missing else ():
            if entry[:end] in self._missing:
                self._changed.add(entry[:end])

    def step(self, rows: SortedRows) -> None:
        """Compare some values with the `rows` of the target. The index must be up to date."""
        for _ in range(min(STEP_VALUES, len(self._changed))):
            self._count(self._changed.pop(), rows)
        if not self._changed:
            # A set that was large keeps its memory until this call.
            self._changed.clear()
        for _ in range(STEP_VALUES):
            if self._cursor is None:
                break
            if (entry := self.content.entries.first(self._cursor, AFTER_KEYS)) is None:
                self._cursor = None
            else:
                self._count(value := split(entry)[0], rows)
                self._cursor = value + AFTER_KEYS

    def _count(self, value: bytes, rows: SortedRows) -> None:
        if self._missing:
            self._sum -= self._missing.pop(value, 0)
        entries, end = self.content.entries, value + AFTER_KEYS
        if rows.get(value) is MISSING and entries.first(value, end) is not None:
            count = self._missing[value] = entries.count(value, end)
            self._sum += count
