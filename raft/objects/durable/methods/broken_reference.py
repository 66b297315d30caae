"""`BrokenReference`, and the forms in which its keys travel to a caller."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, get_args

from raft.objects.durable.rows.fields import Field
from raft.objects.durable.values.annotations import converter_of
from raft.objects.durable.values.converters import Converter, Loading
from raft.objects.durable.values.json_forms import spelled_out, to_json
from raft.objects.durable.values.specs import ValueTypeError
from raft.objects.methods import Refusal

_READING: Final = Loading(is_json=True)


@dataclass(eq=False)
class BrokenReference(Refusal):
    """A command would have left a row that refers to a missing one, through an `Index`.

    A caller whose class lacks that index gets the keys as in JSON, such as a UUID as a string.

    Attributes:
        index: the name of that index.
        key: the key of the row that refers.
        target_key: the key to which it refers.
        is_deleted: True if the command has deleted that key, and False if it was missing before.
    """

    # Applications have their own refusals with this name.
    _raft_name = "$reference"

    index: str
    key: Any
    target_key: Any
    is_deleted: bool


def with_json_keys(error: BrokenReference, kind: Any, fields: list[Field]) -> BrokenReference:
    """Return a copy whose keys are values of JSON. `kind` is the class that has `fields`."""
    found = _converted(error, kind, fields, to_json)
    key, target_key = spelled_out([found.key, found.target_key])
    return BrokenReference(error.index, key, target_key, error.is_deleted)


def with_typed_keys(error: BrokenReference, kind: Any, fields: list[Field]) -> BrokenReference:
    """Undo `with_json_keys`, as far as the caller's class knows the types."""
    return _converted(error, kind, fields, lambda converter, plain: converter.load(plain, _READING))


def _converted(
    error: BrokenReference, kind: Any, fields: list[Field], convert: Callable[[Converter, Any], Any]
) -> BrokenReference:
    key, target_key = error.key, error.target_key
    index = inspect.getattr_static(kind, error.index, None)
    for field in fields:
        if field.is_table and field.name == getattr(index, "_table", None):
            # The index may be of another release, and its function may return what is not a key.
            with suppress(ValueTypeError):
                key = convert(field.key_converter, key)
            with suppress(ValueTypeError):
                hint = (*get_args(getattr(index, "__orig_class__", None)), Any)[0]
                target_key = convert(converter_of(hint, kind._renamed), target_key)
    return BrokenReference(error.index, key, target_key, error.is_deleted)
