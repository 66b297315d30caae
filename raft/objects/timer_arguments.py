"""The arguments of a timer's command. They are stored, so they follow the rules of a row."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import UNSET

from raft.objects.plan import Operation
from raft.objects.shapes import Shape
from raft.objects.values import BadValue, Converter, Use


class TimerArguments:
    """Checks and converts the arguments of one command, under the schema in force."""

    def __init__(self, operation: Operation, active: Shape) -> None:
        """`active` is the shape that the arguments have in that schema."""
        hints, own = operation.arguments.struct.__annotations__, operation.arguments.shape.fields
        self._path, self._names = f"start_timer(): {operation.name}()", own.keys()
        self._required = {name for name, each in active.fields.items() if each.default is UNSET}
        self._converters = {
            name: Converter(
                hints[name], f"{self._path}.{name}", Use.STORED, own[name].shape, each.shape
            )
            for name, each in active.fields.items()
        }

    def plain(self, args: tuple[object, ...], named: Mapping[str, object]) -> dict[str, Any]:
        """Return the plain form of the arguments in force; raise `BadValue` for a wrong call."""
        given = dict(zip(self._names, args, strict=False), **named)
        if len(given) != len(args) + len(named) or not given.keys() <= self._names:
            raise BadValue(f"{self._path} takes the arguments ({', '.join(self._names)})")
        if missing := self._required - given.keys():
            raise BadValue(f"{self._path} needs the argument {min(missing)}")
        return {
            name: converter.checked_row(given[name])[0]
            for name, converter in self._converters.items()
            if name in given
        }
