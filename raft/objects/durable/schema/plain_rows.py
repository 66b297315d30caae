"""Stored rows as plain values, guided by their recorded shape, for code that lacks their class."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import deepcopy
from functools import partial
from operator import call
from typing import Any, Self

import msgspec

from raft.objects.durable.values import unpack
from raft.objects.durable.values.marks import (
    EXTRAS,
    RESERVED_KEYS,
    UNSET_FIELDS,
    extras_in,
    move_masks,
    names_in,
)
from raft.objects.durable.values.nodes import TAG, VALUE, is_wrapper
from raft.objects.durable.values.pydantic_support import set_fields
from raft.objects.durable.values.record_classes import record_class
from raft.objects.durable.values.shapes import Shape

Around = tuple[Shape, ...]
"""The records and recursive unions that contain a place, the outermost first."""


class _FormerRecord(dict[str, Any]):
    """A record by the latest names of its fields, which also answers to their earlier names.

    Attributes:
        defaults: the values of the deleted fields that the row lacks.
        unset: the values of the fields that a model has not set.
        withheld: later names, which a look-up takes, but which `in` denies. `get` denies those
            that map to True too: their values are not converted yet, as the code may assume.
        assigned: the values that were in the keys to which the migration has assigned. An earlier
            name stands for those, so that `row["new"] = row["old"]; del row["old"]` renames.
    """

    __slots__ = ("assigned", "defaults", "latest", "unset", "withheld")
    assigned: dict[str, Any]
    defaults: dict[str, Any]
    latest: dict[str, str]
    unset: dict[str, Any]
    withheld: Mapping[str, bool]

    def _holder(self, name: str) -> tuple[dict[str, Any], str]:
        """Return the dict and the key under which the value for `name` is, if there is one."""
        if super().__contains__(name):
            return self, name
        if (latest := self.latest.get(name, name)) != name and latest in self.assigned:
            return self.assigned, latest
        return self if super().__contains__(latest) else self.defaults, latest

    def __missing__(self, name: str) -> Any:
        holder, key = self._holder(name)
        return holder[key]

    def __contains__(self, name: Any) -> bool:
        holder, key = (self, name) if name in self.withheld else self._holder(name)
        return dict.__contains__(holder, key)

    def get(self, name: str, default: Any = None, /) -> Any:
        holder, key = (self, name) if self.withheld.get(name) else self._holder(name)
        return dict.get(holder, key, default)

    def pop(self, name: str, /, *default: Any) -> Any:
        holder, key = (self, name) if name in self.withheld else self._holder(name)
        return dict.pop(holder, key, *default)

    def __delitem__(self, name: str) -> None:
        self.pop(name)

    def __setitem__(self, name: str, value: Any) -> None:
        if super().__contains__(name):
            self.assigned = {name: self[name]} | self.assigned
        super().__setitem__(name, value)

    def update(self, *others: Any, **named: Any) -> None:
        for name, value in dict(*others, **named).items():
            self[name] = value

    def __ior__(self, other: Any) -> Self:  # type: ignore[override]
        self.update(other)
        return self

    def __or__(self, other: Any) -> _FormerRecord:  # type: ignore[override]
        return self.copy().__ior__(other)

    def copy(self) -> _FormerRecord:
        found = _former_record(self, self.latest, self.withheld, dict(self.defaults), self.unset)
        found.assigned = dict(self.assigned)
        return found

    __copy__ = copy

    def __deepcopy__(self, memo: dict[int, Any]) -> _FormerRecord:
        found = self.copy()
        dict.update(found, deepcopy(dict(self), memo))
        return found


def _former_record(
    values: dict[str, Any],
    latest: dict[str, str],
    withheld: Mapping[str, bool],
    defaults: dict[str, Any],
    unset: dict[str, Any],
) -> _FormerRecord:
    found = _FormerRecord(values)
    found.latest, found.withheld, found.defaults, found.unset = latest, withheld, defaults, unset
    found.assigned = {}
    return found


Rewrite = Callable[[Any], Any]
"""Returns another form of a plain value, which it may change in place."""


def as_last_read(shape: Shape, withheld: Mapping[str, bool] | None = None) -> Rewrite:
    """Give rows with the latest names in `shape`, and with the fields' defaults.

    A look-up takes all names of a field, but `in` denies those that are `withheld`.
    """
    of_record = partial(_with_defaults, withheld or {})
    return _Rewriting(of_record, keeps_tags=False).of(shape, ())


def without_unrecorded(shape: Shape) -> Rewrite:
    """Give rows without the fields of records that `shape` lacks."""
    return _Rewriting(_recorded_only, keeps_tags=True).of(shape, ())


def _with_defaults(
    withheld: Mapping[str, bool], shape: Shape, inner: dict[str, Rewrite]
) -> Rewrite:
    parts = sorted(shape.fields.items(), key=lambda pair: not pair[1].gone)
    fields = [(name, (name, *part.names)[-1], part) for name, part in parts]
    names = {each: latest for name, latest, part in fields for each in (name, *part.names)}
    # A row with exactly these keys needs no other names and no defaults.
    complete = [*names] if all(name == latest for name, latest in names.items()) else None
    nested = [(name, each) for name, each in inner.items() if each is not _same]

    def rewrite(plain: dict[str, Any]) -> dict[str, Any]:
        if [*plain] == complete:
            for name, each in nested:
                plain[name] = each(plain[name])
            return plain
        found = {TAG: plain[TAG]} if TAG in plain else {}
        defaults: dict[str, Any] = {}
        unset_values = {}
        unset = names_in(plain, UNSET_FIELDS) if UNSET_FIELDS in plain else ()
        for name, latest, part in fields:
            if name in plain:
                found[latest] = inner[name](plain[name])
            elif part.default:
                values = defaults if part.gone else found
                values[latest] = inner[name](unpack(part.default))
            if (name in unset or name not in plain) and latest in found:
                unset_values[latest] = found[latest]
        if EXTRAS in plain:
            found.update(extras_in(plain))
        return _former_record(found, names, withheld, defaults, unset_values)

    return rewrite


def keep_unset(value: object, former: object) -> None:
    """Let the fields stay unset that a migration has only copied from `former` into a new model."""
    if isinstance(former, dict) and (described := record_class(type(value))) is not None:
        for name, each in former.items():
            if name in described.attributes and isinstance(each, (dict, list)):
                keep_unset(getattr(value, name, None), each)
        unset = former.unset if isinstance(former, _FormerRecord) and described.model else {}
        for name in unset and unset.keys() & described.attributes.keys():
            new, default = getattr(value, name, None), described.attributes[name].default
            is_default = default is not None and new == default()
            if is_default or msgspec.to_builtins(new, enc_hook=str) == unset[name]:
                set_fields(value).discard(name)
    elif isinstance(value, list | tuple) and type(former) is list and len(value) == len(former):
        for pair in zip(value, former, strict=True):
            keep_unset(*pair)
    elif isinstance(value, dict) and isinstance(former, dict):
        for key in value.keys() & former.keys():
            keep_unset(value[key], former[key])


def _recorded_only(shape: Shape, inner: dict[str, Rewrite]) -> Rewrite:
    def rewrite(plain: dict[str, Any]) -> dict[str, Any]:
        found = {
            name: inner[name](each) if name in shape.fields else each
            for name, each in plain.items()
            if name in shape.fields or name in RESERVED_KEYS
        }
        if len(found) < len(plain):
            move_masks(plain, found, {})
        return found

    return rewrite


def _same(plain: Any) -> Any:
    return plain


class _Rewriting:
    """Makes the `Rewrite` for a shape. `of_record` makes that of a record from its fields'."""

    def __init__(
        self, of_record: Callable[[Shape, dict[str, Rewrite]], Rewrite], keeps_tags: bool
    ) -> None:
        self._of_record, self._keeps_tags = of_record, keeps_tags
        self._made: dict[int, Rewrite] = {}
        """By the `id` of their shapes, for the references of recursive types."""

    def of(self, shape: Shape, around: Around) -> Rewrite:
        if shape.back:
            if (definition := definition_of(shape, around)) is None:
                return _same
            return lambda plain: self._made[id(definition)](plain)
        if shape.kind == "record":
            inner = {at: self.of(it.shape, (*around, shape)) for at, it in shape.fields.items()}
            found = self._of_record(shape, inner)
        elif shape.kind == "union":
            found = self._of_union(shape, (*around, shape) if shape.recursive else around)
        else:
            found = self._of_container(shape.kind, [self.of(each, around) for each in shape.items])
        self._made[id(shape)] = found
        return found

    def _of_union(self, shape: Shape, around: Around) -> Rewrite:
        members = {id(each): self.of(each, around) for each in shape.items}
        by_tag: dict[str | None, Rewrite] = {}
        """For the maps with each tag, and for those without one."""

        def rewrite(plain: Any) -> Any:
            if type(plain) not in (list, dict):
                return plain
            if not is_wrapper(plain):
                # An application's dict may have anything under that key.
                if type(plain) is list or (TAG in plain and type(plain[TAG]) is not str):
                    return members[id(owner_of(shape, plain))](plain)
                if (tag := plain.get(TAG)) not in by_tag:
                    by_tag[tag] = members[id(owner_of(shape, plain))]
                return by_tag[tag](plain)
            member = next(each for each in shape.items if each.tag == plain[TAG])
            found = members[id(member)](plain[VALUE])
            return {**plain, VALUE: found} if self._keeps_tags else found

        return rewrite

    def _of_container(self, kind: str, items: list[Rewrite]) -> Rewrite:
        if kind != "deque" and all(each is _same for each in items):
            return _same
        item = items[-1]
        match kind:
            case "dict":
                return lambda plain: {key: item(each) for key, each in plain.items()}
            case "pairs":
                return lambda plain: [[items[0](key), item(each)] for key, each in plain]
            case "tuple":
                return lambda plain: list(map(call, items, plain))
            case "deque" if self._keeps_tags:
                return lambda plain: [plain[0], list(map(item, plain[1]))]
            case "deque":
                return lambda plain: list(map(item, plain[1]))
        return lambda plain: list(map(item, plain))


def owner_of(union: Shape, plain: Any) -> Shape:
    """Return the member of a union that has stored a list or a map which is no wrapper."""
    untagged = (each for each in union.items if each.bare or not each.tagged)
    owner = next((each for each in untagged if type(plain).__name__ in each.plain_types), None)
    if owner is not None and (owner.kind != "record" or TAG not in plain):
        return owner
    return next(each for each in union.items if each.tag == plain[TAG])


def definition_of(reference: Shape, around: Around) -> Shape | None:
    """Return the shape to which `reference` points back, or None if that is not recorded.

    txraft 0.3 forgot that a union was recursive when the field that referred to it was deleted. The
    caller then leaves the value as it is stored, because another shape would drop its fields.
    """
    level, found = 1, None
    for each in around:
        if level == reference.back and each.kind == reference.kind:
            found = each
        level += each.kind == "record"
    return found
