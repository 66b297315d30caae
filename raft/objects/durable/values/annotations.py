"""Makes the tree of converters for an annotation, or says why it cannot be stored."""

from __future__ import annotations

import collections
import enum
import typing
from collections import abc
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import reduce
from operator import or_
from types import NoneType
from typing import Any, Final, Literal, get_args, get_origin
from zoneinfo import ZoneInfo

from msgspec import Meta, UnsetType

from raft.objects.durable.values.containers import Deque, Dict, Fixed, Items, Set
from raft.objects.durable.values.converters import Anything, Converter
from raft.objects.durable.values.hints import Member, hint_of, members_of, qualifiers_of
from raft.objects.durable.values.models import ModelRecord
from raft.objects.durable.values.pydantic_support import (
    Adapter,
    is_own_type,
    stored_class,
    validates_fields,
)
from raft.objects.durable.values.record_classes import RecordClass, record_class
from raft.objects.durable.values.records import Record, Slot, name_of
from raft.objects.durable.values.scalars import (
    NATIVE,
    TEXTS,
    Adapted,
    Choice,
    Native,
    Spelled,
    Text,
    Zone,
    constrain,
    restrict,
)
from raft.objects.durable.values.specs import ValueTypeError
from raft.objects.durable.values.unions import Union
from raft.objects.table import Table

MOST_RECORDS: Final = 20_000
"""The most places with records in one annotation. Their number can grow exponentially."""
_COLLECTIONS: Final[dict[Any, tuple[type[Items], type]]] = {
    list: (Items, list),
    tuple: (Items, tuple),
    set: (Set, set),
    frozenset: (Set, frozenset),
    collections.deque: (Deque, collections.deque),
    abc.Iterable: (Items, list),
    abc.Collection: (Items, list),
    abc.Sequence: (Items, list),
    abc.MutableSequence: (Items, list),
    abc.Set: (Set, frozenset),
    abc.MutableSet: (Set, set),
}
_MAPPINGS: Final[dict[Any, type]] = {
    dict: dict,
    abc.Mapping: dict,
    abc.MutableMapping: dict,
    collections.defaultdict: collections.defaultdict,
    collections.OrderedDict: collections.OrderedDict,
    collections.Counter: collections.Counter,
}


def converter_of(hint: Any, renamed: Mapping[str, str], is_argument: bool = False) -> Converter:
    """Return the converter for an annotation; raise `ValueTypeError` if there is none."""
    try:
        return _Compiler(renamed, is_argument).converter(hint)
    except RecursionError:
        raise ValueTypeError(
            "its type expands without end", "give it a simpler annotation"
        ) from None


def is_storable_class(cls: Any) -> bool:
    """Return whether values of a class, or of a form such as `Literal`, may be stored."""
    if cls in (*NATIVE, *TEXTS, *_COLLECTIONS, *_MAPPINGS, ZoneInfo, Table, Literal, Any):
        return True
    return isinstance(cls, enum.EnumType) or _described(cls) is not None


def first_name(name: str, renamed: Mapping[str, str], present: Collection[str] = ()) -> str:
    """Follow a chain of renamings. It ends at a name that is `present` again, for something new."""
    seen = {name}
    while (former := renamed.get(name)) is not None and former not in seen:
        seen.add(name := former)
        if name in present:
            break
    return name


class _Compiler:
    """Makes new converters for each place, because each has its own history in the cluster."""

    def __init__(self, renamed: Mapping[str, str], is_argument: bool) -> None:
        self._is_argument = is_argument
        self._renamed = renamed
        self._record_count = 0
        self._records: list[tuple[Any, Record]] = []
        self._unions: list[tuple[list[Any], Union]] = []

    def converter(self, hint: Any) -> Converter:
        members = _joined([each for each in members_of(hint) if each.hint is not UnsetType])
        hints = [each.hint for each in members]
        if any(each in (Any, object) for each in hints):
            return Anything()
        is_alias = any(each.is_from_alias for each in members)
        if len(members) == 1 and not (is_alias and get_args(hints[0])):
            return self._member(members[0])
        # Without this, classes that contain a union of each other would expand in every order.
        if is_alias or sum(_described(each) is not None for each in hints) > 1:
            for enclosing, found in self._unions:
                if enclosing == hints:
                    found.is_recursive = True
                    return found
        self._unions.append((hints, union := Union(len(self._records))))
        union.fill([self._member(each) for each in members])
        self._unions.pop()
        return union if len(members) > 1 or union.is_recursive else union.items[0]

    def _member(self, member: Member) -> Converter:
        converter = self._single(member.hint)
        if member.hint is NoneType:
            return converter
        if limits := [each for each in member.limits if isinstance(each, Meta)]:
            restrict(converter, limits)
        constraints = [each for each in member.limits if not isinstance(each, Meta)]
        is_scalar = isinstance(converter, Native | Text)
        is_constrained = constraints or (is_scalar and is_own_type(member.hint))
        if is_constrained and self._is_argument and not self._is_within_pydantic():
            # Without pydantic, or for a constraint that does not suit the type, it is only a note.
            with suppress(Exception):
                constrain(converter, Adapter(member.hint if is_scalar else Any, *constraints))
        return converter

    def _single(self, hint: Any) -> Converter:
        origin, given = get_origin(hint) or hint, get_args(hint)
        if hint is typing.Self and self._records:
            return self._single(self._records[-1][0])
        if origin is Literal:
            return Choice(given)
        if _is_fixed(hint):
            return Fixed(map(self.converter, given))
        if isinstance(origin, type):
            return self._of_class(hint, origin, given)
        raise _unsupported(hint)

    def _of_class(self, hint: Any, cls: type, given: tuple[Any, ...]) -> Converter:
        is_pydantic = is_own_type(cls)
        cls = stored_class(cls)
        if is_pydantic and cls is object:
            return self.converter(Any)
        if cls in NATIVE or cls in TEXTS:
            return Native(cls) if cls in NATIVE else Text(cls)
        if cls is ZoneInfo:
            return Zone()
        if cls in _COLLECTIONS:
            kind, concrete = _COLLECTIONS[cls]
            return kind(concrete, self.converter(given[0] if given else Any))
        if cls in _MAPPINGS:
            key, item = _key_and_item(hint)
            return Dict(_MAPPINGS[cls], self.converter(key), self.converter(item))
        if issubclass(cls, enum.Enum):
            return Choice([*cls.__members__.values()], cls, first_name(cls.__name__, self._renamed))
        if (described := record_class(cls)) is not None:
            return self._record(hint, cls, described)
        if is_pydantic or self._is_within_pydantic():
            with suppress(Exception):
                return Adapted(cls)
        if cls.__module__.partition(".")[0] in ("pathlib", "ipaddress"):
            return Spelled(cls)
        raise _unsupported(hint)

    def _is_within_pydantic(self) -> bool:
        return any(validates_fields(each.cls) for _, each in self._records)

    def _record(self, hint: Any, cls: Any, described: RecordClass) -> Record:
        for enclosing, found in self._records:
            if enclosing == hint:
                found.is_recursive = True
                return found
        self._record_count += 1
        if self._record_count > MOST_RECORDS:
            remedy = "annotate the largest part as a dict or a str, and convert it yourself"
            raise ValueTypeError(
                f"its classes contain each other in over {MOST_RECORDS:,} ways", remedy
            )
        tag = first_name(name_of(cls), self._renamed)
        model = described.model
        parts = cls, described, tag, len(self._records)
        record = Record(*parts) if model is None else ModelRecord(*parts, model)
        self._records.append((hint, record))
        renamed, slots = self._renamed_fields(cls), []
        names = cls.__annotations__ if described.style == "dict" else described.attributes
        for name in names:
            try:
                inner = hint_of(hint, name) if model is None else model.annotation_of(name)
                converter = self.converter(inner)
            except ValueTypeError as error:
                raise error.within(f".{name}") from None
            own = described.attributes[name].encoded_name or name
            stored_name = first_name(name, renamed, names) if name in renamed else own
            slots.append(Slot(name, stored_name, converter, _may_be_absent(cls, name, inner)))
        record.fill(slots)
        self._records.pop()
        return record

    def _renamed_fields(self, cls: type) -> dict[str, str]:
        """Return the entries of `renamed` for a class, its bases, and their old names."""
        owners = [name_of(each) for each in cls.__mro__]
        for each in owners:
            if (former := self._renamed.get(each)) is not None and former not in owners:
                owners.append(former)
        return {
            name.removeprefix(f"{owner}."): former.rpartition(".")[2]
            for owner in reversed(owners)
            for name, former in self._renamed.items()
            if name.startswith(f"{owner}.")
        }


def _may_be_absent(cls: Any, name: str, hint: Any) -> bool:
    if not issubclass(cls, dict):
        return any(each.hint is UnsetType for each in members_of(hint))
    # A TypedDict does not see the qualifiers in annotations that are strings.
    qualifiers = qualifiers_of(hint)
    is_optional = name in vars(cls)["__optional_keys__"] and "Required" not in qualifiers
    return is_optional or "NotRequired" in qualifiers


def _described(hint: Any) -> RecordClass | None:
    return record_class(cls) if isinstance(cls := get_origin(hint) or hint, type) else None


def _is_fixed(hint: Any) -> bool:
    given = get_args(hint)
    return get_origin(hint) is tuple and hint is not typing.Tuple and given[-1:] != (...,)  # noqa: UP006


def _key_and_item(hint: Any) -> tuple[Any, Any]:
    is_counter = (get_origin(hint) or hint) is collections.Counter
    key, item, *_ = *(get_args(hint) or (Any,)), int if is_counter else Any
    return key, item


def _joined(members: list[Member]) -> list[Member]:
    """Return members of which no two are the same kind of container, or Literals.

    A value does not tell whether it is a `list[int]` or a `list[str]`, so they become one list.
    """
    groups: dict[Any, list[Member]] = {}
    values: list[Any] = []
    for each in members:
        origin = get_origin(each.hint) or each.hint
        if origin is Literal:
            values += get_args(each.hint)
        elif _is_fixed(each.hint):
            groups.setdefault(len(get_args(each.hint)), []).append(each)
        else:
            kind = dict if origin in _MAPPINGS else _COLLECTIONS.get(origin, (origin,))[0]
            groups.setdefault(kind, []).append(each)
    if None in values:
        groups.setdefault(NoneType, [Member(NoneType)])
    if values := [each for each in values if type(each) not in groups]:
        groups[Literal] = [Member(Literal[tuple(values)])]
    return [group[0] if len(group) == 1 else _join(group) for group in groups.values()]


def _join(group: list[Member]) -> Member:
    hints, is_from_alias = [it.hint for it in group], any(it.is_from_alias for it in group)
    origin = get_origin(hints[0]) or hints[0]
    if all(each == hints[0] for each in hints):
        return Member(hints[0], (), is_from_alias)
    if origin in _MAPPINGS:
        origin, given = dict, [_key_and_item(each) for each in hints]
    else:
        given = [get_args(each) or (Any,) for each in hints]
    is_open = origin is tuple and not _is_fixed(hints[0])
    columns = zip(*(each[:1] if is_open else each for each in given), strict=False)
    arguments = tuple(_union_of(each) for each in columns)
    return Member(origin[(*arguments, ...) if is_open else arguments], (), is_from_alias)


def _union_of(hints: Iterable[Any]) -> Any:
    return reduce(or_, (typing.Annotated[each, None] for each in hints))


def _unsupported(hint: Any) -> ValueTypeError:
    origin = get_origin(hint) or hint
    if isinstance(origin, type) and issubclass(origin, Table):
        return ValueTypeError("only a field of the class itself can be a Table", "use a dict here")
    return ValueTypeError(
        f"{getattr(origin, '__name__', hint)} cannot be stored",
        "use a number, a string, bytes, a Decimal, a UUID, a date or time, an enum, or a list, "
        "set, tuple, dict or dataclass of these",
    )
