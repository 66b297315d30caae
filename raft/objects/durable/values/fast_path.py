"""The fast path for reading stored rows, in which msgspec checks and converts the scalars.

Each converter becomes an annotation for msgspec, and a function that finishes what that decodes.
A part that msgspec would read differently is left to its converter. A row that does not fit raises
one of `UNFIT`, and the general path then reads it or names its fault.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec.structs import asdict

from raft.objects.durable.values.containers import Items, Set
from raft.objects.durable.values.marks import RESERVED_KEYS, UNSET_FIELDS
from raft.objects.durable.values.models import ModelRecord
from raft.objects.durable.values.nodes import READING, Node
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.scalars import Native, Text
from raft.objects.durable.values.shapes import Misfit

UNFIT: Final = (msgspec.ValidationError, Misfit)

_FLOAT: Final = Annotated[float, msgspec.Meta(gt=-(2**53), lt=2**53)]
"""A larger one may have been stored as an int, whose digits must be kept."""
_MASK: Final = "_raft_unset"

Finish = Callable[[Any], Any]


class _Step(NamedTuple):
    hint: Any
    finish: Finish | None = None


def decoder_for(node: Node) -> Callable[[bytes], Any]:
    """Return a function that reads a row as `node.load` does. Make it after `node.learn`."""
    hint, finish = _step(node)
    decode = msgspec.msgpack.Decoder(hint).decode
    return decode if finish is None else lambda content: finish(decode(content))


def _step(node: Node) -> _Step:
    found = None
    if isinstance(node, Native | Text) and not node.reserved - {"NoneType"}:
        found = _Step(_FLOAT if node.kind == "float" else node.classes[0])
    elif isinstance(node, Items) and type(node) in (Items, Set):
        found = _of_items(node)
    elif isinstance(node, Record):
        found = _of_record(node)
    elif node.kind == "union" and not getattr(node, "is_recursive", True):
        found = _of_optional(node)
    load = node.load
    return found or _Step(Any, lambda plain: load(plain, READING))


def _of_items(node: Items) -> _Step:
    (hint, finish), cls = _step(node.items[0]), node.cls
    hint = list[hint]  # type: ignore[valid-type]
    if finish is None:
        return _Step(hint, None if cls is list else cls)
    if cls is list:
        return _Step(hint, lambda items: [finish(each) for each in items])
    return _Step(hint, lambda items: cls(map(finish, items)))


def _of_optional(node: Node) -> _Step | None:
    others = [each for each in node.items if each.kind != "None"]
    if len(node.items) != 2 or len(others) != 1 or (inner := _step(others[0])).hint is Any:
        return None
    if (finish := inner.finish) is None:
        return _Step(inner.hint | None)
    return _Step(inner.hint | None, lambda value: None if value is None else finish(value))


def _of_record(node: Record) -> _Step | None:
    """A model's mask depends on the fields of its row, so that must have exactly its own."""
    is_model = isinstance(node, ModelRecord)
    names = [name for it in node.slots for name in (it.name, it.stored_name)]
    is_odd = any(name.startswith("__") or not name.isidentifier() for name in names)
    if node.is_recursive or is_odd or any(it.may_be_absent for it in node.slots):
        return None
    fields: list[Any] = []
    finishes = []
    for name, stored_name, inner, _ in node.slots:
        hint, finish = _step(inner)
        field = msgspec.field(name=stored_name)
        if not is_model and (content := node.first_defaults.get(stored_name)):
            default = partial(msgspec.msgpack.Decoder(hint).decode, content)
            field = msgspec.field(name=stored_name, default_factory=default)
        fields.append((name, hint, field))
        finishes += [(name, finish)] if finish else []
    foreign = [] if is_model else sorted(node.foreign.keys() - RESERVED_KEYS)
    ignored = {f"_raft_{at}": name for at, name in enumerate(foreign) if name.isidentifier()}
    fields += [(at, Any, msgspec.field(name=name, default=None)) for at, name in ignored.items()]
    if is_model:
        fields.append((_MASK, bytes, msgspec.field(name=UNSET_FIELDS, default=b"")))
    hint = msgspec.defstruct("Row", fields, gc=False, kw_only=True, forbid_unknown_fields=True)
    return _Step(hint, _finish_of(node, finishes, [*ignored]))


def _finish_of(node: Record, finishes: list[tuple[str, Finish]], ignored: list[str]) -> Finish:
    cls, new, is_in_dict = node.cls, object.__new__, node.described.is_in_dict
    make = node.maker(_MASK) if isinstance(node, ModelRecord) else node.described.restore
    assign: Any = setattr if cls.__setattr__ is object.__setattr__ else object.__setattr__
    has_work = bool(finishes or ignored)

    def finish_record(row: msgspec.Struct) -> Any:
        values = asdict(row)
        if has_work:
            for name, finish in finishes:
                values[name] = finish(values[name])
            for name in ignored:
                del values[name]
        if not is_in_dict:
            return make(values)
        assign(made := new(cls), "__dict__", values)
        return made

    return finish_record
