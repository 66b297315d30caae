"""All that txraft knows of pydantic, which it never imports unless the application has."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime
from functools import cached_property, partial
from typing import Annotated, Any, Final, NamedTuple

BOOKKEEPING: Final = ("__pydantic_initialised__", "_sa_instance_state")
"""Attributes that pydantic and SQLModel put into a record."""

_SET_FIELDS: Final = "__pydantic_fields_set__"
_EXTRAS: Final = "__pydantic_extra__"
_PRIVATE: Final = "__pydantic_private__"
_SCALARS: Final[dict[str, type]] = {
    "EmailStr": str,
    "Json": object,
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    **{f"{each}Datetime": datetime for each in ("Aware", "Naive", "Past", "Future")},
}
"""Classes that only stand for validators, which must not run when a row is read."""
_CONSTRAINTS: Final = frozenset(
    {"BaseMetadata", "GroupedMetadata", "AfterValidator", "UuidVersion"}
)
_CHANGING_OPTIONS: Final = """custom_init post_init to_lower to_upper strip_whitespace str_to_lower
    str_to_upper str_strip_whitespace""".split()
_ANY: Final = {"type": "any"}
_set: Final = object.__setattr__


class FieldFacts(NamedTuple):
    """A field of a model or of a pydantic dataclass; see `Attribute`."""

    default: Callable[[], Any] | None
    factory: Any
    is_required: bool
    aliases: tuple[str, ...]


def is_model(cls: type) -> bool:
    """Return whether `cls` is a pydantic model."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and issubclass(cls, pydantic.BaseModel)


def validates_fields(cls: type) -> bool:
    """Return whether `cls` is a model or a pydantic dataclass."""
    return hasattr(cls, "__pydantic_fields__")


def is_own_type(cls: type) -> bool:
    """Return whether pydantic, or one of its extensions, defines `cls`."""
    return cls.__module__.startswith("pydantic")


def stored_class(cls: type) -> type:
    """Return the class of the values of an annotation such as `EmailStr`, or else `cls`."""
    return _SCALARS.get(cls.__name__, cls) if is_own_type(cls) else cls


def facts_of(info: Any) -> FieldFacts | None:
    """Describe a `Field(...)`, or return None for any other object."""
    if not hasattr(info, "default_factory_takes_validated_data"):
        return None
    aliases = tuple(each for each in (info.alias, info.validation_alias) if type(each) is str)
    if info.is_required():
        return FieldFacts(None, None, True, aliases)
    default = partial(info.get_default, call_default_factory=True)
    needs_others = info.default_factory_takes_validated_data
    return FieldFacts(None if needs_others else default, info.default_factory, False, aliases)


def constraints_among(notes: Iterable[Any]) -> Iterator[object]:
    """Yield the notes of an `Annotated` that check a value. Its parsers are not among them."""
    for each in notes:
        if facts_of(each) is not None:
            yield from constraints_among(each.metadata)
        elif not _CONSTRAINTS.isdisjoint(base.__name__ for base in type(each).__mro__):
            yield each


class Adapter:
    """pydantic's conversions for one annotation. It raises an exception if there are none."""

    def __init__(self, hint: Any, *constraints: object) -> None:
        whole = Annotated[(hint, *constraints)] if constraints else hint
        self._adapter = sys.modules["pydantic"].TypeAdapter(whole)

    def validated(self, given: object) -> Any:
        """Return the value for `given`; raise ValueError with pydantic's reason."""
        try:
            return self._adapter.validate_python(given)
        except sys.modules["pydantic"].ValidationError as error:
            raise ValueError(error.errors()[0]["msg"]) from None

    def as_json(self, value: object) -> object:
        """Return the plain form that JSON would have, or the content of a secret."""
        if hasattr(value, "get_secret_value"):
            return value.get_secret_value()
        return self._adapter.dump_python(value, mode="json", warnings=False)


class _SetFields(set[str]):
    """The names of a model's set fields. A copy of the model has its attributes too."""

    attached: object
    loaded: Collection[str]

    def __repr__(self) -> str:
        return repr(set(self))


class Model:
    """A class of models. It raises NameError if an annotation cannot be resolved.

    Attributes:
        hidden: the attributes of an instance that are part of its value, besides its fields.
        has_hook: whether it has `model_post_init`, or private attributes, which that sets.
        uses_enum_values: whether validation replaces the members of enums by their values.
    """

    def __init__(self, cls: Any) -> None:
        if cls is sys.modules["pydantic"].BaseModel:
            # It lacks the attributes of its subclasses, and has no instances of its own.
            cls = sys.modules["pydantic"].create_model("BaseModel")
        if not cls.__pydantic_complete__:
            cls.model_rebuild()
        self._class = cls
        self.fields: dict[str, Any] = {at: facts_of(it) for at, it in cls.model_fields.items()}
        self.origin: type = cls.__pydantic_generic_metadata__["origin"] or cls
        self.is_frozen = bool(cls.model_config.get("frozen"))
        self.allows_extras = cls.model_config.get("extra") == "allow"
        self.uses_enum_values = bool(cls.model_config.get("use_enum_values"))
        self.has_hook = bool(cls.__pydantic_post_init__)
        self.private_names = frozenset(cls.__private_attributes__)
        self.hidden = (_SET_FIELDS, _EXTRAS) if self.allows_extras else (_SET_FIELDS,)
        self._is_root = cls.__pydantic_root_model__
        self._table = vars(cls).get("_sa_class_manager")

    def annotation_of(self, name: str) -> Any:
        """Return the type of a field, without its constraints."""
        return self._class.model_fields[name].annotation

    def default_of(self, name: str, values: dict[str, Any]) -> object:
        """Return the default of a field, which may depend on the `values` of earlier ones."""
        info = self._class.model_fields[name]
        return info.get_default(call_default_factory=True, validated_data=values)

    def restore(
        self, values: dict[str, Any], given: set[str] | None = None, extras: Any = None
    ) -> Any:
        """Make an instance without running any code of the class. `given` are its set fields."""
        if self._table is None:
            made = object.__new__(self._class)
            _set(made, "__dict__", values)
        else:
            self._table.registry.configure(cascade=True)
            made = self._table.new_instance()
            vars(made).update(values)
        _set(made, _SET_FIELDS, set(values) if given is None else given)
        if not self._is_root:
            _set(made, _EXTRAS, extras or {} if self.allows_extras else None)
            _set(made, _PRIVATE, None)
        return made

    def run_hook(self, instance: Any) -> None:
        """Set the private attributes, and call `model_post_init`."""
        instance.model_post_init(None)

    @cached_property
    def construct(self) -> Callable[[dict[str, Any]], Any]:
        """Makes an instance from values by the names of their fields, with all validators."""
        cls = self._class
        if self._is_root:
            return lambda values: cls(**values)
        with suppress(TypeError):
            inspect.signature(cls.model_validate).bind({}, by_alias=False, by_name=True)
            return partial(cls.model_validate, by_alias=False, by_name=True)
        # SQLModel overrides it, and validates a class that is a table only there.
        if self._table is not None:
            return partial(cls.model_validate)
        return partial(cls.__pydantic_validator__.validate_python, by_alias=False, by_name=True)

    def check_parsed(self, instance: Any, values: dict[str, Any]) -> None:
        """Run the validators, except for those that expect input of another form than `values`."""
        given = values.get("root") if self._is_root else values
        self._checker.validate_python(given, by_alias=False, by_name=True)
        for each in self._class.__pydantic_decorators__.model_validators.values():
            if each.info.mode == "after" and len(inspect.signature(each.func).parameters) == 1:
                each.func(instance)
        if self.has_hook:
            self.run_hook(instance)

    @cached_property
    def _checker(self) -> Any:
        schema = whole = self._class.__pydantic_core_schema__
        definitions = {each["ref"]: each for each in whole.get("definitions", ())}
        while schema["type"] != "model":
            schema = (
                definitions[schema["schema_ref"]] if "schema_ref" in schema else schema["schema"]
            )
        fields = _without_parsers(schema["schema"])
        named = [_without_parsers(each) | {"ref": at} for at, each in definitions.items()]
        both = {"type": "definitions", "schema": fields, "definitions": named}
        return sys.modules["pydantic_core"].SchemaValidator(both, schema.get("config"))


def changes_values(cls: Any) -> bool:
    """Return whether the constructor of a model or dataclass may change valid values."""
    return _changes_values(cls.__pydantic_core_schema__)


def _changes_values(schema: Any) -> bool:
    if type(schema) is not dict:
        return type(schema) in (list, tuple) and any(map(_changes_values, schema))
    if type(kind := schema.get("type")) is not str and "title" not in schema:
        # Its keys are the names of fields.
        return any(map(_changes_values, schema.values()))
    if kind == "json" or any(map(schema.get, _CHANGING_OPTIONS)):
        return True
    if schema.get("extra_fields_behavior") == "allow":
        return True
    if callable(function := schema.get("function")):
        # pydantic builds paths and URLs with functions of its own, which leave those as they are.
        module = getattr(getattr(function, "func", function), "__module__", None) or ""
        return not module.startswith("pydantic") or _is_decoder(function)
    skipped = "default", "metadata", "serialization"
    return any(_changes_values(each) for at, each in schema.items() if at not in skipped)


def _is_decoder(function: object) -> bool:
    return type(getattr(function, "__self__", None)).__name__ in ("EncodedBytes", "EncodedStr")


def _without_parsers(schema: Any) -> Any:
    """Return a core schema that checks values which are already parsed."""
    if type(schema) in (list, tuple):
        return type(schema)(map(_without_parsers, schema))
    if type(schema) is not dict:
        return schema
    if type(kind := schema.get("type")) is not str:
        return {name: _without_parsers(each) for name, each in schema.items()}
    if kind in ("function-before", "json"):
        return _without_parsers(schema.get("schema", _ANY))
    is_decoder = _is_decoder(schema.get("function", {}).get("function"))
    # The records within a model are checked by themselves.
    if is_decoder or kind in ("function-plain", "function-wrap", "model", "dataclass"):
        return _ANY
    kept = ("default", "function", "metadata", "serialization")
    return {at: each if at in kept else _without_parsers(each) for at, each in schema.items()}


def set_fields(instance: Any) -> set[str]:
    """Return the names of a model's fields that were given or assigned, as its own set."""
    found: set[str] = instance.__pydantic_fields_set__
    return found


def extras_of(instance: object) -> dict[str, Any]:
    """Return a model's extra fields."""
    return getattr(instance, _EXTRAS, None) or {}


def private_values(instance: object) -> dict[str, Any]:
    """Return a model's private attributes."""
    return getattr(instance, _PRIVATE, None) or {}


def attach(instance: object, value: object) -> None:
    """Keep `value` with a model and its copies, without changing what it equals."""
    _with_attributes(instance).attached = value


def attached(instance: object) -> Any:
    """Return what `attach` has kept, or None."""
    return getattr(set_fields(instance), "attached", None)


def note_loaded(instance: object, names: Collection[str]) -> None:
    """Keep the unset fields whose values came from a node with a model and its copies."""
    _with_attributes(instance).loaded = names


def loaded_fields(instance: object) -> Collection[str]:
    """Return the names that `note_loaded` has kept."""
    return getattr(set_fields(instance), "loaded", ())


def _with_attributes(instance: object) -> _SetFields:
    """Give a model a new set, because pydantic lets two models share one."""
    names = _SetFields(former := set_fields(instance))
    if type(former) is _SetFields:
        vars(names).update(vars(former))
    _set(instance, _SET_FIELDS, names)
    return names
