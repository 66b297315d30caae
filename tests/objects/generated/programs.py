"""Random replicated classes as source code, and the edits that a team makes to them."""

from __future__ import annotations

import copy
import random
import sys
import types
from dataclasses import dataclass, field
from itertools import count

from tests.objects.generated.annotations import Enum, Record, Scalar, Types
from tests.objects.loading import new_module

HEAD = """
import enum
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from math import inf, nan
from typing import Annotated, Literal, Optional, Union
from uuid import UUID
from zoneinfo import ZoneInfo
from attrs import Factory, define, field, frozen, validators
from msgspec import Meta, Struct
from raft.objects import *
BERLIN, HOUR = ZoneInfo("Europe/Berlin"), timedelta(hours=1)
class Sorry(Refusal):
    def __init__(self, what: str, number: int):
        super().__init__(f"{number} {what}")
        self.number = number
"""
BASE = """
@define{options}
class Base({base}):
    count: int = 0
    numbers: Table[float, int] = Factory(Table)
    @command
    def bump(self, by: int = 1) -> None:
        self.count += {bump}
    @command
    def refuse(self) -> None:
        self.count += 100
        self.numbers[-1] = self.count
        raise Sorry("refused", 7)
    @command
    def fill(self, end: int) -> None:
        for text in {{str(each) for each in range(end)}}:
            self.numbers[int(text)] = end
    @command
    def cut(self, start: float) -> None:
        for key, _ in self.numbers.range(start):
            del self.numbers[key]
@define{options}
class App(Base{keywords}):
{fields}
    @command
    def bump(self, by: int = 1) -> None:
        super().bump(2 * by)
    @command
    def survive(self) -> None:
        try:
            self.refuse()
        except Sorry:
            self.count += 1
    @command
    def delete(self) -> None:
        del self.count
"""
FIELD = """
    @command
    def set_{name}(self, value: {kind} = {given}) -> {kind}:
        self.{name} = value
        return value
    @command
    def store_{name}(self, at: int) -> None:
        self.{name} = eval(STORED[{name!r}][at])
    @query
    def get_{name}(self) -> {kind}:
        getattr(self.{name}, "cached", None)
        return self.{name}
"""
TABLE = """
    @command
    def set_{name}(self, key: {key}, value: {kind}) -> None:
        self.{name}[key] = value
    @command
    def store_{name}(self, at: int) -> None:
        key, value = eval(STORED[{name!r}][at])
        self.{name}[key] = value
        assert key in self.{name}
    @command
    def drop_{name}(self, key: {key}) -> bool:
        return self.{name}.pop(key, self) is not self
"""
TIMERS = """
    @command
    def later(self, name: str, seconds: float, amount: int, refuses: bool) -> None:
        self.start_timer(name, seconds, self.ring, amount=amount)
        self.enqueue("jobs", "started")
        if refuses:
            raise Sorry("refused", 7)
    @command
    def never(self, name: str) -> bool:
        return self.cancel_timer(name)
    @command
    def ring(self, amount: int) -> None:
        self.count += amount
        self.enqueue("jobs", amount)
        if amount < 0:
            raise Sorry("refused", 7)
"""
LATER = """
    @command
    def later_{name}(self, {key}value: {kind}) -> None:
        self.start_timer("value", 0.5, self.set_{name}, {passed}value)
"""
MIGRATION = """
    @property
    def home(self):
        return self.moved if self.active_version >= 2 else self.{name}
    @home.setter
    def home(self, value):
        setattr(self, "moved" if self.active_version >= 2 else {name!r}, value)
    @migration(2)
    def move(self) -> None:
        self.count += 1000
        self.moved{copy}
        if {fails}:
            self.numbers.clear()
            raise KeyError
"""
_numbers = count()


@dataclass
class Field:
    """`stored` has the values that commands compute, each with whether it is a right one."""

    name: str
    kind: object
    key: object | None
    default: str
    argument_default: str
    stored: list[tuple[str, bool]]


@dataclass
class Program:
    classes: list
    fields: list[Field]
    options: str
    base: str = "Replicated"
    keywords: str = ""
    bump: str = "by"
    more: str = ""
    more_fields: list[str] = field(default_factory=list)
    moved: str = ""
    """The field that a migration moves, which the methods then reach as `home`."""

    @classmethod
    def draw(cls, rng: random.Random) -> Program:
        drawn, fields = Types(rng), []
        for number in range(rng.randrange(1, 4)):
            kind, key = drawn.draw(), drawn.key() if rng.random() < 0.5 else None
            stored = []
            for _ in range(6):
                is_right = rng.random() < 0.5
                value = kind.value(rng) if is_right else kind.wrong(rng)
                if key is not None:
                    is_right = is_right and rng.random() < 0.8
                    is_odd = not is_right and rng.random() < 0.3
                    value = f"({key.wrong(rng) if is_odd else key.value(rng)}, {value})"
                stored.append((value, is_right))
            fields.append(Field(f"f{number}", kind, key, kind.value(rng), kind.value(rng), stored))
        options = rng.choice(["", "", "(slots=False)"])
        return cls(drawn.classes, fields, options, rng.choice(["Replicated", "Coordinated"]))

    @property
    def is_faulty(self) -> bool:
        """Whether a hook changes values, so that right ones may be refused."""
        return any(getattr(each, "hook", "") == "repeats" for each in self.classes)

    def source(self) -> str:
        declared, methods = list(self.more_fields), []
        for each in self.fields:
            names = {"name": each.name, "kind": each.kind.annotation}
            if each.key is None:
                declared.append(f"{each.name}: {names['kind']} = {each.default}")
                methods.append(FIELD.format(**names, given=each.argument_default))
            else:
                key = each.key.annotation
                declared.append(f"{each.name}: Table[{key}, {names['kind']}] = Factory(Table)")
                methods.append(TABLE.format(**names, key=key))
            if self.base == "Coordinated":
                key, passed = (f"key: {each.key.annotation}, ", "key, ") if each.key else ("", "")
                methods.append(LATER.format(**names, key=key, passed=passed))
        methods.append(TIMERS if self.base == "Coordinated" else "")
        if self.moved:
            methods = [each.replace(f"self.{self.moved}", "self.home") for each in methods]
        stored = {each.name: [value for value, _ in each.stored] for each in self.fields}
        lines = "".join(f"    {each}\n" for each in declared)
        base = BASE.format(**{**vars(self), "fields": lines})
        classes = "".join(each.source() for each in self.classes)
        return f"{HEAD}STORED = {stored!r}\n{classes}{base}{''.join(methods)}{self.more}"

    def load(self) -> types.ModuleType:
        module = new_module(f"tests.objects.generated.made{next(_numbers) % 8}")
        sys.modules[module.__name__] = module
        exec(compile(self.source(), module.__name__, "exec", dont_inherit=True), vars(module))
        return module

    def edited(self, rng: random.Random, name: str = "") -> tuple[str, Program]:
        """Return the name of an edit, drawn unless it is given, and the program after it."""
        new = copy.deepcopy(self)
        enums = [each for each in new.classes if isinstance(each, Enum)]
        records = [each for each in new.classes if isinstance(each, Record)]
        names = [*ANY_CLASS, *(WITH_ENUM if enums else ()), *(WITH_RECORD if records else ())]
        name = name or rng.choice(names)
        subjects = enums if name in WITH_ENUM else records if name in WITH_RECORD else [new]
        {**ANY_CLASS, **WITH_ENUM, **WITH_RECORD}[name](rng.choice(subjects))
        return name, new


def _change_type(program: Program) -> None:
    first = program.fields[0]
    first.kind, first.default, first.argument_default = Scalar("str"), "''", "''"


def _widen(program: Program) -> None:
    first = program.fields[0]
    first.kind = Wider(first.kind)


def _migrate(program: Program, fails: bool = False) -> None:
    """Move the first field's content into a new field."""
    first = program.fields[0]
    kind, default, copied = first.kind.annotation, first.default, f" = self.{first.name}"
    if first.key is not None:
        kind, default = f"Table[{first.key.annotation}, {kind}]", "Factory(Table)"
        copied = f".update(self.{first.name}.items())"
    program.more_fields.append(f"moved: {kind} = {default}")
    program.keywords = f", version=2, retired=[{first.name!r}]"
    program.moved = first.name
    program.more = MIGRATION.format(name=first.name, copy=copied, fails=fails)


@dataclass
class Wider:
    inner: object

    @property
    def annotation(self) -> str:
        return f"Optional[{self.inner.annotation}]"


LITERAL = "    @command\n    def confirm(self) -> Literal[True]:\n        return True\n"
ANY_CLASS = {
    "reorder the class": lambda it: it.fields.reverse(),
    "add a field": lambda it: it.more_fields.append("added: float = inf"),
    "add a command": lambda it: setattr(it, "more", LITERAL),
    "change a body": lambda it: setattr(it, "bump", "min(by, 3)"),
    "remove a field": lambda it: it.fields.pop(),
    "change a type": _change_type,
    "widen a type": _widen,
    "become coordinated": lambda it: setattr(it, "base", "Coordinated"),
    "migrate": _migrate,
    "fail to migrate": lambda it: _migrate(it, fails=True),
    "change a default": lambda it: setattr(it.fields[0], "default", it.fields[0].argument_default),
}
WITH_ENUM = {
    "append a member": lambda it: it.members.append("D"),
    "insert a member": lambda it: it.members.insert(0, "D"),
    "reorder members": lambda it: it.members.reverse(),
}
WITH_RECORD = {
    "reorder a record": lambda it: it.fields.reverse(),
    "add to a record": lambda it: it.fields.append(("e", Scalar("float"), "-inf")),
    "add a validator": lambda it: setattr(it, "validator", "validators.ge(2)"),
    "add a refusing hook": lambda it: setattr(it, "hook", "refuses"),
    "add a changing hook": lambda it: setattr(it, "hook", "repeats"),
}
HARMLESS = {
    "widen a type",
    "become coordinated",
    "fail to migrate",
    "migrate",
    "reorder the class",
    "add a field",
    "append a member",
    "reorder a record",
    "add to a record",
}
"""These edits must be accepted."""
