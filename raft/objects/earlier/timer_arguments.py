"""The arguments of a timer's command. They are stored, so they follow the rules of a row."""

from __future__ import annotations

import decimal
from collections.abc import Mapping
from typing import Any

from msgspec import UNSET, ValidationError

from raft.objects.earlier.plan import Operation
from raft.objects.earlier.specs import TypeSpec, from_plain
from raft.objects.earlier.values import DECIMALS, BadValue, Converter, Use
from raft.objects.timers import encoded


class TimerArguments:
    """Checks and converts the arguments of one command, under the schema in force."""

    def __init__(self, operation: Operation, active: TypeSpec, strict: Any) -> None:
        """`active` is the arguments' spec in that schema. `strict` is its type, or None."""
        self._strict = strict
        hints, own = operation.arguments.struct.__annotations__, operation.arguments.spec.fields
        self._path, self._names = f"start_timer(): {operation.name}()", own.keys()
        self._required = {name for name, each in active.fields.items() if each.default is UNSET}
        self._converters = {
            name: Converter(
                hints[name], f"{self._path}.{name}", Use.STORED, own[name].spec, each.spec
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
        plain = {
            name: _checked(converter, given[name], f"{self._path}.{name}")
            for name, converter in self._converters.items()
            if name in given
        }
        try:
            # The command makes this check when the timer fires.
            if self._strict is not None:
                from_plain(plain, self._strict)
        except ValidationError as error:
            raise BadValue(f"{self._path}: a field of a record is UNSET; use None") from error
        return plain


def _checked(converter: Converter, value: object, path: str) -> Any:
    if not converter.runs_code:
        return converter.checked_row(value)[0]
    # When the timer fires, hooks run in this context.
    with decimal.localcontext(DECIMALS):
        plain = converter.checked_row(value)[0]
        try:
            if converter.stores_dicts:
                converter.decode(encoded(plain))
        except (TypeError, ValueError, ValidationError) as error:
            raise BadValue(f"{path}: a hook refuses the value once its dicts are sorted") from error
    return plain
