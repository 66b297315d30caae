"""Serialization of a `Refusal` to JSON, which sessions keep as a result."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, get_type_hints

import attrs
import msgspec
from attrs import field, frozen

from raft.objects.earlier import format_1
from raft.objects.earlier.specs import (
    PLAIN_ERRORS,
    Record,
    TypeSpec,
    from_plain,
    hints_of,
    projected,
    record_of,
    spec_of,
    spelled_out,
    strict_type,
    to_plain,
)
from raft.objects.earlier.values import BadValue, Flatten, Use, flattener, flattener_in_force
from raft.objects.methods import Refusal

_ATTRIBUTES: Final = "attributes"
_SCALARS: Final = "scalars"
"""The attributes that JSON keeps as they are, and that no annotation must convert."""
_PLAIN: Final = (type(None), bool, int, float, str)


@frozen
class RefusalType:
    """Encodes the exceptions of one `Refusal` subclass.

    A subclass without fields is treated as having one, `args`, of strings.
    """

    kind: type[Refusal]
    stored_name: str
    fields: Record
    _checks: dict[tuple[int, int], tuple[TypeSpec, Flatten, Any]] = field(factory=dict, eq=False)
    """The results of `_checks_for` by format and `id` of the spec, which is kept alive too."""

    @classmethod
    def of(cls, kind: Any, stored_name: str) -> RefusalType:
        """Describe a refusal; raise `BadConfiguration` if a field has an unsupported type."""
        named: dict[str, tuple[Any, Any]] = {"args": (tuple[str, ...], ())}
        if _has_fields(kind):
            hints, named = hints_of(kind, kind.__name__), {}
            for each in inspect.signature(kind).parameters.values():
                # A default that a factory makes counts as none.
                is_made = "factory" in repr(each.default)
                is_plain = each.default not in (each.empty, attrs.NOTHING) and not is_made
                default = each.default if is_plain else msgspec.NODEFAULT
                named[each.name] = hints.get(each.name, Any), default
        return cls(kind, stored_name, record_of(kind.__name__, named, kind.__name__, False))

    def detail(self, refusal: Refusal, spec: TypeSpec, format: int) -> str:
        """Encode a refusal's fields as JSON, leaving out those that the active schema lacks."""
        try:
            return self._detail(refusal, spec, format)
        except PLAIN_ERRORS as error:
            if format == 1 or isinstance(error, BadValue | RecursionError):
                raise
            # Nodes with wider types refuse it in another step, and must raise the same class.
            raise BadValue(f"{self.kind.__name__}: its fields are no valid {spec}") from error

    def _detail(self, refusal: Refusal, spec: TypeSpec, format: int) -> str:
        struct = self.fields.struct
        if (key := (format, id(spec))) not in self._checks:
            self._checks[key] = spec, *self._checks_for(spec, format)
        _, flatten, strict = self._checks[key]
        if not _has_fields(self.kind):
            plain: Any = {"args": [str(each) for each in refusal.args]} if refusal.args else {}
        else:
            plain = {name: getattr(refusal, name) for name in struct.__struct_fields__}
            if format > 1:
                plain = flatten(struct(**plain))
        plain = projected(to_plain(plain), spec)
        from_plain(plain, struct)
        if strict is not None:
            from_plain(plain, strict)
        if format > 1:
            plain = spelled_out(plain)
            for part, name, encoded in () if _has_fields(self.kind) else self._attributes(refusal):
                plain.setdefault(part, {})[name] = encoded
        return _json(plain).decode()

    def _checks_for(self, spec: TypeSpec, format: int) -> tuple[Flatten, Any]:
        """Return the flattener of the fields in `spec`, and its strict type if one is needed."""
        own = self.fields.spec if format > 1 else format_1.spec_of(self.fields.spec)
        flatten = flattener_in_force(self.fields.struct, self.kind.__name__, Use.RESULT, spec)
        return flatten, None if spec == own else strict_type(spec)

    def _attributes(self, refusal: Refusal) -> Iterator[tuple[str, str, msgspec.Raw]]:
        """Yield the key in the detail, the name and the JSON of each attribute that is sent."""
        hints = _parameters(self.kind)
        for name, value in vars(refusal).items():
            if not name.startswith("_") and (name in hints or type(value) in _PLAIN):
                # No schema has these types, so they must not change the command's outcome.
                with suppress(Exception):
                    if type(value) in _PLAIN and spelled_out(value) is value:
                        yield _SCALARS, name, msgspec.Raw(_json(value))
                        continue
                    flatten = flattener(hints.get(name, type(value)), name, Use.RESULT)
                    plain = spelled_out(to_plain(flatten(value)))
                    yield _ATTRIBUTES, name, msgspec.Raw(_json(plain))


def _read_parameters(kind: Any) -> dict[str, Any]:
    """Return the annotations of a refusal's `__init__` that have supported types."""
    found = {}
    with suppress(Exception):
        for name, hint in get_type_hints(kind.__init__).items():
            with suppress(Exception):
                spec_of(hint, name)
                found[name] = hint
    return found


_parameters: Final[Callable[[type], dict[str, Any]]] = lru_cache(1024)(_read_parameters)


def _has_fields(kind: type) -> bool:
    return attrs.has(kind) or dataclasses.is_dataclass(kind)


def _json(plain: Any) -> bytes:
    """Encode with sorted keys, because newer code may declare fields in another order."""
    return msgspec.json.encode(_sorted(plain))


def _sorted(plain: Any) -> Any:
    if isinstance(plain, dict):
        return {key: _sorted(plain[key]) for key in sorted(plain, key=repr)}
    return [_sorted(each) for each in plain] if isinstance(plain, list | tuple) else plain


def refusals_of(kind: type) -> list[type[Refusal]]:
    """Return the `Refusal` subclasses visible in the modules of `kind` and of its bases."""
    modules = [sys.modules.get(each.__module__) for each in kind.__mro__]
    found = {
        each: None
        for module in modules
        for each in list(getattr(module, "__dict__", {}).values())
        # `isinstance` would evaluate a lazy object, such as Django's settings.
        if issubclass(type(each), type) and issubclass(each, Refusal)
    }
    # `from raft.objects import *` also gives `BrokenReference`, which must not change a schema.
    own = (each for each in found if vars(each).get("_raft_name") != "$reference")
    return [each for each in own if each is not Refusal]
