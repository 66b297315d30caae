"""The converter for records, which are maps by the names of their fields."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import UNSET

from raft.objects.durable.reader.names import outer_names
from raft.objects.durable.values import check, marks
from raft.objects.durable.values.carried_fields import CARRIED_FIELDS, Carried
from raft.objects.durable.values.converters import (
    READING,
    TAG,
    UNMARKED,
    Converter,
    Dumping,
    FormerValue,
    Loading,
    is_wrapper,
    pack,
    plain_of_former,
    unpack,
)
from raft.objects.durable.values.job_names import JobNames
from raft.objects.durable.values.marks import (
    CARRIED,
    CONVERTED,
    DEFAULTS,
    EXTRAS,
    RESERVED_KEYS,
    UNSET_FIELDS,
)
from raft.objects.durable.values.pydantic_support import BOOKKEEPING, loaded_fields
from raft.objects.durable.values.record_classes import Attribute, RecordClass, cached_names
from raft.objects.durable.values.scalars import NATIVE, TEXTS
from raft.objects.durable.values.specs import Part, Release, TypeSpec, ValueTypeError

_BOOKKEEPING: Final = ("__orig_class__", "_attrs_cached_hash", *BOOKKEEPING)
"""Attributes that libraries put into a record."""
_CONSTANT_MAKERS: Final = frozenset({"Decimal", "decimal", "timedelta", "frozenset"})

_CONVERT_LATER = "if a validator refuses its own result, convert that value in the command instead"


class Slot(NamedTuple):
    """A field of a record. If it `may_be_absent`, it is left out of a TypedDict, or is `UNSET`."""

    name: str
    stored_name: str
    converter: Converter
    may_be_absent: bool


class Record(Converter):
    """A record. It exists before its fields do, because they may contain it.

    Attributes:
        cls: its class, and `tag` the first name of that class.
        foreign: the recorded fields that this code lacks.
        newer: the names of those that a later release has added.
        deleted: the names of the others, unless they are `retired`.
        allowed_attributes: the names that its `__dict__` may have, if it has one.
        first_defaults: the encoded values of the fields that a stored row lacks.
    """

    kind, is_hashable = "record", False
    allows_extras = False

    def __init__(self, cls: Any, described: RecordClass, tag: str, level: int) -> None:
        """Begin a record within `level` others."""
        self.cls, self.described, self.tag, self._level = cls, described, tag, level
        self._is_dict = described.style == "dict"
        self.classes = (dict,) if self._is_dict else (cls,)
        self.is_mutable, self.is_recursive = not described.is_frozen, False
        self.slots: list[Slot] = []
        self._slot_tuples: list[tuple[str, str, Converter, bool]] = []
        """The same as plain tuples, which CPython unpacks faster."""
        self.foreign: dict[str, Part] = {}
        self.newer: set[str] = set()
        self.deleted: list[str] = []
        self.first_defaults: dict[str, bytes] = {}
        self._stored_names: set[str] = set()
        self._present_names: dict[str, str] = {}
        self._other_names: dict[str, str] = {}
        self._needs_check = False
        self.allowed_attributes: set[str] | None = None
        if cls.__dictoffset__ and not self._is_dict:
            self.allowed_attributes = {*described.attributes, *cached_names(cls), *_BOOKKEEPING}

    def fill(self, slots: list[Slot]) -> None:
        """Take the fields; raise `ValueTypeError` if two are stored under one name."""
        self.slots, self._stored_names = slots, {each.stored_name for each in slots}
        self._slot_tuples = [each[:] for each in slots]
        self.is_mutable |= any(each.converter.is_mutable for each in slots)
        self._needs_check = self.is_recursive
        self._other_names = {
            alias: each.stored_name
            for each in slots
            for alias in (*self.described.attributes[each.name].aliases, each.name)
            if alias not in self._stored_names
        }
        self._present_names = {each.name: each.stored_name for each in slots}
        stored = [each.stored_name for each in slots]
        for each in slots:
            if each.name == each.stored_name and stored.count(each.name) > 1:
                raise duplicate(f"{self.cls.__name__}.{each.name}", each.name)
        if len(self._stored_names) < len(slots):
            raise ValueTypeError(f"two fields of {self.tag} had the same name", "correct `renamed`")

    @property
    def is_regular(self) -> bool:
        """Whether it has each field as an attribute, and comes back equal if those do."""
        return not (
            self._is_dict or self._needs_check or any(it.may_be_absent for it in self.slots)
        )

    def has_field(self, name: str) -> bool:
        """Return whether JSON may give one of the declared fields under `name`."""
        return name in self._stored_names or name in self._other_names

    def stored_name_of(self, name: str) -> str:
        """Return the stored name for any name under which a caller may give a field."""
        return self._other_names.get(name, name)

    def constant_defaults(self) -> dict[str, bytes]:
        """Return the encoded default of each field by its stored name, or nothing if it varies."""
        found = self.described.attributes
        return {
            it.stored_name: _constant_default(found[it.name], it.converter) for it in self.slots
        }

    # To plain values.

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        if type(value) is not self.classes[0]:
            if issubclass(type(value), FormerValue):
                return plain_of_former(self, value, how)
            value, how.needs_check = self._converted(value), True
        if self._needs_check or how.is_argument:
            how.needs_check = True
        allowed = self.allowed_attributes
        if allowed is not None and not allowed.issuperset(value.__dict__):
            raise self._no_field(vars(value).keys() - allowed)
        if old is not None and (type(old) is not dict or not self._is_own(old)):
            old = None
        plain, get = {}, _item if self._is_dict else getattr
        for name, stored_name, converter, may_be_absent in self._slot_tuples:
            if type(each := get(value, name, UNSET)) is converter.exact:
                plain[stored_name] = each
            elif each is not UNSET:
                try:
                    plain[stored_name] = converter.dump(each, how, old and old.get(stored_name))
                except ValueTypeError as error:
                    raise error.within(f".{name}") from None
            elif not may_be_absent:
                raise ValueTypeError("it is missing", "give it a value").within(f".{name}")
        if self._is_dict and len(plain) < len(value):
            raise self._no_field(value.keys() - {each.name for each in self.slots})
        if how.unknown is not None:
            how.unknown.complete(self, value, plain, old)
        elif how.is_argument:
            self._mark_argument(value, plain, how)
        elif how.is_json:
            return {name: plain[at] for name, at in self._present_names.items() if at in plain}
        elif how.is_job and (carried := self.carried_by(value)) is not None:
            how.has_carried = True
            names = (at for at in carried.fields if not str(at).startswith(marks.READ))
            return plain | {at: carried.fields[at] for at in names if at not in plain}
        return plain

    def _is_own(self, plain: dict[str, Any]) -> bool:
        return plain.get(TAG, self.tag) in (self.tag, self.recorded_tag)

    def _converted(self, value: Any) -> Any:
        """Return the record for a value of another class, or raise `ValueTypeError`."""
        is_tuple = self.described.style == "tuple" and type(value) is tuple
        if is_tuple and len(value) == len(self.slots):
            return self.cls._make(value)
        if type(value) in self.classes or (self._is_dict and isinstance(value, dict)):
            return value
        if not isinstance(value, self.classes):
            raise self.type_error(value)
        name, base = type(value).__name__, self.cls.__name__
        hint = name if name_of(type(value)) == name_of(self.cls) else f"{base} | {name}"
        raise ValueTypeError(f"a {name} would come back as a {base}", f"annotate it as {hint}")

    def _no_field(self, names: Any) -> ValueTypeError:
        name = min(map(str, names), default="UNSET")[:100]
        return ValueTypeError(
            f"{name} is not a field of {self.cls.__name__}", "declare it, or use a property"
        )

    def _mark_argument(self, value: Any, plain: dict[str, Any], how: Dumping) -> None:
        """Add the marks of an argument, and list the keys that another release may ignore."""
        listed: list[str | bytes] = []
        left_out = {}
        for name, stored_name, _, _ in self.slots:
            default = self.described.attributes[name].default
            if default is None or stored_name not in plain or getattr(value, name) != default():
                continue
            if self._is_unset(value, name) and _is_constant(self.described.attributes[name]):
                # A command may ask which fields the caller has set.
                each = plain.pop(stored_name)
                if name in loaded_fields(value):
                    left_out[stored_name] = each
            else:
                listed.append(stored_name)
        if left_out:
            # As fields, they would meet validators that a default need not pass. As a key of their
            # own, they would shift the masks for a release that does not know that key.
            listed.append(check.packed(left_out))
        if (carried := self.carried_by(value)) is not None:
            names = [each for each in carried.fields if each not in self._stored_names]
            plain |= {each: marks.with_ignorable_marks(carried.fields[each]) for each in names}
            marks.put_names(plain, CARRIED, names)
            listed += [*names, CARRIED] if names else []
        if absent := CARRIED_FIELDS.absent.get(self.cls):
            listed += [marks.ABSENT + it for it in sorted(absent) if marks.READ + it not in plain]
        if how.is_converted and not self._is_dict:
            plain[CONVERTED] = marks.mask_of(1)
        if listed:
            plain[DEFAULTS] = listed

    def _is_unset(self, value: object, name: str) -> bool:
        return False

    def carried_by(self, value: object) -> Carried | None:
        """Return the fields that `value` has although this class lacks them, or None."""
        return CARRIED_FIELDS.of(value)

    def _carry(self, value: object, carried: Carried) -> None:
        CARRIED_FIELDS.keep(value, carried)

    # From plain values.

    def load(self, plain: Any, how: Loading) -> Any:
        """See `Converter`."""
        stored = plain
        if how.is_input or how.is_json:
            plain = self._with_stored_names(plain, how)
        if type(plain) is not dict or (TAG in plain and is_wrapper(plain)):
            return self.load_other(plain, how)
        if TAG in plain and not self._is_own(plain):
            if how.is_lenient:
                return self.load_other(plain, how)
            raise ValueTypeError(f"expected {self.tag}, got another record")
        if EXTRAS in plain:
            plain = self.with_declared_extras(plain)
        if DEFAULTS in plain:
            plain = self._with_loaded(plain)
        if how.job_names is not None:
            plain = self._with_job_names(plain, how.job_names)
        values, count = {}, len(plain)
        try:
            for name, stored_name, converter, may_be_absent in self._slot_tuples:
                if stored_name in plain:
                    each, count = plain[stored_name], count - 1
                    values[name] = (
                        each if type(each) is converter.exact else converter.load(each, how)
                    )
                elif not (may_be_absent and self._is_dict):
                    self._fill_in(values, Slot(name, stored_name, converter, may_be_absent), how)
        except ValueTypeError as error:
            raise error.within(f".{name}") from None
        if how.is_input:
            made = self._constructed(values, plain, how)
            if how.received is not None:
                how.received(self, made, stored, plain)
            if CARRIED in plain and how.retired is not None:
                # A command has given this timer a record with the fields of a newer release.
                self._carry_unknown(made, plain)
            elif CARRIED in plain and how.keeps_carried:
                self._carry_returned(made, plain)
            return made
        made = self.rebuilt(values, plain, how)
        if how.carries and (count or len(plain) < len(self.slots)):
            self._carry_unknown(made, plain)
        if self.foreign and how.unknown is not None:
            how.unknown.note(self, made, stored)
        return made

    def _with_loaded(self, plain: dict[str, Any]) -> dict[str, Any]:
        """Return an argument with the values that its caller has loaded, but left out."""
        return plain

    def rebuilt(self, values: dict[str, Any], plain: dict[str, Any], how: Loading) -> Any:
        """Make a stored record, of whose `values` `plain` is the source."""
        return self.described.restore(values)

    def with_declared_extras(self, plain: dict[str, Any]) -> dict[str, Any]:
        """Return `plain` with those of its extra fields as fields that this class has declared."""
        extras = marks.extras_in(plain)
        declared = {
            self._other_names.get(at, at): extras.pop(at) for at in self._declared_in(extras)
        }
        if not declared:
            return plain
        found = plain | declared | {EXTRAS: pack(extras)}
        marks.move_masks(plain, found, dict.fromkeys(declared, ""))
        return found

    def _declared_in(self, extras: dict[str, Any]) -> list[str]:
        return [at for at in extras if at in self._stored_names or at in self._other_names]

    def undeclared_extras(self, plain: dict[str, Any]) -> bytes:
        """Return the extras of `plain` that this class does not read as its fields, encoded."""
        return marks.content_of(self.with_declared_extras(plain), EXTRAS)

    def _unknown_in(self, plain: dict[str, Any], is_listed: bool = True) -> list[str]:
        """Return the keys that this class lacks. `is_listed` includes the ignorable ones."""
        listed = plain.get(DEFAULTS)
        ignored = listed if isinstance(listed, list | tuple) and not is_listed else ()
        unknown = plain.keys() - self._stored_names - RESERVED_KEYS
        return [at for at in plain if at in unknown and at not in ignored] if unknown else []

    def _carry_unknown(self, made: object, plain: dict[str, Any]) -> None:
        names = [at for at in self._unknown_in(plain) if at not in self.described.discriminator]
        fields = {at: plain[at] for at in names}
        if EXTRAS in plain and not self.allows_extras:
            fields[EXTRAS] = plain[EXTRAS]
        if absent := {at for at in self._stored_names - {*plain} if marks.READ + at not in plain}:
            known = CARRIED_FIELDS.absent
            known[self.cls] = known.get(self.cls, frozenset()) | absent
        if fields:
            unset = [at for at in marks.names_in(plain, UNSET_FIELDS) if at in fields]
            self._carry(made, Carried(fields, unset))

    def _carry_returned(self, made: object, plain: dict[str, Any]) -> None:
        """Let an argument keep the unknown fields that its caller has received with it."""
        if names := [at for at in marks.names_in(plain, CARRIED) if at not in self._stored_names]:
            unset = [at for at in marks.names_in(plain, UNSET_FIELDS) if at in names]
            self._carry(made, Carried({at: marks.as_stored(plain[at]) for at in names}, unset))

    def carry_newer(self, record: object, plain: dict[str, Any]) -> None:
        """Let a record that a command has read from `plain` carry the fields of newer releases."""
        fields = {at: each for at, each in plain.items() if at in self.newer}
        unset = [at for at in marks.names_in(plain, UNSET_FIELDS) if at in fields]
        self._carry(record, Carried(fields, unset))

    def _with_job_names(self, plain: dict[str, Any], names: JobNames) -> dict[str, Any]:
        """Return a job's record with this code's names for its fields."""
        if not (unknown := self._unknown_in(plain)):
            return plain
        absent = self._stored_names - plain.keys()
        own = {at: it for at in unknown for it in names.names_of(self.cls, at) if it in absent}
        found = {own.get(at, at): each for at, each in plain.items()}
        if own:
            marks.move_masks(plain, found, own)
        self._check_not_renamed(found, names)
        return found

    def _check_not_renamed(self, plain: dict[str, Any], names: JobNames) -> None:
        unknown = {it for it in self._unknown_in(plain) if not names.is_retired(self.cls, it)}
        unknown -= {*self.described.discriminator}
        absent = (it.name for it in self.slots if not (it.stored_name in plain or it.may_be_absent))
        missing = [each for each in absent if not names.is_retired(self.cls, each)]
        if unknown and missing:
            name = min(map(str, unknown))[:100]
            raise ValueTypeError(
                f"it has {name} and lacks {missing[0]}, which may be one field under two names",
                f"give {self.cls.__name__} both fields until such jobs are done. A Durable class "
                "can instead name it in `renamed`, or the deleted one in `retired`",
            )

    def _with_stored_names(self, plain: Any, how: Loading) -> Any:
        if type(plain) in (list, tuple) and self.described.style == "tuple":
            if len(plain) <= len(self.slots):
                return dict(zip((each.stored_name for each in self.slots), plain, strict=False))
        elif type(plain) is dict and (how.is_json or not plain.keys() <= self._stored_names):
            names = self._other_names | self._present_names if how.is_json else self._other_names
            found: dict[Any, Any] = {names.get(at, at): each for at, each in plain.items()}
            if len(found) < len(plain):
                raise ValueTypeError("a field is given under two names")
            if found.keys() != plain.keys():
                marks.move_masks(plain, found, names)
            return found
        return plain

    def _fill_in(self, values: dict[str, Any], slot: Slot, how: Loading) -> None:
        """Add the value of a field that the plain form lacks."""
        attribute = self.described.attributes[slot.name]
        if how.is_input and not attribute.is_required:
            return
        if slot.may_be_absent:
            values[slot.name] = UNSET
        elif not how.is_input and (content := self.first_defaults.get(slot.stored_name)):
            values[slot.name] = slot.converter.load(unpack(content), how)
        elif attribute.default is not None:
            values[slot.name] = attribute.default()
        else:
            raise ValueTypeError("it is missing")

    # From a caller's input.

    def _constructed(self, values: dict[str, Any], plain: dict[str, Any], how: Loading) -> Any:
        """Make an argument with its validators, which change no value that has passed them."""
        is_converted = False
        carried: list[str] = []
        if not self._stored_names.issuperset(plain):
            values |= self._extras_given(plain, how)
            is_converted = bool(marks.content_of(plain, CONVERTED))
            carried = [at for at in marks.names_in(plain, CARRIED) if at in self._stored_names]
        try:
            made = self._checked(values, plain, is_converted or bool(carried) or how.keeps_given)
        except Exception as error:
            if how.retired is None:
                # The text may quote values, but only those that its reader has given.
                text = " ".join(str(error.args[0] if error.args else error).split())[:500]
                remedy = _CONVERT_LATER if is_converted else ""
                raise ValueTypeError(f"{type(error).__name__}: {text}", remedy) from error
            made = self._unvalidated(values, plain)
        if is_converted:
            # A validator may have changed a part of `values` in place.
            return self.load(plain, UNMARKED)
        if self._is_dict or not (carried or how.keeps_given):
            return made
        found = {each.name: getattr(made, each.name, UNSET) for each in self.slots}
        kept = found | {at: values[at] for at in found if at in values and how.keeps_given}
        for each in self.slots:
            if each.stored_name in carried:
                kept[each.name] = each.converter.load(plain[each.stored_name], READING)
        return made if kept == found else self._with_values(made, kept)

    def _extras_given(self, plain: dict[str, Any], how: Loading) -> dict[str, Any]:
        """Return the extra fields of an argument; raise `ValueTypeError` for other keys."""
        given = {at: plain[at] for at in self._unknown_in(plain, is_listed=False)}
        if EXTRAS in plain and (self.allows_extras or EXTRAS not in plain.get(DEFAULTS, ())):
            given |= marks.extras_in(plain)
        extras = {}
        for name, each in given.items():
            if self.described.discriminator.get(name, UNSET) == each:
                continue
            if self._is_extra(name):
                extras[name] = each
                continue
            self._check_replaced(name, how)
            if not any(f"{it}.{name}" in how.deleted for it in self.head().classes):
                self._check_retired(str(name)[:100], how.retired)
        return extras

    def _check_replaced(self, name: object, how: Loading) -> None:
        if any(f"{it}.{name}" in how.replaced for it in (self.tag, *self.head().classes)):
            problem = f"{self.cls.__name__} has no field {name} since a migration"
            raise ValueTypeError(problem, "deploy this caller")

    def _is_extra(self, name: object) -> bool:
        return False

    def _checked(self, values: dict[str, Any], plain: dict[str, Any], is_parsed: bool) -> Any:
        try:
            return self._validated(values, plain)
        except Exception as error:
            if not is_parsed:
                raise
            self._check_converted(values, plain, error)
        return self._unvalidated(values, plain)

    def _validated(self, values: dict[str, Any], plain: dict[str, Any]) -> Any:
        return self.described.construct(values)

    def _check_converted(
        self, values: dict[str, Any], plain: dict[str, Any], error: Exception
    ) -> None:
        """Raise, unless `error` came only from a parser that was given its own result."""
        raise error

    def _with_values(self, made: Any, values: dict[str, Any]) -> Any:
        return self.described.restore(values)

    def _check_retired(self, name: str, retired: Collection[str] | None) -> None:
        """Raise `ValueTypeError` for an unknown field, unless it is among the `retired` ones."""
        problem, classes = f"{self.cls.__name__} has no field {name}", self.head().classes
        if retired is None:
            raise ValueTypeError(problem)
        if not any(f"{each}.{name}" in retired for each in classes):
            keyword = f"retired=['{classes[0]}.{name}']"
            raise ValueTypeError(
                problem, f"if it is not needed again, write {keyword} in the class statement"
            )

    def _unvalidated(self, values: dict[str, Any], plain: dict[str, Any]) -> Any:
        """Make an argument without its validators."""
        for slot in self.slots:
            if slot.name not in values:
                self._fill_in(values, slot, READING)
        return self.described.restore(values)

    # Recorded types.

    def head(self) -> TypeSpec:
        """See `Converter`."""
        bases = (each for each in self.cls.__mro__ if each.__module__ != "builtins")
        return TypeSpec("record", name=self.tag, classes=tuple(dict.fromkeys(map(name_of, bases))))

    def spec(self, within: tuple[Converter, ...] = ()) -> TypeSpec:
        """See `Converter`."""
        if self in within:
            return msgspec.structs.replace(self.head(), back=self._level + 1)
        fields = {}
        for name, stored_name, converter, may_be_absent in self.slots:
            attribute = self.described.attributes[name]
            default = b"" if may_be_absent else _constant_default(attribute, converter)
            spec = converter.spec((*within, self))
            names = tuple(dict.fromkeys((attribute.encoded_name or name, name)))
            fields[stored_name] = Part(spec, may_be_absent or bool(default), default, names)
        return msgspec.structs.replace(self.head(), fields=fields)

    def adopt(self, recorded: TypeSpec, release: Release) -> None:
        """See `Converter`."""
        if recorded.back:
            return
        fields, self.recorded_tag = recorded.fields, recorded.tag
        self.first_defaults = {name: each.default for name, each in fields.items()}
        self.foreign = {name: it for name, it in fields.items() if name not in self._stored_names}
        classes = self.head().classes
        self.newer = {
            at for at, it in self.foreign.items() if not release.has_deleted(it, at, classes)
        }
        self.deleted = [
            at
            for at, it in self.foreign.items()
            if at not in self.newer and not it.is_among(release.retired, at, classes)
        ]
        deleted = (it for at in self.foreign.keys() - self.newer for it in (at, *fields[at].names))
        release.deleted |= {f"{classes[0]}.{each}" for each in deleted}
        if recorded.extras and not self.allows_extras:
            self.foreign[EXTRAS] = Part(TypeSpec("bytes"), optional=True)
        release.lacks_fields |= bool(self.foreign)
        for each in self.slots:
            if each.stored_name in fields:
                each.converter.learn(fields[each.stored_name].spec, release)


def name_of(cls: type) -> str:
    """Return the name of a class, without the type arguments that pydantic adds to it."""
    return cls.__name__.partition("[")[0]


def duplicate(path: str, name: str) -> ValueTypeError:
    """Return the error for a new field with the name under which a renamed one is stored."""
    return ValueTypeError(
        f"another field is stored under the name {name}",
        f"give this one a stored name of its own, with renamed={{'{path}': '{name}_2'}}",
    )


def _item(value: dict[str, Any], name: str, default: object) -> Any:
    return value.get(name, default)


def _is_constant(attribute: Attribute) -> bool:
    """Return whether a default may be the same at each call.

    Two calls of a clock can agree, so a function that makes a scalar must be known as constant.
    """
    if (factory := attribute.factory) is None or isinstance(factory, type):
        return True
    if not isinstance(factory(), NATIVE + TEXTS):
        return True
    names = outer_names(factory)
    return names is not None and names <= _CONSTANT_MAKERS


def _constant_default(attribute: Attribute, converter: Converter) -> bytes:
    """Return the encoded default of a field, or nothing if that varies or cannot be stored."""
    with suppress(Exception):
        if (default := attribute.default) is not None and _is_constant(attribute):
            first, second = (pack(converter.dump(default(), Dumping(), None)) for _ in range(2))
            return first if first == second else b""
    return b""
