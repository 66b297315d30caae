"""The members of enums within former rows.

A member arrives as this code's member if that behaves as the former one did. Otherwise the former
enum is rebuilt from its recorded names and values, and its member arrives as a `FormerMember`. In
a comparison, a member of any enum means the former member of its name, as the same source did in
the previous release.

After a renumbering, a plain number could be meant as a former value or as a new one, since
`Priority.HIGH.value` is the new one. So a former member then refuses to give its value.
"""

from __future__ import annotations

import enum
import operator
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, reduce
from typing import Any, Final, NoReturn

from raft.errors import CommandError
from raft.objects.durable.migrations.former_values import refuse
from raft.objects.durable.migrations.present_code import PresentCode
from raft.objects.durable.reader.look_ups import searched_keys
from raft.objects.durable.schema.styles import ENUM_BASES, choice_of, style_of
from raft.objects.durable.values.converters import READING, Converter, Dumping, FormerValue
from raft.objects.durable.values.scalars import Choice
from raft.objects.durable.values.specs import TypeSpec, ValueTypeError
from raft.objects.table import MISSING

_DATA_TYPES: Final = (str, int, float)


class FormerEnum:
    """One recorded enum, as a migration sees it.

    Attributes:
        own: this code's enum of that name, or None.
        is_known: whether the recorded facts say how its members have behaved.
        is_data: whether its members were numbers or strings.
        has_moved: whether a stored value may compare otherwise with the members of `own` than it
            did with the former members.
    """

    def __init__(self, spec: TypeSpec, code: PresentCode) -> None:
        self.spec, self._code, style = spec, code, spec.style
        self.name = style.name if style else str(spec)
        self.own: Any = code.enums.get(spec.name) or code.enums.get(self.name)
        self._choice = choice_of(self.own) if self.own else None
        own_style = style_of(self._choice) if self._choice else None
        self._style = style = style or own_style
        self.base = style.base if style else "Flag" if spec.kind == "flag" else "Enum"
        self.is_known = style is not None and not style.is_custom and self.base != "by name"
        own = self._choice.head().members if self._choice else {}
        self.own_values: dict[str, Any] = own
        self.is_renumbered = any(own.get(at, it) != it for at, it in spec.members.items())
        self.is_data = self.base not in ("Enum", "Flag", "by name")
        is_rebased = self.own is not None and issubclass(self.own, _DATA_TYPES) != self.is_data
        self.has_moved = self.is_renumbered or is_rebased
        self.remedy = "use its `name`" + ", or its stored `value`" * (not self.is_renumbered)
        self._has_own_style = style is not None and style == own_style
        self._choices: dict[str, Choice] = {}
        self._members: dict[tuple[type, Any], Any] = {}

    @cached_property
    def _kept(self) -> set[str]:
        """The names of the members that can be given as this code's members."""
        if self._choice is None or not self._has_own_style:
            return set()
        former, own = self.spec.members, self.own_values
        # After a renumbering, even a member that has kept its value has another place in the order.
        if self.is_renumbered:
            return set()
        copies = (it for it in self._code.named_enums if it is not self.own)
        if own != former and any(choice_of(it).head().members == former for it in copies):
            return set()
        return {name for name in former if name in own and self.own[name].name in former}

    @cached_property
    def cls(self) -> Any:
        """The former enum, without its methods."""
        base = ENUM_BASES.get(self.base, enum.Enum)
        mixin = base if base in _DATA_TYPES else None
        make: Any = enum.Enum if mixin else base
        options = {"boundary": enum.KEEP} if self.spec.kind == "flag" else {}
        return make(self.name, self.spec.members, type=mixin, **options)

    def choice_for(self, make: Any, spec: TypeSpec) -> Choice:
        """Return a converter for the enum of a key."""
        if spec.name not in self._choices:
            self._choices[spec.name] = choice_of(make(str(spec), spec.members))
        return self._choices[spec.name]

    def member(self, plain: Any) -> Any:
        """Return what a migration gets for a stored value."""
        if (key := (type(plain), plain)) not in self._members:
            self._members[key] = self._new_member(plain)
        return self._members[key]

    def value(self, plain: Any) -> Any:
        """Do what `member` does, for a model that held the values of its enums."""
        if self.base == "by name":
            return self.member(plain).value
        if self.has_moved and (self.spec.kind == "flag" or plain in self.spec.members.values()):
            return MovedValue(self, self.cls(plain))
        return plain

    def _new_member(self, plain: Any) -> Any:
        former, is_flag = self.spec.members, self.spec.kind == "flag"
        names = [name for name, each in former.items() if each == plain]
        if is_flag and self._kept and self.own.__members__.keys() == former.keys():
            return self.own(plain)
        if not is_flag and names and names[0] in self._kept:
            return self.own[names[0]]
        if not (names or is_flag):
            # Another release has stored it, such as this one with `keep_serving`.
            with suppress(ValueTypeError):
                return self._choice.load(plain, READING) if self._choice else plain
            return plain
        found = FormerMember(self, self.cls(plain))
        if (function := self._code.identity_test) and self.counterparts(found):
            refuse(
                f"{function}() compares with `is`, which is false for a former member of "
                f"{self.name}, because that enum has changed; compare members with == or !="
            )
        return found

    def check_values(self) -> None:
        """Refuse the use of a former value that could be taken for a new one."""
        if self.is_renumbered:
            refuse(
                f"the values of {self.name} have changed, so the value of a former member could be "
                f"taken for another member; compare the member itself with members of {self.name}, "
                f"or use its `name`, as in {self.name}[member.name]"
            )

    def counterparts(self, member: FormerMember) -> list[Any]:
        """Return the members of the migration's enums that may be meant to equal `member`."""
        found = []
        for cls in {*self._code.named_enums, self.own} - {None}:
            for each in {*cls.__members__.values(), *self._same_flags(cls, member)}:
                try:
                    found += [each] if member == each else []
                except CommandError:
                    found.append(each)
        return found

    def _same_flags(self, cls: Any, member: FormerMember) -> list[Any]:
        with suppress(KeyError, TypeError):
            if self.spec.kind == "flag" and issubclass(cls, enum.Flag):
                return [reduce(operator.or_, (cls[it.name] for it in member._raft_real), cls(0))]
        return []

    def meant_by(self, other: Any) -> Any:
        """Return the rebuilt member that a member of any enum means, or None."""
        former, names = self.cls.__members__, type(other).__members__
        for name in former:
            if names.get(name) is other:
                return former[name]
        if isinstance(other, enum.Flag) and self.spec.kind == "flag":
            parts = [former.get(each.name) for each in other]
            return None if None in parts else reduce(operator.or_, parts, self.cls(0))
        # A text that stays is the same member under a new name. A number may have been reused.
        renamed = (it for name, it in former.items() if name not in names)
        return next(
            (it for it in renamed if type(it.value) is str and it.value == other.value), None
        )


class FormerMember(FormerValue):
    """A member of an enum that this code has changed or lacks."""

    __slots__ = ("_raft_enum", "_raft_hash", "_raft_real")

    def __init__(self, former: FormerEnum, real: Any) -> None:
        self._raft_enum, self._raft_real = former, real
        self._raft_hash: int | None = None

    def _raft_plain(self, converter: Converter) -> Any:
        real = self._raft_real
        for each in converter.items if converter.kind == "union" else (converter,):
            if isinstance(each, Choice) and (cls := each.enum_class) is not None:
                own = [*cls.__members__.values(), *self._raft_enum._same_flags(cls, self)]
                for member in own:
                    if self._raft_enum.meant_by(member) is real:
                        return converter.dump(member, Dumping(), None)
                raise ValueTypeError(
                    f"{cls.__name__} has no member {real.name}", "give one of its members"
                )
        if not isinstance(real, _DATA_TYPES):
            problem = f"expected {converter.head()}, got a former {type(real).__name__}"
            raise ValueTypeError(problem, self._raft_enum.remedy)
        return converter.dump(self._raft_real.value, Dumping(), None)

    def _raft_key(self, spec: TypeSpec) -> Any:
        if not spec.members:
            return self._raft_real
        make: Any = enum.Flag if spec.kind == "flag" else enum.Enum
        return self._raft_plain(self._raft_enum.choice_for(make, spec))

    def _raft_known(self) -> Any:
        if not (former := self._raft_enum).is_known:
            refuse(f"the class of the former member {self._raft_real} is gone; {former.remedy}")
        return self._raft_real

    @property
    def _raft_was_value(self) -> bool:
        """Whether it has acted as its value in the migrations of txraft 0.11, but not in commands.

        That holds for a member that this code lacks, unless it was a number or a string anyway.
        """
        former = self._raft_enum
        is_kept = self._raft_real.name in former.own_values
        return not (former.is_data or is_kept or (former.own and former.spec.kind == "flag"))

    def _raft_refuse_as_value(self, what: str) -> None:
        if self._raft_was_value:
            refuse(
                f"this code lacks the member {self._raft_real}, so {what} is ambiguous; "
                + self._raft_enum.remedy
            )

    def _raft_data(self) -> Any:
        """Return the rebuilt member for a use in which it may act as its number or its text."""
        if isinstance(self._raft_real, _DATA_TYPES):
            self._raft_enum.check_values()
        return self._raft_known()

    def _raft_operand(self, other: Any) -> Any:
        if type(other) is FormerMember:
            other = other._raft_real
        if not issubclass(type(other), enum.Enum):
            return other
        if (found := self._raft_enum.meant_by(other)) is None:
            refuse(
                f"{self._raft_enum.name} had no member {other.name}, so its relation to the former "
                f"member {self._raft_real.name} is unknown; {self._raft_enum.remedy}"
            )
        return found

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """This code's enum, so that `isinstance` gives what it gave."""
        own, real = self._raft_enum.own, self._raft_real
        if own and any(issubclass(own, it) != isinstance(real, it) for it in _DATA_TYPES):
            refuse(
                f"the base class of {own.__name__} has changed; for a former member, "
                + self._raft_enum.remedy
            )
        return own or type(real)

    def __getattr__(self, name: str) -> Any:
        former = self._raft_enum
        if name == "value" and former.base == "by name":
            refuse(f"only the names of the members of {former.name} are stored; use `name`")
        if name == "value":
            former.check_values()
        if name in ("name", "value"):
            return getattr(self._raft_real, name)
        if name.startswith("__"):
            raise AttributeError(name)
        if name.startswith("_") or not hasattr(self._raft_real, name):
            refuse(f"{former.name} has changed, so a former member has no {name}; {former.remedy}")
        return getattr(self._raft_data(), name)

    def __eq__(self, other: Any, /) -> Any:
        real = self._raft_real
        other = other._raft_real if type(other) is FormerMember else other
        if issubclass(type(other), enum.Enum):
            is_unrelated = self._raft_enum.meant_by(other) is None and other.value != real.value
            return not is_unrelated and real is self._raft_operand(other)
        new = self._raft_enum.own_values.get(real.name, MISSING)
        if self._raft_enum.is_renumbered and (other == new) != (other == real.value):
            self._raft_data()
        if other == real.value:
            self._raft_refuse_as_value("a comparison with its value")
        # Without a style, it is unknown whether the member has equalled its value.
        return other == real.value and self._raft_known() == other

    def __hash__(self) -> int:
        if self._raft_hash is None:
            former, real = self._raft_enum, self._raft_real
            counterparts = former.counterparts(self)
            if any(hash(each) != hash(real) for each in counterparts):
                # Among new members alone, the hash of the new member finds the right key or none.
                keys, name = searched_keys(sys._getframe(1)), real.name
                is_by_member = keys and all(type(it) is former.own for it in keys)
                if is_by_member and name in former.own_values:
                    return hash(former.own[name])
                refuse(
                    f"{former.name} has changed, so a look-up of its former member {name} could "
                    f"find another member or none; {former.remedy}"
                )
            # A look-up among values must reach `__eq__`, which refuses it.
            is_by_value = self._raft_was_value and not counterparts
            self._raft_hash = hash(real.value if is_by_value else real)
        return self._raft_hash

    def __deepcopy__(self, _: object = None) -> FormerMember:
        return self

    __copy__ = __deepcopy__


def _delegate(function: Callable[..., Any], is_reflected: bool = False) -> Callable[..., Any]:
    def method(self: FormerMember, *others: Any) -> Any:
        if function in (str, format):
            self._raft_refuse_as_value("its text")
        operands = [*map(self._raft_operand, others)]
        is_among_members = operands and all(isinstance(it, enum.Enum) for it in operands)
        is_harmless = is_among_members or function in (bool, repr, len, operator.invert)
        real = self._raft_known() if is_harmless else self._raft_data()
        given = [real, *operands]
        found = function(*given[:: -1 if is_reflected else 1])
        return self._raft_enum.member(found.value) if type(found) is type(real) else found

    return method


for _name in "add sub mul truediv floordiv mod pow and or xor lshift rshift".split():
    setattr(FormerMember, f"__{_name}__", _delegate(vars(operator)[f"__{_name}__"]))
    setattr(FormerMember, f"__r{_name}__", _delegate(vars(operator)[f"__{_name}__"], True))
for _name in "lt le gt ge neg abs invert index contains getitem".split():
    setattr(FormerMember, f"__{_name}__", _delegate(vars(operator)[f"__{_name}__"]))
for _function in str, repr, format, bool, int, float, len, round:
    setattr(FormerMember, f"__{_function.__name__}__", _delegate(_function))


def _parts(self: FormerMember) -> Any:
    is_flag = isinstance(self._raft_real, enum.Flag)
    real = self._raft_known() if is_flag else self._raft_data()
    return map(self._raft_enum.member, [it.value for it in real]) if is_flag else iter(real)


FormerMember.__iter__ = _parts  # type: ignore[attr-defined]


class MovedValue(FormerMember):
    """The value of a member, as pydantic's `use_enum_values` gave it, if the enum `has_moved`.

    The plain value would equal the wrong member, or none. This one has the member's `name`, can be
    stored, and answers `==`. It refuses all else.
    """

    __slots__ = ()

    def _raft_known(self) -> NoReturn:
        name = self._raft_enum.name
        refuse(
            f"the values or the base class of {name} have changed, so a value that a model has "
            f"kept with use_enum_values is ambiguous; write {name}[value.name] to get its member"
        )

    def __eq__(self, other: Any, /) -> Any:
        former, real = self._raft_enum, self._raft_real
        if issubclass(type(other), enum.Enum):
            return super().__eq__(other) if former.is_data else self._raft_known()
        if (other == former.own_values.get(real.name, real.value)) != (other == real.value):
            self._raft_known()
        return other == real.value

    __hash__ = _raft_data = _raft_known
    _raft_was_value = False
    __class__ = property(_raft_known)
