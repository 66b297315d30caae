"""Gives a recorded spec this code's names, so that former rows do not depend on earlier deploys.

The recorded names are those of the release that has led last and could read the rows. So they lack
a rename that comes in the same deploy as a change of type. A migration that may read the recorded
name of such a field keeps that key, because it may look for it in a copy of the row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec.structs import replace

from raft.objects.durable.schema.compatibility import Comparison, successor
from raft.objects.durable.schema.styles import assumed_style
from raft.objects.durable.values.specs import Part, TypeSpec


class PresentNames:
    """The names in the `own` specs of this code, and in its `renamed`.

    `is_wanted` returns whether the running migration may read a key.

    Attributes:
        withheld: the present names that `put_into` has not made the keys of their fields, and
            whether those are retyped.
    """

    def __init__(
        self, own: Iterable[TypeSpec], renamed: Mapping[str, str], is_wanted: Callable[[str], bool]
    ) -> None:
        self._records = {it.name: it for each in own for it in _records_in(each)}
        self._renamed = renamed
        self._is_wanted = is_wanted
        self.withheld: dict[str, bool] = {}

    def put_into(self, recorded: TypeSpec, own: TypeSpec | None) -> TypeSpec:
        """Return `recorded` with all names of each field, and its key in a row last."""
        if recorded.kind == "union":
            return replace(recorded, items=tuple(self.put_into(it, own) for it in recorded.items))
        own = None if own is None else successor(recorded, own)
        if recorded.kind == "record" and (own is None or own.back):
            # Its rows may be moving to another table, or to a container of another kind.
            own = self._records.get(recorded.name)
        inner = own.items if own and len(own.items) == len(recorded.items) else None
        items = map(self.put_into, recorded.items, inner or [None] * len(recorded.items))
        fields = {at: self._part(at, it, recorded, own) for at, it in recorded.fields.items()}
        style = assumed_style(recorded, own)
        return replace(recorded, items=tuple(items), fields=fields, style=style)

    def _part(self, name: str, part: Part, record: TypeSpec, own: TypeSpec | None) -> Part:
        if own is None or (found := own.fields.get(name)) is None:
            return replace(part, spec=self.put_into(part.spec, None))
        last, present = (name, *part.names)[-1], found.names[-1]
        others = (it for at, it in record.fields.items() if at != name and not it.gone)
        names = (*self._earlier_names(present, own.classes), *part.names, *found.names)
        if any(it.names[-1:] == (present,) for it in others):
            # A field that this release deletes has that name, and the migration may need both.
            names = part.names
        elif last != present and self._is_wanted(last):
            self.withheld[present] = any(Comparison("", ()).problems(part.spec, found.spec, ""))
            names = (*names, last)
        return replace(part, spec=self.put_into(part.spec, found.spec), names=names)

    def _earlier_names(self, name: str, classes: tuple[str, ...]) -> list[str]:
        """Return the names in `renamed`, some of which this cluster may never have run."""
        found = [name]
        for each in found:
            entries = (self._renamed.get(f"{owner}.{each}", each) for owner in classes)
            found += {it.rpartition(".")[2] for it in entries}.difference(found)
        return found


def _records_in(spec: TypeSpec) -> Iterator[TypeSpec]:
    if spec.kind == "record" and not spec.back:
        yield spec
    for each in (*spec.items, *(it.spec for it in spec.fields.values())):
        yield from _records_in(each)
