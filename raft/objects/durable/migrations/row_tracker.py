"""What one migration has done so far with the former rows of a table.

`convert_rows` turns each of them into exactly one row, unless the migration has deleted it. It
finds them by their keys, so it fails once rows have moved. The rows of a table whose type has
changed *wait* outside it, and the migration must not take them for absent.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import Factory, define

from raft.errors import CommandError
from raft.objects.table import MISSING, SortedRows


@define
class RowTracker:
    """The record for one table.

    Attributes:
        former: its rows before the migration.
        is_waiting: whether they wait, because its type has changed and it was not cleared.
        is_asked: whether the migration has called `former` or `convert_rows` for it.
        is_written: whether it has assigned or deleted a row.
        missed: the keys of the waiting rows that it has looked for in vain; None stands for all.
        has_moved: whether it has stored a former row under another key, or may have.
        has_stayed: whether a loop over `former` has stored one under the same key.
        sources: for each other key that such a loop has assigned, the keys at which it was then.
    """

    name: str
    former: SortedRows
    is_waiting: bool = False
    is_asked: bool = False
    is_written: bool = False
    is_cleared: bool = False
    missed: set[bytes | None] = Factory(set)
    has_moved: bool = False
    has_stayed: bool = False
    sources: dict[bytes, list[bytes]] = Factory(dict)

    def note_missed(self, key: bytes | None) -> None:
        """Note a look-up that has found nothing, or for None a look at all rows."""
        if not (self.is_waiting and self.former.count):
            return
        # After the call of `former`, the migration may mean only the rows that it has stored.
        if key is None and not self.is_asked:
            raise self.looks_empty()
        if key is None or self.former.get(key) is not MISSING:
            self.missed.add(key)

    def note_assigned(self, key: bytes, loop_key: bytes | None) -> None:
        """Note an assignment. `loop_key` is the key at which a loop over the former rows is."""
        if key == loop_key:
            self.has_stayed = True
            self.missed.discard(key)
        elif loop_key is not None:
            self.has_moved = True
            self.sources.setdefault(key, []).append(loop_key)
        elif self.is_asked and self.is_cleared and not self.has_stayed:
            # This may be a former row that was collected first, and now gets another key.
            self.has_moved |= self.former.get(key) is MISSING

    def note_cleared(self) -> None:
        """Note that all rows are deleted, including those that wait."""
        self.is_cleared = self.is_written = True
        self.is_waiting = self.has_moved = self.has_stayed = False
        self.missed, self.sources = set(), {}

    def savepoint(self) -> Callable[[], None]:
        """Return a function that undoes what an inner command notes. Its look-ups still count."""
        flags = self.is_waiting, self.is_cleared, self.has_moved, self.has_stayed
        missed, sources = self.missed, self.sources

        def undo() -> None:
            self.is_waiting, self.is_cleared, self.has_moved, self.has_stayed = flags
            self.missed, self.sources = missed, sources

        return undo

    def left_out(
        self, rows: SortedRows, is_deleted: Callable[[bytes], bool], has_function: bool
    ) -> set[bytes]:
        """Return the keys that `convert_rows` skips, or raise `CommandError` if that is unclear."""
        if self.has_moved:
            raise CommandError(
                "bad-command",
                f"convert_rows() finds the rows of {self.name} by their former keys, which this "
                "migration may have changed already; give the function and new_key in one call, or "
                "make all changes in the loop over former(). If rows were only added, call "
                "convert_rows() before that loop",
            )
        if not (self.is_written or self.missed):
            return set()
        absent = {key for key, _ in self.former.forwards(MISSING) if rows.get(key) is MISSING}
        has_some = len(absent) < self.former.count
        if self.is_cleared:
            # Straight after `clear`, the call can only be meant to fill the table again.
            return absent if has_some else set()
        deleted = {*filter(is_deleted, absent)}
        if waiting := absent - deleted:
            if None in self.missed or not waiting.isdisjoint(self.missed):
                raise self.looks_empty()
            # A function would convert the others, but new keys alone may be meant for either.
            if has_some and not has_function:
                raise CommandError(
                    "bad-command",
                    f"the migration has stored only some former rows of {self.name}; if the others "
                    f"are to go, call {self.name}.clear() before that, and otherwise call "
                    "convert_rows() first",
                )
        return deleted

    def looks_empty(self) -> CommandError:
        """Return the error for a migration that has taken a waiting row for absent."""
        return CommandError(
            "stored-types",
            f"the type of {self.name} has changed, so it is empty until the migration has "
            f"filled it; first call convert_rows(self.{self.name}, function)",
        )
