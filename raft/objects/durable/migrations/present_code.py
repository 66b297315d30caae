"""The classes that the running migration can compare former values with."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from contextlib import suppress
from enum import EnumType
from functools import cached_property
from types import CodeType, ModuleType, UnionType
from typing import Any

from raft.objects.durable.reader.names import (
    Reachable,
    arguments_of_type,
    class_tests,
    names_within,
    reachable_from,
    tests_identity,
)
from raft.objects.durable.serving.served import Served
from raft.objects.durable.values.annotations import converter_of
from raft.objects.durable.values.converters import Converter
from raft.objects.durable.values.models import converters_in
from raft.objects.durable.values.records import Record, name_of
from raft.objects.durable.values.scalars import Choice
from raft.objects.durable.values.specs import ValueTypeError


class PresentCode:
    """This release, for one migration.

    Attributes:
        converters: the converters within its fields and within the arguments of its commands.
        records: those of records, by the first names of their classes.
    """

    def __init__(self, served: Served, function: Any) -> None:
        self._served, self._function = served, function
        arguments = (it for each in served.operations for it in each.arguments.values())
        roots: Iterable[Converter] = (
            *arguments,
            *(each.key_converter for each in served.fields if each.is_table),
            *(each.converter for each in served.fields),
        )
        self.converters = [it for each in roots for it in converters_in(each)]
        self.records = {it.tag: it for it in self.converters if isinstance(it, Record)}

    @cached_property
    def reachable(self) -> Reachable:
        """All that the migration can reach by name."""
        return reachable_from([self._function], self._served.kind)

    def record(self, name: str) -> Record | None:
        """Return the record of a name. A migration may use a class that no field has any more."""
        if name in self.records:
            return self.records[name]
        for each in self.reachable.values:
            if issubclass(type(each), type) and name_of(each) == name:
                with suppress(ValueTypeError):
                    if isinstance(converter := converter_of(each, {}), Record):
                        return converter
        return None

    def names(self, cls: type) -> bool:
        """Return whether the migration can reach a class, and so can have instances of it."""
        found = self.reachable
        return name_of(cls) in found.names or any(each is cls for each in found.values)

    @cached_property
    def enums(self) -> dict[str, Any]:
        """The enums by their first names. A migration may use an enum that no field has."""
        own = [*getattr(inspect.unwrap(self._function), "__globals__", {}).values()]
        imported = [it for each in own if type(each) is ModuleType for it in [*vars(each).values()]]
        found = {it.__name__: it for it in imported + own if issubclass(type(it), EnumType)}
        choices = (it for it in self.converters if isinstance(it, Choice) and it.enum_class)
        return found | {it.head().name or it.enum_class.__name__: it.enum_class for it in choices}

    @cached_property
    def named_enums(self) -> set[Any]:
        """Those that the migration can reach."""
        found = {it for it in self.reachable.values if issubclass(type(it), EnumType)}
        return found | {it for it in self.enums.values() if it.__name__ in self.reachable.names}

    @cached_property
    def identity_test(self) -> str:
        """The name of a function that the migration may call, and that uses `is`; or "".

        No object can answer or refuse that operator.
        """
        return next((it.__name__ for it in self._called if tests_identity(it.__code__)), "")

    @cached_property
    def type_tests(self) -> dict[str, str]:
        """The same for `type()`, by the stored name of the field that it gets.

        The key "" means that it may get any value.
        """
        slots = [it for each in self.records.values() for it in each.slots]
        return {
            at: function.__name__
            for function in self._called
            for name in arguments_of_type(function.__code__)
            for at in [it.stored_name for it in slots if it.name == name] or [""]
        }

    @cached_property
    def dict_tests(self) -> set[tuple[CodeType, int]]:
        """The instructions with which the migration may test whether a value is a dict."""
        names = {"dict", "Dict", "Mapping", "MutableMapping"}
        for name, value in self.reachable.variables:
            with suppress(TypeError):
                if issubclass(type(value), type | tuple | UnionType) and issubclass(dict, value):
                    names.add(name)
        return {place for each in self._called for place in class_tests(each.__code__, names)}

    @cached_property
    def _called(self) -> list[Any]:
        """The migration and the functions that it may call. Commands get only live rows."""
        commands = {each.name for each in self._served.operations}
        called = [inspect.unwrap(self._function)]
        for function in called:
            names = names_within(function.__code__) - commands
            # A variable may hold a function of another name, or a collection of functions.
            held = [value for name, value in self.reachable.variables if name in names]
            held += (it for each in [*held] if type(each) is dict for it in each.values())
            held += (it for each in [*held] if type(each) in (list, tuple) for it in each)
            ids = {*map(id, held)}
            others = (
                it for it in self.reachable.functions if it.__name__ in names or id(it) in ids
            )
            called += [it for it in others if it not in called]
        return called
