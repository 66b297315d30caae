"""Brings indexes up to date with the stored rows. Applying an entry only notes its keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from types import CodeType
from typing import Final

from twisted.logger import Logger

from raft.errors import CommandError
from raft.internal_interfaces import IndexFacts
from raft.isolation.calls import Call, CallAborted
from raft.objects.durable import keys
from raft.objects.durable.fields import Field
from raft.objects.durable.indexes.definition import Definition
from raft.objects.durable.indexes.entries import IndexContent, RowEntries, TableIndexes
from raft.objects.durable.unit import Unit
from raft.objects.table import LEAF_ROWS, MISSING

_log = Logger()

WARM_ROWS: Final = 500
"""A look-up can index so many rows itself. With a larger backlog, calls wait for the node."""
MOST_HANGS: Final = 2
STEP_ROWS: Final = 4000
_IMPURE_NAMES: Final = frozenset({"now", "utcnow", "today", "random", "uuid4"})


class Builder:
    """Keeps the indexes of the store that `unit` shows; see `IndexBuilder`."""

    def __init__(self, unit: Unit, definitions: Iterable[Definition], module: str) -> None:
        self.tables: dict[Field, list[Definition]] = {}
        for each in definitions:
            self.tables.setdefault(each.field, []).append(each)
        self._unit = unit
        self._module = module
        self._running: tuple[Definition, bytes] | None = None
        self._hanging: set[tuple[Definition, bytes]] = set()
        """The stored rows for which a function was interrupted. It is not called for them again."""
        self._rows_left = 0
        self._reported: set[tuple[str, str]] = set()

    def _usable(self) -> list[Field]:
        return [each for each in self.tables if each.is_recorded and not each.problem]

    def _indexes_of(self, field: Field) -> TableIndexes:
        known = self._unit.store.indexes
        if field.table not in known:
            contents = {each.name: IndexContent(each.is_unique) for each in self.tables[field]}
            known[field.table] = TableIndexes(contents)
        return known[field.table]

    @property
    def backlog(self) -> int:
        """See `IndexBuilder`."""
        count = 0
        for field in self._usable():
            count += len((indexes := self._indexes_of(field)).changed)
            if indexes.cursor is not None:
                count += max(1, self._unit.store[field.table].count - indexes.built_count)
        return count

    @property
    def is_warm(self) -> bool:
        """See `IndexBuilder`."""
        return self.backlog <= WARM_ROWS

    @property
    def is_built(self) -> bool:
        """See `IndexBuilder`."""
        return all(self._indexes_of(each).cursor is None for each in self._usable())

    @property
    def fault(self) -> str:
        """See `IndexBuilder`."""
        return next(
            filter(None, (self.fault_of(it) for at in self._usable() for it in self.tables[at])), ""
        )

    def fault_of(self, definition: Definition) -> str:
        """Return why the look-ups of an index cannot be trusted, or ""."""
        field = definition.field
        content = (indexes := self._indexes_of(field)).contents[definition.name]
        if content.is_abandoned:
            return abandoned_text(definition)
        if indexes.cursor is not None or not content.failed_count:
            return ""
        if 2 * content.failed_count <= self._unit.store[field.table].count:
            return ""
        return (
            f"the function of the index {definition.name} fails for most rows of {field.name}; "
            "correct it, as the node's log says"
        )

    def current(self, field: Field) -> TableIndexes:
        """Return a table's indexes, complete up to the beginning of the running command."""
        indexes = self._indexes_of(field)
        if indexes.cursor is not None:
            self._catch_up(field, indexes, bool)
            # The cursor has not met the rows that the command has deleted.
            indexes.changed.update(key for at, key in self._unit.rows or () if at is field)
        if indexes.changed:
            self._catch_up(field, indexes, bool)
        return indexes

    def step(self, is_over: Callable[[], bool]) -> None:
        """See `IndexBuilder`."""
        self._rows_left = STEP_ROWS

        def must_stop() -> bool:
            self._rows_left -= 1
            return self._rows_left <= 0 or is_over()

        for field in self._usable():
            indexes = self._indexes_of(field)
            call = Call("/".join(indexes.contents), "index", self._module)
            try:
                self._unit.run(call, self._work, field, indexes, must_stop)
            except CallAborted as aborted:
                aborted.log()
                if self._running is not None and not call.lacks_memory:
                    self._hanging.add(self._running)
                    name = self._running[0].name
                    count = sum(each.name == name for each, _ in self._hanging)
                    indexes.contents[name].is_abandoned = count >= MOST_HANGS
                return

    def _work(self, field: Field, indexes: TableIndexes, must_stop: Callable[[], bool]) -> None:
        self._running = None
        if self._catch_up(field, indexes, must_stop):
            for each in self.tables[field]:
                self._report(each, indexes.contents[each.name])

    def _catch_up(self, field: Field, indexes: TableIndexes, must_stop: Callable[[], bool]) -> bool:
        """Return whether all is done. An interrupt leaves `indexes` valid."""
        rows, contents = self._unit.store[field.table], indexes.contents.values()
        while indexes.changed:
            key = indexes.changed.pop()
            try:
                found = self._entries(field, indexes, key, rows.get(key))
            except BaseException:
                indexes.changed.add(key)
                raise
            for content, entries in zip(contents, found, strict=True):
                content.replace(key, entries)
            if must_stop():
                return False
        # A set that was large keeps its memory until this call.
        indexes.changed.clear()
        has_stopped = False
        while indexes.cursor is not None and not has_stopped:
            batch = {}
            for key, row in islice(rows.forwards(indexes.cursor), LEAF_ROWS):
                batch[key] = self._entries(field, indexes, key, row)
                if has_stopped := must_stop():
                    break
            for at, content in enumerate(contents):
                content.extend({key: found[at] for key, found in batch.items()})
            indexes.cursor = max(batch) + b"\0" if batch else None
            indexes.built_count += len(batch)
        return not has_stopped

    def _entries(
        self, field: Field, indexes: TableIndexes, key: bytes, content: bytes
    ) -> list[RowEntries]:
        """Return a stored row's entries for each index of its table."""
        unit, definitions = self._unit, self.tables[field]
        unit.touch(self, key)
        if unit.rows and (held := unit.rows.get((field, key))) is not None:
            content = held.stored
        found = []
        for each in definitions:
            self._running = each, content
            is_hanging = indexes.contents[each.name].is_abandoned or (
                self._hanging and self._running in self._hanging
            )
            found.append(None if is_hanging else each.stored_entries(key, content))
        self._running = None
        return found

    def facts(self) -> list[IndexFacts]:
        """See `IndexBuilder`. While rows wait, a swap of two values may look like a duplicate."""
        return [
            IndexFacts(
                name,
                field.name,
                each.count,
                each.size_bytes,
                each.failed_count,
                each.duplicate_count if (name, "duplicates") in self._reported else 0,
            )
            for field in self._usable()
            for name, each in self._indexes_of(field).contents.items()
        ]

    def _is_news(self, name: str, kind: str, count: int) -> bool:
        is_news = bool(count) and (name, kind) not in self._reported
        (self._reported.add if count else self._reported.discard)((name, kind))
        return is_news

    def _report(self, definition: Definition, content: IndexContent) -> None:
        name, field = definition.name, definition.field
        if self._is_news(name, "failures", content.failed_count):
            _log.warn(
                "The index {name} leaves out {count} of its rows, such as {table}[{key!r}]: {why}",
                name=name,
                count=content.failed_count,
                table=field.name,
                key=keys.decode(content.failed_key),
                why=self._failure_of(definition, content.failed_key),
            )
        if self._is_news(name, "duplicates", content.duplicate_count):
            _log.warn(
                "The index {name} is unique, but {count} of its rows repeat the value of another, "
                "such as {table}[{key!r}]. They stay, and find() returns them; correct them",
                name=name,
                count=content.duplicate_count,
                table=field.name,
                key=keys.decode(content.duplicate_key),
            )

    def _failure_of(self, definition: Definition, key: bytes) -> str:
        content = self._unit.store[definition.field.table].get(key)
        if content is MISSING or any(each is definition for each, _ in self._hanging):
            return "its function has failed, or was interrupted"
        try:
            error = definition.error_for(key, definition.field.decode(content))
        except CommandError as unreadable:
            error = unreadable
        return error.detail if isinstance(error, CommandError) else type(error).__name__


def abandoned_text(definition: Definition) -> str:
    """Return the error of an index whose function has hung for `MOST_HANGS` rows."""
    return (
        f"the function of the index {definition.name} hangs for several rows, at the line that the "
        "node's log names; correct it, and restart the node"
    )


def warn_if_impure(definition: Definition) -> None:
    """Log a function that seems to use the clock or chance. A row may have such a field too."""
    code = getattr(definition.function, "__code__", None)
    if code is not None and (names := _IMPURE_NAMES.intersection(_names_in(code))):
        _log.warn(
            "The function of the index {name} uses `{word}`. It runs only when a row changes, so "
            "it must depend on nothing else; index a stored date, and compare it with range()",
            name=definition.name,
            word=min(names),
        )


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each)
