"""Random `Durable` classes, their values in a plain model, and the edits that a team makes.

Classes, fields and members have numbers that no edit changes. In the model, a record is a `Row` by
those numbers, so it does not depend on any release.
"""

from __future__ import annotations

import copy
from dataclasses import dataclass, field
from typing import NamedTuple

SCALARS = {
    "None": ["None"],
    "bool": ["True", "False"],
    "int": ["0", "300", "-7", "2**63 - 1"],
    "float": ["0.5", "-2.0", "inf"],
    "str": ["''", "'ab'", "'2030-01-02'", "'1'", "'é\\0'"],
    "bytes": ["b''", "b'\\xff'"],
    "Decimal": ["Decimal('1.50')", "Decimal(1)"],
    "UUID": ["UUID(int=1)", "UUID(int=2)"],
    "date": ["date(2030, 1, 2)", "date.min"],
    "datetime": ["datetime(2030, 1, 2)", "datetime(2030, 7, 2, 3, tzinfo=BERLIN)"],
    "timedelta": ["timedelta(1)"],
    "time": ["time(3)"],
    "ZoneInfo": ["BERLIN"],
}
STYLES = {
    "attrs": "@define(kw_only=True)\nclass {}:",
    "frozen": "@frozen(kw_only=True)\nclass {}:",
    "dataclass": "@dataclass(kw_only=True)\nclass {}:",
    "struct": "class {}(Struct, kw_only=True):",
    "model": "class {}(Model):",
}
FACTORIES = {
    "attrs": "Factory(lambda: {})",
    "frozen": "Factory(lambda: {})",
    "dataclass": "dataclasses.field(default_factory=lambda: {})",
    "struct": "msgspec.field(default_factory=lambda: {})",
    "model": "pydantic.Field(default_factory=lambda: {})",
}
HEAD = """
import msgspec
class Model(pydantic.BaseModel, defer_build=True, arbitrary_types_allowed=True):
    def __init__(self, **values):
        # Validation would convert values between the members of a union.
        self.__setstate__(self.model_construct(**values).__getstate__())
"""
IMPORT = """
from tests.objects.durable.releases import module_of
exec("from " + module_of({!r}).__name__ + " import *")
"""
CONTAINERS = {
    "list": ("list[{}]", "[{}]"),
    "tuple": ("tuple[{}, ...]", "tuple([{}])"),
    "deque": ("deque[{}]", "deque([{}], 5)"),
    "dict": ("dict[int, {}]", "dict(enumerate([{}]))"),
}


class Atom(NamedTuple):
    kind: str
    code: str


class Member(NamedTuple):
    enum: int
    number: int


class Many(NamedTuple):
    kind: str
    items: list


class Row(NamedTuple):
    record: int
    values: dict


@dataclass(eq=False)
class Scalar:
    kind: str

    def __str__(self):
        return self.kind

    def draw(self, rng):
        return Atom(self.kind, rng.choice(SCALARS[self.kind]))

    def owns(self, value):
        is_number = self.kind == "float" or (self.kind, value) == ("int", Atom("float", "-2.0"))
        kinds = ("int", "float") if is_number else (self.kind,)
        return isinstance(value, Atom) and value.kind in kinds

    def code(self, value, defaults):
        return value.code


@dataclass(eq=False)
class Enum:
    number: int
    name: str
    members: list[int]

    def __str__(self):
        return self.name

    def draw(self, rng):
        return Member(self.number, rng.choice(self.members))

    def owns(self, value):
        return isinstance(value, Member) and value.enum == self.number

    def code(self, value, defaults):
        if value.number not in self.members:
            raise LookupError
        return f"{self.name}.M{value.number}"

    def source(self):
        members = "".join(f"    M{each} = enum.auto()\n" for each in self.members)
        return f"class {self.name}(enum.Enum):\n{members}"


@dataclass(eq=False)
class Container:
    kind: str
    item: Place

    def __str__(self):
        return CONTAINERS[self.kind][0].format(self.item)

    def draw(self, rng):
        return Many(self.kind, [self.item.draw(rng) for _ in range(rng.randrange(3))])

    def owns(self, value):
        return isinstance(value, Many) and value.kind == self.kind

    def code(self, value, defaults):
        items = ", ".join(self.item.code(each, defaults) for each in value.items)
        return CONTAINERS[self.kind][1].format(items)


@dataclass(eq=False)
class Place:
    """A union of one or more members."""

    members: list

    def __str__(self):
        return f"Union[{', '.join(map(str, self.members))}]"

    def draw(self, rng):
        return rng.choice(self.members).draw(rng)

    def code(self, value, defaults):
        """Return the source of a value as this release sees it; raise LookupError if it cannot."""
        return [each for each in self.members if each.owns(value)][0].code(value, defaults)  # noqa: RUF015

    def walk(self):
        yield self
        for each in self.members:
            yield each
            places = [it.place for it in getattr(each, "fields", ())]
            for place in [each.item] if isinstance(each, Container) else places:
                yield from place.walk()


@dataclass(eq=False)
class Field:
    number: int
    name: str
    place: Place
    default: object = None
    is_table: bool = False
    former_names: list[str] = field(default_factory=list)

    def default_code(self, factory="{}"):
        code = self.place.code(self.default, None)
        return factory.format(code) if isinstance(self.default, Many | Row) else code


@dataclass(eq=False)
class Record:
    number: int
    name: str
    style: str
    fields: list[Field]

    def __str__(self):
        return self.name

    def draw(self, rng):
        return Row(self.number, {each.number: each.place.draw(rng) for each in self.fields})

    def owns(self, value):
        return isinstance(value, Row) and value.record == self.number

    def code(self, value, defaults):
        """`defaults` has the first ones by number. If it is None, the class supplies them."""
        values = (defaults or {}) | value.values
        given = [each for each in self.fields if each.number in values or defaults is not None]
        pairs = (f"{it.name}={it.place.code(values[it.number], defaults)}" for it in given)
        return f"{self.name}({', '.join(pairs)})"

    def source(self):
        lines = "".join(
            f"    {it.name}: {it.place}"
            + ("\n" if it.default is None else f" = {it.default_code(FACTORIES[self.style])}\n")
            for it in self.fields
        )
        return f"{STYLES[self.style].format(self.name)}\n{lines or '    pass'}\n"


@dataclass(eq=False)
class Program:
    fields: list[Field] = field(default_factory=list)
    renamed_classes: dict[str, str] = field(default_factory=dict)
    retired: list[str] = field(default_factory=list)
    migrations: list[str] = field(default_factory=list)
    imports_classes: bool = False
    has_mixins: bool = False

    def all(self, kind):
        return [it for each in self.fields for it in each.place.walk() if isinstance(it, kind)]

    def source(self, methods=""):
        renamed = dict(self.renamed_classes)
        for owner in self, *self.all(Record):
            prefix = "" if owner is self else f"{owner.name}."
            for each in owner.fields:
                names = [*each.former_names, each.name]
                renamed |= {prefix + new: old for old, new in zip(names, names[1:], strict=False)}  # noqa: RUF007
        lines = [
            f"{it.name}: Table[int, {it.place}]"
            if it.is_table
            else f"{it.name}: {it.place} = {it.default_code()}"
            for it in self.fields
        ]
        for version, body in enumerate(self.migrations, 2):
            lines += [f"@migration({version})", f"def to_{version}(self): {body}"]
        keywords = f"version={len(self.migrations) + 1}, renamed={renamed}, retired={self.retired}"
        classes = "".join(each.source() for each in reversed(self.all(Enum | Record)))
        body = "".join(f"    {each}\n" for each in lines)
        head = HEAD + classes
        if self.imports_classes:
            head = IMPORT.format(head + "class App(Durable):")
        if not self.has_mixins:
            return f"{head}class App(Durable, {keywords}):\n{body}{methods}"
        count = len(self.fields)
        fields, rest = (
            "".join(f"    {it}\n" for it in at) for at in (lines[:count], lines[count:])
        )
        mixins = f"class Data(Durable):\n{fields}class Calls(Durable):\n    pass\n{methods}\n"
        return f"{head}{mixins}class App(Calls, Data, {keywords}):\n{rest}"


class Team:
    """Writes the first release, and edits later ones."""

    def __init__(self, rng):
        self.rng, self._count = rng, 0

    def number(self):
        self._count += 1
        return self._count

    def member(self, depth):
        rng, number = self.rng, self.number()
        kind = rng.choice(["scalar", "scalar", "enum", *["record", "record", "container"] * depth])
        if kind == "scalar":
            return Scalar(rng.choice(list(SCALARS)))
        if kind == "enum":
            return Enum(number, f"C{number}", [self.number(), self.number()])
        if kind == "container":
            return Container(rng.choice(list(CONTAINERS)), self.place(depth - 1))
        fields = [self.field(depth - 1, rng.random() < 0.6) for _ in range(rng.randrange(1, 4))]
        return Record(number, f"C{number}", rng.choice(list(STYLES)), fields)

    def place(self, depth):
        place = Place([self.member(depth)])
        while self.rng.random() < 0.3:
            self.widen(place, depth)
        return place

    def field(self, depth, has_default=True, is_table=False):
        number, place = self.number(), self.place(depth)
        default = place.draw(self.rng) if has_default and not is_table else None
        return Field(number, f"f{number}", place, default, is_table)

    def first(self):
        return Program([self.field(2, is_table=True), self.field(2, is_table=True), self.field(1)])

    def widen(self, place, depth=1):
        new = self.member(depth)
        kinds = [getattr(each, "kind", None) for each in place.members]
        # A value could not tell these apart, or would come back as an equal one of the other type.
        rivals = [{"list", "tuple"}, {"int", "float", "Decimal"}]
        alike = next((it for it in rivals if getattr(new, "kind", "") in it), set())
        if getattr(new, "kind", "") not in kinds and not alike.intersection(kinds):
            place.members.insert(self.rng.randrange(len(kinds) + 1), new)

    def edit(self, program, name):
        """Return a copy of `program` after an edit; raise IndexError if that has no subject."""
        getattr(self, name)(program := copy.deepcopy(program))
        return program

    def _owner(self, program):
        return self.rng.choice([program, *program.all(Record)])

    def add_field(self, program):
        owner = self._owner(program)
        is_table = owner is program and self.rng.random() < 0.5
        owner.fields.insert(
            self.rng.randrange(len(owner.fields) + 1), self.field(1, True, is_table)
        )

    def give_default(self, program):
        found = self.rng.choice([it for it in self._owner(program).fields if not it.is_table])
        found.default = found.place.draw(self.rng)

    def delete_field(self, program):
        fields = self._owner(program).fields
        fields.remove(self.rng.choice([it for it in fields if it.is_table or it.default]))

    def rename_field(self, program, has_hint=True):
        found = self.rng.choice(self._owner(program).fields)
        found.former_names = [*found.former_names, found.name] * has_hint
        found.name = f"f{self.number()}"

    def rename_class(self, program, has_hint=True):
        found, name = self.rng.choice(program.all(Enum | Record)), f"C{self.number()}"
        program.renamed_classes |= {name: found.name} if has_hint else {}
        program.retired = [each.replace(f"{found.name}.", f"{name}.") for each in program.retired]
        found.name = name

    def restyle(self, program):
        self.rng.choice(program.all(Record)).style = self.rng.choice(list(STYLES))

    def move_to_module(self, program):
        program.imports_classes = not program.imports_classes

    def move_to_mixins(self, program):
        program.has_mixins = not program.has_mixins

    def add_member(self, program):
        self.rng.choice(program.all(Enum)).members.append(self.number())

    def widen_union(self, program):
        self.widen(self.rng.choice(program.all(Place)))

    def widen_int(self, program):
        # Beside an enum of ints, an int has a tag, and its type cannot change.
        places = [it.members for it in program.all(Place) if Enum not in map(type, it.members)]
        self.rng.choice([it for each in places for it in each if str(it) == "int"]).kind = "float"

    def rename_field_silently(self, program):
        self.rename_field(program, has_hint=False)

    def rename_class_silently(self, program):
        self.rename_class(program, has_hint=False)

    def shift_members(self, program):
        self.rng.choice(program.all(Enum)).members.insert(0, self.number())

    def drop_member(self, program):
        members = self.rng.choice(
            [it for it in program.all(Place | Enum) if it.members[1:]]
        ).members
        members.pop(self.rng.randrange(len(members)))

    def change_scalar(self, program):
        self.rng.choice(program.all(Scalar)).kind = self.rng.choice(list(SCALARS))

    def add_required_field(self, program):
        self.rng.choice(program.all(Record)).fields.append(self.field(0, has_default=False))

    def delete_required_field(self, program):
        fields = self.rng.choice(program.all(Record)).fields
        fields.remove(self.rng.choice([each for each in fields if each.default is None]))


HARMLESS = (
    *("add_field", "add_field", "give_default", "delete_field", "rename_field", "rename_class"),
    *("restyle", "add_member", "widen_union", "widen_union", "widen_int"),
)
"""The latest release must be able to start after these."""
HARMFUL = (
    *("rename_field_silently", "rename_class_silently", "shift_members", "drop_member"),
    *("change_scalar", "add_required_field", "delete_required_field"),
)
