"""The rules by which a field's type may change, and the spec that then covers both releases."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from itertools import starmap
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft.objects.durable.values import unpack
from raft.objects.durable.values.marks import without_marks
from raft.objects.durable.values.specs import Part, Release, TypeSpec, fingerprint

_PLAIN_KINDS: Final = frozenset("None bool int float str bytes list dict any union".split())
"""The kinds that are read as they were written if their type becomes `Any`."""


class Comparison:
    """Finds why code could not read, or would misread, what one field has stored."""

    def __init__(self, field_name: str, retired: Collection[str], has_rows: bool = True) -> None:
        self._retired, self._has_callers = retired, bool(field_name)
        former = f"self.former({field_name!r})"
        former = former if has_rows else f"the value of `[(_, value)] = {former}`"
        self._migrate = f"raise `version`, and convert {former} in a @migration"

    def problems(self, old: TypeSpec, new: TypeSpec, path: str) -> Iterator[str]:
        """Yield each problem, with its remedy, of code with the spec `new` and values of `old`."""
        if old.kind == new.kind == "table":
            yield from self._key_problems(old.items[0], new.items[0], path)
            old, new = old.items[1], new.items[1]
        taken: list[TypeSpec] = []
        for before in old.alternatives:
            if (after := successor(before, new)) is not None:
                yield from _ambiguities(before, after, new, path) if self._has_callers else ()
                yield from self._member_problems(before, after, path)
            elif not is_absorbed(before, new):
                yield self._lost_member(before, old, new, path, taken)

    def _key_problems(self, old: TypeSpec, new: TypeSpec, path: str) -> Iterator[str]:
        if _key_types(old) != _key_types(new):
            yield f"the keys of {path} were {old}, and are {new}: undo that, or {self._migrate}"
        else:
            yield from self.problems(old, new, f"the keys of {path}")

    def _lost_member(
        self, lost: TypeSpec, old: TypeSpec, new: TypeSpec, path: str, taken: list[TypeSpec]
    ) -> str:
        known = {each.tag for each in old.alternatives}
        found = [it for it in new.alternatives if it.kind == lost.kind and it.tag not in known]
        found = [it for it in found if it.name and lost.name and it not in taken]
        text = f"{path} was {old}, and is {new}"
        for each in found:
            if not any(self._member_problems(lost, each, path)):
                taken.append(each)
                return (
                    f"{text}: if {each} is {lost} under a new name, write "
                    f"renamed={{'{each}': '{lost.name}'}} in the class statement. Otherwise "
                    f"{self._migrate}"
                )
        return f"{text}: undo that and use a new field, or {self._migrate}"

    def _member_problems(self, old: TypeSpec, new: TypeSpec, path: str) -> Iterator[str]:
        if (old.back, len(old.items)) != (new.back, len(new.items)):
            yield f"{path} was {old}, and is {new}: undo that, or {self._migrate}"
            return
        moved = [name for name, it in old.members.items() if new.members.get(name, it) != it]
        for name in moved:
            what = "position" if old.kind == "tuple" else "value"
            yield f"{path}: {name} had the {what} {old.members[name]!r}: give it that {what} again"
        if old.kind != "tuple" and not moved:
            yield from _reused_numbers(old, new, path)
        kept = [(type(each), each) for each in new.values]
        for value in () if moved else old.values:
            if (type(value), value) not in kept:
                yield f"{path}: rows may hold {value!r}: keep that member, or {self._migrate}"
        for one, other in zip(old.items, new.items, strict=True):
            yield from self.problems(one, other, path)
        yield from self._field_problems(old, new, path)

    def _field_problems(self, old: TypeSpec, new: TypeSpec, path: str) -> Iterator[str]:
        renamings = renamed_fields(old.fields, new.fields, new.classes, self._retired)
        for name, part in new.fields.items():
            before, place = old.fields.get(name), f"{path}.{part.names[-1]}"
            if name in renamings:
                former = old.fields[renamings[name].former]
                yield renamings[name].text(f"{new}.", part.optional and former.optional)
            elif not part.optional and (before is None or (before.optional and not before.default)):
                yield (
                    f"stored rows may lack {place}: give it a constant default, such as None, or "
                    f"make it NotRequired in a TypedDict. Or {self._migrate}"
                )
            elif before is not None:
                yield from self.problems(before.spec, part.spec, place)
        formers = {each.former for each in renamings.values()}
        for name, part in old.fields.items():
            if not (name in new.fields or part.optional or name in formers):
                yield (
                    f"{path}.{(name, *part.names)[-1]} is gone, and the former release needs it in "
                    "every row: give it a constant default in one release, and delete it in the "
                    f"next. Or {self._migrate}"
                )


def _ambiguities(before: TypeSpec, after: TypeSpec, new: TypeSpec, path: str) -> Iterator[str]:
    """Yield a problem if an older caller's value would arrive as another member of a union."""
    # An untagged string is read as a `str`, and a record is told by its fields.
    if after.tagged and not before.tagged and before.kind not in ("str", "record"):
        yield (
            f"{path} was {before}, and is {new}, whose members are sent alike, so an older "
            f"caller's {before} could arrive as another type: undo that, and use a new field"
        )


def _reused_numbers(old: TypeSpec, new: TypeSpec, path: str) -> Iterator[str]:
    """Yield a problem for each member with the number of a deleted one, as `auto()` assigns it."""
    kept = [value for name, value in old.members.items() if name in new.members]
    gone = {it: name for name, it in old.members.items() if type(it) is int and it not in kept}
    for name, value in new.members.items():
        if value in gone:
            yield (
                f"{path}: rows that hold {gone[value]} would be read as {name}. If it was renamed, "
                f"add the line `{gone[value]} = {name}` at the end of {new} for one release. "
                f"Otherwise keep {gone[value]}, and give {name} another value"
            )


def has_moved_members(old: TypeSpec, new: TypeSpec) -> bool:
    """Return whether `new` would read a value of `old` as another member of an enum or a key."""
    for before in old.alternatives:
        if (after := successor(before, new)) is None:
            continue
        if any(after.members.get(name, it) != it for name, it in before.members.items()):
            return True
        fields = [
            (it.spec, after.fields[at].spec)
            for at, it in before.fields.items()
            if at in after.fields
        ]
        inner = starmap(has_moved_members, [*zip(before.items, after.items, strict=False), *fields])
        if any(inner) or (before.kind != "tuple" and any(_reused_numbers(before, after, ""))):
            return True
    return False


def _key_types(spec: TypeSpec) -> object:
    kind = min(spec.plain_types) if spec.kind in ("enum", "flag") else spec.kind
    return kind, [_key_types(each) for each in spec.items]


def successor(before: TypeSpec, new: TypeSpec) -> TypeSpec | None:
    """Return the member of `new` that reads what the member `before` has stored."""
    for each in new.alternatives:
        if each.kind != before.kind:
            continue
        if before.tagged or each.tagged:
            rivals = [it for it in new.alternatives if it.kind == each.kind]
            if each.tag == before.tag or (
                not before.tagged and len(rivals) == 1 and not before.name
            ):
                return each
        elif each.kind != "enum" or each.plain_types & before.plain_types:
            return each
    return None


def is_absorbed(before: TypeSpec, new: TypeSpec) -> bool:
    """Return whether a member of another kind reads the values of `before` as equal ones."""
    if before.tagged:
        return False
    if new.kind == "any":
        return _is_plain(before)
    kinds = {each.kind for each in new.alternatives if not each.tagged}
    if before.kind == "int":
        return "float" in kinds and "int" not in new.plain_types
    if before.kind in ("enum", "flag"):
        return {each.removesuffix("Type") for each in before.plain_types} <= kinds
    return False


def _is_plain(spec: TypeSpec) -> bool:
    is_literal = spec.kind == "enum" and not spec.members
    is_plain = (spec.kind in _PLAIN_KINDS or is_literal) and not spec.tagged
    return is_plain and all(map(_is_plain, spec.items))


class Renaming(NamedTuple):
    """The new field `name` may be the one that is stored as `former`.

    Attributes:
        candidates: all pairs of a new and a stored name that are as likely, and share one of these.
    """

    name: str
    former: str
    candidates: list[tuple[str, str]]

    def text(self, owner: str, may_retire: bool = True) -> str:
        """Return the problem with its remedies. `owner` is a record's name with a dot, or ""."""
        name, former = self.name, self.former
        if name == former:
            return f"{owner}{name} is stored under this very name: remove it from `renamed`"
        entries = " or ".join(f"renamed={{'{owner}{at}': '{it}'}}" for at, it in self.candidates)
        which = (
            "that was renamed, write"
            if len(self.candidates) == 1
            else "a field was renamed, write the true one of"
        )
        other = f". If it is another field, write retired=['{owner}{former}']" if may_retire else ""
        return (
            f"{owner}{name} is new, and the stored field {former} is gone. If {which} {entries} in "
            f"the class statement{other}"
        )


def renamed_fields(
    old: Mapping[str, Part],
    new: Mapping[str, Part],
    classes: Collection[str],
    retired: Collection[str],
) -> dict[str, Renaming]:
    """Return each new field that may be a missing one, by its stored name.

    Such a field would begin with its default, and the application would seem to have lost data.
    """
    added = {name: each for name, each in new.items() if name not in old}
    missing = {
        name: each
        for name, each in old.items()
        if name not in new and not each.is_among(retired, name, classes)
    }

    def is_known(name: str, former: str) -> bool:
        return not {name, *added[name].names}.isdisjoint((former, *missing[former].names))

    def is_alike(name: str, former: str) -> bool:
        return not missing[former].gone and _are_alike(missing[former].spec, added[name].spec)

    def has_wrong_hint(name: str, former: str) -> bool:
        return not missing[former].gone and name not in added[name].names

    found: dict[str, Renaming] = {}
    for matches in is_known, is_alike, has_wrong_hint:
        taken = {each.former for each in found.values()}
        pairs = [(at, it) for at in added for it in missing if at not in found and it not in taken]
        for name, former in (pairs := [each for each in pairs if matches(*each)]):
            if name not in found and all(each.former != former for each in found.values()):
                rivals = [
                    (added[at].names[-1], it) for at, it in pairs if name == at or former == it
                ]
                found[name] = Renaming(added[name].names[-1], former, rivals)
    return found


def _are_alike(old: TypeSpec, new: TypeSpec) -> bool:
    """Return whether `new` may be `old` after a release's further edits."""
    pairs = ((one, other) for one in old.alternatives for other in new.alternatives)
    return old.kind == new.kind == "None" or any(_are_alike_members(*each) for each in pairs)


def _are_alike_members(old: TypeSpec, new: TypeSpec) -> bool:
    if old.kind != new.kind or old.kind == "None":
        return old.kind != "None" and is_absorbed(old, new)
    if old.name and old.name == new.name:
        return True
    if old.kind == "record":
        shared = len(old.fields.keys() & new.fields.keys())
        return 2 * shared >= min(len(old.fields), len(new.fields))
    if old.values:
        return any(each in new.values for each in old.values)
    return len(old.items) == len(new.items) and all(map(_are_alike, old.items, new.items))


def merged(old: TypeSpec, new: TypeSpec, number: int) -> TypeSpec:
    """Return the spec that covers `old` and `new`, which can read it. `number` is its position."""
    successors = [(successor(each, new), each) for each in old.alternatives]
    members = []
    for each in new.alternatives:
        before = next((it for after, it in successors if after is each), None)
        members.append(_merged_member(before or TypeSpec(each.kind, each.items), each, number))
        if before is not None and each.tagged and (before.bare or not before.tagged):
            members[-1] = replace(members[-1], bare=True)
    if "float" in new.plain_types:
        # Rows keep their ints, which no later member of the union may take for its own.
        members += [each for after, each in successors if after is None and each.kind == "int"]
    # A deleted field stays in the spec, and may still refer to this union.
    is_recursive = old.recursive or new.recursive
    is_union = is_recursive or len(members) > 1 or new.alternatives[0] is not new
    return TypeSpec("union", tuple(members), recursive=is_recursive) if is_union else members[0]


def _merged_member(old: TypeSpec, new: TypeSpec, number: int) -> TypeSpec:
    fields = dict(old.fields)
    for name, part in new.fields.items():
        first = fields.get(name) or replace(part, since=number)
        fields[name] = replace(
            first,
            spec=merged(first.spec, part.spec, number),
            optional=first.optional or part.optional,
            default=first.default or part.default,
        )
    items = tuple(merged(*pair, number) for pair in zip(old.items, new.items, strict=True))
    return replace(
        new,
        items=items,
        fields=fields,
        members=old.members | new.members,
        extras=old.extras or new.extras,
    )


def as_led_by(recorded: TypeSpec, own: TypeSpec, release: Release) -> TypeSpec:
    """Return `recorded` with the names and deleted fields of an accepted release."""
    members = list(recorded.alternatives)
    for each in own.alternatives:
        if (found := recorded.counterpart(each)) is None or len(found.items) != len(each.items):
            continue
        pairs = zip(found.items, each.items, strict=True)
        fields = parts_as_led_by(found.fields, each.fields, each.classes, release)
        for name in fields.keys() & each.fields.keys():
            spec = as_led_by(fields[name].spec, each.fields[name].spec, release)
            fields[name] = replace(fields[name], spec=spec)
        members[recorded.alternatives.index(found)] = replace(
            found,
            items=tuple(as_led_by(*pair, release) for pair in pairs),
            fields=fields,
            name=found.name if found.tagged else each.name,
            classes=each.classes,
            extras=found.extras or each.extras,
        )
    is_union = recorded.alternatives[0] is not recorded
    return replace(recorded, items=tuple(members)) if is_union else members[0]


def parts_as_led_by(
    recorded: Mapping[str, Part],
    own: Mapping[str, Part],
    classes: Collection[str],
    release: Release,
) -> dict[str, Part]:
    """Return the `recorded` fields with the names that they have in `own`, and which are gone."""
    found = {}
    for name, part in recorded.items():
        if name in own:
            latest = own[name].names
            names = (*(each for each in part.names if each not in latest), *latest)
            default = own[name].default
            added = {fingerprint(without_marks(unpack(default))[0])} if default else set()
            if part.absent and part.defaults and not added <= {*part.defaults}:
                release.problems.append(_other_default(f"{next(iter(classes))}.{latest[-1]}", name))
            defaults = (*part.defaults, *added.difference(part.defaults))
            found[name] = replace(part, names=names, gone=False, absent=False, defaults=defaults)
        else:
            found[name] = replace(part, gone=release.has_deleted(part, name, classes), absent=True)
    return found


def _other_default(path: str, stored_name: str) -> str:
    return (
        f"{path} is back with another default, but the rows that lack it have its first one. To "
        f"begin afresh, write renamed={{'{path}': '{stored_name}_2'}} and retired=['{path}'] in "
        "the class statement. To keep its values, deploy it with its former default first"
    )
