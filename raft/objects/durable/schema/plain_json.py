"""Stored rows as the JSON that an import accepts, guided only by their recorded spec."""

from __future__ import annotations

from functools import partial
from typing import Any

from attrs import frozen

from raft.objects.durable.schema.plain_rows import Around, definition_of, owner_of
from raft.objects.durable.values import unpack
from raft.objects.durable.values.converters import TAG, VALUE, Anything, is_wrapper
from raft.objects.durable.values.json_forms import spelled_out, to_json
from raft.objects.durable.values.marks import extras_in
from raft.objects.durable.values.specs import TypeSpec


def json_of(spec: TypeSpec, content: bytes, is_exact: bool) -> Any:
    """Return the JSON form of a row; see `to_json`, which needs the row's class."""
    return spelled_out(_Conversion(is_exact).of(spec, unpack(content), ()))


@frozen
class _Conversion:
    is_exact: bool

    def of(self, spec: TypeSpec, plain: Any, around: Around) -> Any:
        if spec.back:
            if (definition := definition_of(spec, around)) is None:
                return to_json(Anything(), plain, self.is_exact)
            spec, around = definition, around[: around.index(definition)]
        if spec.kind == "union":
            return self._of_union(spec, plain, (*around, spec) if spec.recursive else around)
        if spec.kind == "any":
            return to_json(Anything(), plain, self.is_exact)
        if spec.kind == "record":
            return self._of_record(spec, plain, (*around, spec))
        return self._of_container(spec, plain, around) if spec.items else plain

    def _of_container(self, spec: TypeSpec, plain: Any, around: Around) -> Any:
        inner = partial(self.of, around=around)
        match spec.kind, spec.items:
            case "dict", (key, item):
                return {inner(key, at): inner(item, each) for at, each in plain.items()}
            case "pairs", (key, item):
                return [[inner(key, at), inner(item, each)] for at, each in plain]
            case "tuple", items:
                return tuple(map(inner, items, plain))
            case "deque", (item,):
                return [plain[0], [inner(item, each) for each in plain[1]]]
        return tuple(inner(spec.items[0], each) for each in plain)

    def _of_record(self, spec: TypeSpec, plain: dict[str, Any], around: Around) -> dict[str, Any]:
        found = {}
        for name, part in spec.fields.items():
            if not (part.gone or part.absent) and (name in plain or part.default):
                value = plain[name] if name in plain else unpack(part.default)
                found[(name, *part.names)[-1]] = self.of(part.spec, value, around)
        if extras := extras_in(plain):
            found |= to_json(Anything(), extras, self.is_exact)
        return found

    def _of_union(self, union: TypeSpec, plain: Any, around: Around) -> Any:
        if is_wrapper(plain):
            member, plain = next(it for it in union.items if it.tag == plain[TAG]), plain[VALUE]
        elif type(plain) is int and "int" not in union.plain_types:
            # It was stored before its type was widened.
            return plain
        else:
            member = owner_of(union, list(plain) if type(plain) is tuple else plain)
        found = self.of(member, plain, around)
        is_like_text = member.kind == "bytes" and "str" in union.plain_types
        if member.kind == "str" or not (member.tagged or is_like_text):
            return found
        if member.kind == "record" and all(each.kind != "dict" for each in union.items):
            return {**found, TAG: member.tag}
        return {TAG: member.tag, VALUE: found}
