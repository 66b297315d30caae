"""The fields of records that a migration has replaced, for callers that describe no types.

HTTP and plain callers do not say which version they were written for, and a field that was deleted
after a migration looks like one that it has replaced. So each migration records its own.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raft.objects.durable.callers.access import migrated_fields
from raft.objects.durable.schema.evolution import recorded_in
from raft.objects.durable.serving.served import Served
from raft.objects.durable.state.store import TYPES, Write
from raft.objects.durable.values import pack
from raft.objects.durable.values.models import converters_in
from raft.objects.durable.values.records import Record

REPLACED: Final = "$replaced"


class ReplacedFields:
    """Contains them as "Class.field". `version` returns the version of the data.

    Those of a due migration count too, because a call that is accepted now may run after it.
    """

    def __init__(self, served: Served, version: Callable[[], int]) -> None:
        self._served = served
        self._version = version
        self._basis: object = None
        self._paths: set[str] = set()

    def __contains__(self, path: object) -> bool:
        return path in self.paths()

    def paths(self) -> set[str]:
        """Return all of them."""
        content, version = basis = self._served.unit.store[TYPES].get(b""), self._version()
        if basis != self._basis:
            last = self._served.kind._version
            due = (
                self._named_by(at) for at in self._served.plan.migrations if version < at <= last
            )
            self._paths = {*recorded_in(content).accepted.get(REPLACED, ())}.union(*due)
            self._basis = basis
        return self._paths

    def _named_by(self, version: int) -> set[str]:
        """Return the deleted and retired fields that one migration names, in its tables."""
        kind = self._served.kind
        fields, mentioned = migrated_fields(self._served, version - 1, version)
        retired = [each.partition(".") for each in kind._retired]
        found = set()
        for converter in (
            it for each in fields for it in converters_in(each.converter) if isinstance(it, Record)
        ):
            classes = converter.head().classes
            lacked = [
                {at, *it.names} for at, it in converter.foreign.items() if at not in converter.newer
            ]
            # The converter of a field whose type changes knows no recorded fields.
            lacked += [{name} for cls, _, name in retired if cls in classes]
            found |= {
                f"{converter.tag}.{at}" for names in lacked if names & mentioned for at in names
            }
        return found

    def record(self, paths: set[str]) -> list[Write]:
        """Store what `paths` has returned before the migration that is now ending."""
        if not paths:
            return []
        store = self._served.unit.store
        recorded = recorded_in(store[TYPES].get(b""))
        recorded.accepted[REPLACED] = sorted(paths)
        writes: list[Write] = [(TYPES, b"", pack(recorded))]
        store.put(writes)
        return writes
