"""The base of all converters, and the state that one conversion passes through them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Container, Iterable
from functools import lru_cache
from typing import Any, Final, Protocol

import msgspec

from raft.codec.encoding import encode_msgpack
from raft.objects.durable.values.job_names import JobNames
from raft.objects.durable.values.placeholders import placeholder
from raft.objects.durable.values.specs import Release, TypeSpec, ValueTypeError

TAG: Final = "$type"
VALUE: Final = "$value"

pack: Final = encode_msgpack
unpack: Final = msgspec.msgpack.Decoder().decode


class FieldKeeper(Protocol):
    """What the converter of a record needs from `unknown_fields.UnknownFields`."""

    def note(self, converter: Any, record: Any, plain: dict[str, Any]) -> None:
        """Remember a record that was read from `plain`."""

    def complete(self, converter: Any, record: Any, plain: dict[str, Any], old: Any) -> None:
        """Add unknown fields to the `plain` form of `record`, which replaces the map `old`."""

    def source_of(self, record: object) -> dict[str, Any] | None:
        """Return the map from which a record with unknown fields was read, or None."""

    def items(
        self, converter: Converter, values: Any, how: Dumping, old: list[Any]
    ) -> Iterable[Any]:
        """Yield the plain forms of a list's items, which replace those in `old`."""


class FormerValue:
    """A former value in a migration, whose class is gone. It can be stored within a new value."""

    __slots__ = ()

    def _raft_plain(self, converter: Converter) -> Any:
        """Return its plain form for `converter`, or raise `ValueTypeError`."""
        raise NotImplementedError

    def _raft_key(self, spec: TypeSpec) -> Any:
        """Return its value as a part of a key that has this spec, or raise `ValueTypeError`."""
        raise ValueTypeError(f"expected a key like {spec}, got a former value", "use its fields")


def plain_of_former(converter: Converter, value: Any, how: Dumping) -> Any:
    """Do what `converter.dump` does for a `FormerValue`."""
    how.needs_check = True
    return value._raft_plain(converter)


class Loading:
    """The options and findings of a conversion from plain values.

    Attributes:
        checks_limits: whether the constraints of a `msgspec.Meta` apply.
        is_input: whether a caller gave the value. Then validators run, and unknown fields are
            refused.
        is_json: whether bytes and infinite floats are strings.
        is_lenient: whether a value that only a newer release can read becomes a placeholder.
        unknown: collects the stored fields that this code lacks.
        retired: for the stored arguments of a timer, the names in the class statement. Those fields
            are left out, and no validator refuses what it accepted when the timer was started.
        refuses_ambiguity: whether a value without a tag must fit only one tagged member of a
            union. Its writer had a narrower type, which is not recorded.
        job_names: for a job, the names that explain why a record both lacks a field and has an
            unknown one. Without an explanation it is refused.
        keeps_given: whether validators only check, because the value may have passed them before.
        checks_constraints: whether pydantic's constraints outside of models apply.
        carries: whether records remember their unknown fields, to send them back as arguments.
        keeps_carried: whether the records of an input keep the unknown fields that they carry.
        has_inline_extras: whether the unknown keys of a model are its extra fields.
        deleted: the fields, as "Class.field", that an older caller may still give.
        replaced: those that it must not give, because a migration has moved their values.
        received: is called for each record of an input, with the converter, the record, the map
            that was sent, and that map with the stored names.
    """

    __slots__ = (
        "carries",
        "checks_constraints",
        "checks_limits",
        "deleted",
        "has_inline_extras",
        "is_input",
        "is_json",
        "is_lenient",
        "job_names",
        "keeps_carried",
        "keeps_given",
        "received",
        "refuses_ambiguity",
        "replaced",
        "retired",
        "unknown",
    )

    def __init__(
        self, checks_limits: bool = False, is_input: bool = False, is_json: bool = False
    ) -> None:
        self.checks_limits, self.is_input, self.is_json = checks_limits, is_input, is_json
        self.unknown: FieldKeeper | None = None
        self.retired: Collection[str] | None = None
        self.refuses_ambiguity = self.keeps_given = self.carries = self.keeps_carried = False
        self.job_names: JobNames | None = None
        self.checks_constraints = checks_limits and is_input
        self.has_inline_extras = is_json
        self.is_lenient = False
        self.deleted: Collection[str] = ()
        self.replaced: Container[str] = ()
        self.received: Callable[[Any, object, object, dict[str, Any]], None] | None = None

    def decode_json(self, text: str | bytes) -> Any:
        """Return the plain value of JSON, or raise `msgspec.DecodeError`."""
        return msgspec.json.decode(text)

    def text_of(self, number: float) -> str | None:
        """Return a number as the caller has written it, if that is known."""
        return None


READING: Final = Loading()
LENIENT: Final = Loading()
LENIENT.is_lenient = True
RECEIVING: Final = Loading()
RECEIVING.carries = True
UNMARKED: Final = Loading()
UNMARKED.has_inline_extras = True
VERIFYING: Final = Loading(checks_limits=True)
INPUT: Final = Loading(checks_limits=True, is_input=True)
TIMER_INPUT: Final = Loading(checks_limits=True, is_input=True)
TIMER_INPUT.checks_constraints = False


class Dumping:
    """The options and findings of a conversion to plain values.

    Attributes:
        needs_check: becomes true unless each part has exactly its annotated type, and a type that
            is known to come back equal. Only then may the check be left out.
        unknown: the stored fields that this code lacks, which records get back.
        is_argument: whether the value is an argument. The node will run its validators, and its
            records list the fields that have their defaults.
        is_job: whether the value is a job, whose records include the fields that they carry.
        is_json: whether the value is for people, who know fields by their present names.
        has_any: becomes true if a part has no annotated type.
        has_carried: becomes true if a record of a job carries fields.
        has_marks: whether records get their marks.
        is_converted: whether an argument's converters must not change it again.
        input: how a node would read an argument.
        needs_marks: names a part that would come back changed without its marks, or is empty.
    """

    needs_check = is_argument = is_job = is_json = has_any = has_carried = is_converted = False
    unknown: FieldKeeper | None = None
    has_marks = True
    input = INPUT
    needs_marks = ""


Dump = Callable[[Any, Dumping, Any], Any]
"""A function like `Converter.dump`."""


@lru_cache(1024)
def report_once(text: str) -> None:
    """Log that something is not kept. Only the application knows whether that matters."""
    logging.getLogger("raft.objects").warning(text)


class Converter:
    """The converter for one place in an annotation.

    Attributes:
        kind: see `TypeSpec`.
        exact: a class whose instances are their own plain form. Callers test it to save a call.
        classes: the classes of its values, by which a union chooses the member.
        items: the converters inside it.
        is_mutable: whether a value can change in place.
        is_hashable: whether its plain form can be the key of a map.
        reserved: the plain types that it could convert, but that hold other values in a newer
            release's union, such as the int of an enum beside a float.
        recorded_tag: its tag in the recorded types, under which a newer release may store it.
    """

    kind = ""
    exact: type | None = None
    classes: tuple[type, ...] = ()
    items: tuple[Converter, ...] = ()
    is_mutable = False
    is_hashable = True
    reserved: frozenset[str] = frozenset()
    recorded_tag = ""

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """Return the plain form, or raise `ValueTypeError`. It replaces the plain value `old`."""
        raise NotImplementedError

    def load(self, plain: Any, how: Loading) -> Any:
        """Return the value of a plain form, or raise `ValueTypeError`."""
        raise NotImplementedError

    def head(self) -> TypeSpec:
        """Describe the annotation without the fields of records, which may contain it again."""
        return TypeSpec(self.kind, tuple(each.head() for each in self.items))

    def spec(self, within: tuple[Converter, ...] = ()) -> TypeSpec:
        """Describe the annotation as data. `within` has the records and unions around it."""
        if not self.items:
            return self.head()
        return TypeSpec(self.kind, tuple(each.spec(within) for each in self.items))

    def learn(self, recorded: TypeSpec, release: Release) -> None:
        """Take from the recorded spec what other releases may have stored in this place."""
        if (found := recorded.counterpart(self.head())) is not None:
            self.reserved = recorded.reserved_beside(found)
            self.adopt(found, release)

    def adopt(self, recorded: TypeSpec, release: Release) -> None:
        """Learn from that member of the recorded spec which corresponds to this one."""
        self.recorded_tag = recorded.tag
        for item, spec in zip(self.items, recorded.items, strict=False):
            item.learn(spec, release)

    def load_other(self, plain: Any, how: Loading) -> Any:
        """Load a value that a release with a wider union has tagged, or raise `ValueTypeError`."""
        if is_wrapper(plain) and plain[TAG] in (self.head().tag, self.recorded_tag):
            return self.load(plain[VALUE], how)
        if how.is_lenient:
            return placeholder(plain)
        raise self.type_error(plain)

    def type_error(self, found: object) -> ValueTypeError:
        """Return the error for a value of another type."""
        name = "None" if found is None else type(found).__name__
        return ValueTypeError(
            f"expected {self.head()}, got {name}", "convert it, or change the annotation"
        )


class Anything(Converter):
    """`Any`: a plain value, which the check tells from others."""

    kind, classes, is_mutable = "any", (object,), True

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        how.needs_check = how.has_any = True
        return value

    def load(self, plain: Any, how: Loading) -> Any:
        """See `Converter`."""
        return plain


def is_wrapper(plain: object) -> bool:
    """Return whether a plain value is a tag with its value."""
    return type(plain) is dict and len(plain) == 2 and TAG in plain and VALUE in plain
