"""JSON schemas of the forms that `json_forms` reads and writes, for the OpenAPI document."""

from __future__ import annotations

import re
from typing import Any, Final

from attrs import Factory, define

from raft.objects.durable.values.converters import TAG, VALUE, Converter
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.unions import Union

Schema = dict[str, Any]

_FORMATS: Final = {
    "Decimal": "decimal",
    "UUID": "uuid",
    "date": "date",
    "time": "time",
    "datetime": "date-time",
    "timedelta": "duration",
}
_SCALARS: Final[dict[str, Schema]] = {
    "any": {},
    "None": {"type": "null"},
    "bool": {"type": "boolean"},
    "int": {"type": "integer"},
    "flag": {"type": "integer"},
    "float": {"type": "number"},
    "bytes": {"type": "string", "contentEncoding": "base64"},
    **{kind: {"type": "string", "format": name} for kind, name in _FORMATS.items()},
}


def object_of(properties: Schema, required: list[str]) -> Schema:
    """Return the schema of an object with these properties."""
    return {"type": "object", "properties": properties, "required": required}


@define(eq=False)
class Schemas:
    """Makes schemas that refer to records and recursive unions by name.

    Attributes:
        components: the schemas by those names. A name that it has at the start is not used again.
        reference: the template of a reference, with `{name}`.
    """

    components: Schema
    reference: str
    _names: dict[object, str] = Factory(dict)

    def of(self, converter: Converter) -> Schema:
        """Return the schema of a converter's values."""
        if isinstance(converter, Record) or (
            isinstance(converter, Union) and converter.is_recursive
        ):
            return self._named(converter)
        if isinstance(converter, Union):
            return self._union(converter)
        if converter.kind == "enum":
            return {"enum": [each for each in converter.head().values if type(each) is not bytes]}
        if not converter.items and converter.kind != "tuple":
            return dict(_SCALARS.get(converter.kind, {"type": "string"}))
        items = [self.of(each) for each in converter.items]
        match converter.kind:
            case "dict":
                return {"type": "object", "additionalProperties": items[1]}
            case "tuple":
                return _fixed(items)
            case "pairs":
                return {"type": "array", "items": _fixed(items)}
            case "deque":
                return _fixed([{"type": ["integer", "null"]}, {"type": "array", "items": items[0]}])
        return {"type": "array", "items": items[0]}

    def _named(self, converter: Record | Union) -> Schema:
        # Each use of a class has its own converter, and a generic class has several forms.
        key: object = converter
        if isinstance(converter, Record):
            key = converter.cls, *(str(each.converter.head()) for each in converter.slots)
        if key not in self._names:
            title = converter.cls.__name__ if isinstance(converter, Record) else "Union"
            name = re.sub(r"[^A-Za-z0-9_.-]", "_", title)
            while name in self.components:
                name += "_"
            self._names[key], self.components[name] = name, {}
            schema = (
                self._record(converter) if isinstance(converter, Record) else self._union(converter)
            )
            self.components[name] = {"title": title, **schema}
        return {"$ref": self.reference.format(name=self._names[key])}

    def _record(self, converter: Record) -> Schema:
        attributes = converter.described.attributes
        properties = {each.name: self.of(each.converter) for each in converter.slots}
        present = (each.name for each in converter.slots if not each.may_be_absent)
        return object_of(properties, [name for name in present if attributes[name].is_required])

    def _union(self, converter: Union) -> Schema:
        has_dict, found = any(each.kind == "dict" for each in converter.items), []
        for member, spec in zip(converter.items, converter.head().items, strict=True):
            schema, tag = self.of(member), {TAG: {"const": spec.tag}}
            if (not spec.tagged and member is not converter.like_text) or member.exact is str:
                found.append(schema)
            elif member.kind == "record" and not has_dict:
                found.append({"allOf": [schema, object_of(tag, [TAG])]})
            else:
                found.append(object_of({**tag, VALUE: schema}, [TAG, VALUE]))
        return {"anyOf": found}


def _fixed(items: list[Schema]) -> Schema:
    parts = {"prefixItems": items} if items else {}
    return {"type": "array", **parts, "minItems": len(items), "maxItems": len(items)}
