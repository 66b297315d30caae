"""Finds the places in which two releases' types differ, and what one cannot read of the other."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft.objects.durable.schema import enum_values
from raft.objects.durable.schema.compatibility import (
    Comparison,
    is_absorbed,
    renamed_fields,
    successor,
)
from raft.objects.durable.values.specs import Part, TypeSpec
from raft.objects.release.description import constraints_of

_ARRAYS: Final = frozenset({"list", "set"})


class Edit(NamedTuple):
    """A field, argument or result that differs, apart from the fields of the records within it.

    Attributes:
        name: such as "Order.price", "place.number" or "find.return".
        label: the same within a sentence.
        records: the old and the new record that have the field, whose first name is `key`.
        successor: the new field that a node would take for this deleted one under another name.
    """

    name: str
    label: str
    old: Part | None
    new: Part | None
    key: str = ""
    records: tuple[TypeSpec, TypeSpec] | None = None
    successor: str = ""


def edits_in(edit: Edit, retired: Collection[str]) -> Iterator[Edit]:
    """Yield `edit` if its two sides differ, and then the edits of the records within it."""
    if edit.old is None or edit.new is None:
        yield edit
        return
    inner = [*_edits_of_records(edit.old.spec, edit.new.spec, retired)]
    # A default that is a record changes with each edit of its class, and would repeat that edit.
    old = replace(edit.old, default=edit.new.default) if inner else edit.old
    if _surface(old) != _surface(edit.new):
        yield edit
    yield from inner


def _edits_of_records(
    before: TypeSpec, after: TypeSpec, retired: Collection[str]
) -> Iterator[Edit]:
    for old, new in record_pairs(before, after):
        renamed = renamed_fields(old.fields, new.fields, new.classes, retired)
        successors = {each.former: each.name for each in renamed.values()}
        for key in sorted(old.fields.keys() | new.fields.keys()):
            name = f"{new}.{(old.fields | new.fields)[key].names[-1]}"
            parts = old.fields.get(key), new.fields.get(key)
            inner = Edit(name, name, *parts, key, (old, new), successors.get(key, ""))
            yield from edits_in(inner, retired)


def _surface(part: Part) -> object:
    spec = _without_fields(part.spec)
    return (
        spec.outline(),
        str(spec),
        part.optional,
        part.default,
        part.names,
        constraints_of(part),
    )


def _without_fields(spec: TypeSpec) -> TypeSpec:
    items = tuple(map(_without_fields, spec.items))
    return replace(spec, items=items, fields={}, back=min(spec.back, 1))


def record_pairs(old: TypeSpec, new: TypeSpec) -> Iterator[tuple[TypeSpec, TypeSpec]]:
    """Yield the outermost records of `old`, each with the record of `new` that reads it."""
    for member in old.alternatives:
        if (found := _reader_of(member, new)) is None or member.back or found.back:
            continue
        if member.kind == found.kind == "record":
            yield member, found
        for pair in zip(member.items, found.items, strict=False):
            yield from record_pairs(*pair)


def _reader_of(member: TypeSpec, reader: TypeSpec) -> TypeSpec | None:
    if member.kind in _ARRAYS and not member.tagged:
        for each in reader.alternatives:
            if each.kind in _ARRAYS and not each.tagged:
                return each
    return successor(member, reader)


class Unread(NamedTuple):
    """Values that a reader's type does not take as they were meant.

    Attributes:
        is_misread: whether it takes them for other values.
        depends: whether it takes those that happen to be valid, as a `Decimal` does with strings.
    """

    values: str
    is_misread: bool = False
    depends: bool = False


def unread(writer: TypeSpec, reader: TypeSpec) -> Iterator[Unread]:
    """Yield what `reader` does not take from `writer` in a call or a job.

    A node's rules for rows decide, except that no recorded types come with such a value.
    """
    for member in writer.alternatives:
        if (found := _reader_of(member, reader)) is None:
            if not is_absorbed(member, reader):
                yield from _of_other_kind(member, reader)
        elif len(member.items) != len(found.items) and not (member.back or found.back):
            yield Unread(str(member))
        else:
            if found.tagged and not member.tagged and _is_ambiguous(member, found, reader):
                yield Unread(str(member), is_misread=True)
            yield from _of_members(member, found)
            for pair in zip(member.items, found.items, strict=False):
                yield from unread(*pair)


def is_recoded(old: TypeSpec, new: TypeSpec) -> bool:
    """Return whether the wider type `new` sends a value of `old` in another form: 1 as 1.0."""
    return any(
        member.kind == "int" and "float" in new.plain_types
        if (found := _reader_of(member, new)) is None
        else any(map(is_recoded, member.items, found.items))
        for member in old.alternatives
    )


def _of_members(writer: TypeSpec, reader: TypeSpec) -> Iterator[Unread]:
    if writer.kind not in ("enum", "flag"):
        return
    problems = Comparison("", ()).problems
    if any(enum_values.taken_values(enum_values.members_of(writer), reader)):
        yield Unread(str(writer), is_misread=True)
        return
    for value in writer.values:
        if any(problems(replace(writer, values=(value,), members={}), reader, "")):
            names = (f"{writer}.{name}" for name, it in writer.members.items() if it == value)
            yield Unread(next(names, repr(value)))


def _of_other_kind(member: TypeSpec, reader: TypeSpec) -> Iterator[Unread]:
    """Judge a member for which `reader` has none of its kind, by their plain forms."""
    texts = [it.kind for it in reader.alternatives if "str" in it.plain_types and it.kind != "any"]
    if member.kind == "any" or (member.kind == "str" and texts and not member.tagged):
        yield Unread(str(member), depends=True)
    elif member.tagged or member.plain_types != {"str"} or texts != ["str"]:
        yield Unread(str(member))


def _is_ambiguous(member: TypeSpec, own: TypeSpec, reader: TypeSpec) -> bool:
    """Return whether another member of a union may take a value that comes without its tag."""
    for rival in reader.alternatives:
        is_number = "int" in member.plain_types and rival.kind in ("float", "Decimal")
        if rival is own or not (is_number or rival.plain_types & member.plain_types):
            continue
        if member.kind == rival.kind == "record":
            if all(it.optional or name in member.fields for name, it in rival.fields.items()):
                return True
        elif member.kind == rival.kind == "enum":
            if {*member.values} & {*rival.values}:
                return True
        # A union tries `str` and `int` first, and no two other texts have one form.
        elif member.kind not in ("str", "int") and (
            rival.kind == "str" or member.plain_types != {"str"}
        ):
            return True
    return False
