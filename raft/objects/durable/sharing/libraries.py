"""What is known about the objects and functions of libraries, whose source is not searched."""

from __future__ import annotations

import ast
import enum
import os
import re
import sys
import types
from collections import Counter, OrderedDict
from collections.abc import Iterable
from datetime import date, time, timedelta, tzinfo
from decimal import DecimalTuple
from functools import cache
from logging import Logger, LoggerAdapter
from numbers import Number
from operator import itemgetter
from pathlib import PurePosixPath
from types import MappingProxyType, NoneType, UnionType
from typing import Any, Final, get_origin

from raft.objects.durable.reader.source import Source, last_name


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_STATELESS: Final = _words(
    """abc array attr attrs base64 binascii bisect blake2 builtins calendar cmath collections
    contextlib copy csv dataclasses datetime dateutil decimal difflib enum fnmatch fractions
    functools graphlib gzip.compress gzip.decompress hashlib heapq hmac html io.BytesIO io.StringIO
    ipaddress itertools json logging math msgspec numbers operator orjson os.getenv
    email.utils pathlib.PurePath pathlib.PurePosixPath
    posixpath pprint pydantic pydantic_core pydantic_settings pytz raft.errors raft.objects
    random.Random re reprlib statistics string struct textwrap time types typing typing_extensions
    io._BufferedIOBase io._IOBase io._TextIOBase unicodedata urllib.parse uuid xml.etree
    thread.get_ident threading.current_thread threading.main_thread zlib zoneinfo"""
)
"""The modules and names that change nothing but their arguments, apart from `_STATEFUL`."""
_STATEFUL: Final = _words(
    """__import__ chdir eval exec getcontext globals locals open redirect_stderr redirect_stdout
    setcontext setfirstweekday tzset"""
)
_PLAIN_BASES: Final = _words(
    """abc argparse.Namespace argparse._AttributeHolder builtins.bytes builtins.float builtins.int
    builtins.object builtins.str builtins.tuple collections.abc datetime decimal.Decimal enum
    msgspec pydantic.main pydantic.root_model pydantic_settings raft.objects.base
    raft.objects.durable sqlmodel.main.SQLModel types.SimpleNamespace typing"""
)
"""The base classes whose objects can change only through their attributes."""
_CONSTANT_MODULES: Final = _words(
    """calendar dateutil.relativedelta http.HTTPStatus ipaddress loguru msgspec.UnsetType
    pydantic.networks pydantic.types pydantic_core string struct structlog
    twisted.logger typing uuid"""
)
_SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes, object, PurePosixPath})
_CONSTANTS: Final = (
    *(Number, str, range, slice, date, time, timedelta, tzinfo),
    *(Logger, LoggerAdapter, itemgetter, UnionType),
    type(NotImplemented),
)
_DESCRIPTORS: Final = (
    *(types.MemberDescriptorType, types.GetSetDescriptorType, types.MethodDescriptorType),
    *(types.WrapperDescriptorType, types.ClassMethodDescriptorType, enum.property),
    type(vars(DecimalTuple)["sign"]),
)
"""The members of classes that run no code of the application. The last is a named tuple's field."""
_FIELD_DECLARATIONS: Final = _words(
    "pydantic.fields.FieldInfo sqlalchemy.orm.attributes.InstrumentedAttribute"
)
"""What the fields of a pydantic dataclass and of a SQLModel table leave in their class."""
FUNCTIONS: Final = (types.FunctionType, types.BuiltinFunctionType, types.MethodDescriptorType)
MAPPINGS: Final = (dict, OrderedDict, Counter, MappingProxyType, type(os.environ))
MUTABLE_COLLECTIONS: Final = (*MAPPINGS, list, set)

READING_METHODS: Final = _words(
    """copy count difference get index intersection isdisjoint issubset issuperset items keys
    most_common union values"""
)
_ITERATING_FUNCTIONS: Final = _words(
    """Counter DictWriter all any bisect bisect_left bisect_right chain defaultdict dict
    difference enumerate extend fields filter fromkeys frozenset intersection isdisjoint issubset
    issuperset iter join list map max min product reversed set sorted sum translate tuple union
    update writerow zip"""
)
COPYING_FUNCTIONS: Final = _words("enumerate list reversed sorted tuple")
INSPECTING_FUNCTIONS: Final = _words(
    """bool debug deepcopy dumps error format info isinstance issubclass len print repr str type
    warning"""
)
"""These pass on nothing of an argument."""
REBUILDING_FUNCTIONS: Final = _words("copy deepcopy evolve replace validate")
REBUILDING_METHODS: Final = _words(
    """__attrs_post_init__ __post_init__ __replace__ construct from_orm model_construct
    model_validate model_validate_json model_validate_strings parse_obj parse_raw validate"""
)
"""These, and those functions, may run the constructor or the validators of a given record."""
REFLECTING_ATTRIBUTES: Final = _words(
    """__base__ __bases__ __closure__ __defaults__ __func__ __globals__ __kwdefaults__ __mro__
    __self__ __subclasses__ __wrapped__ f_globals f_locals mro"""
)

_SCALAR_TYPES: Final = _words(
    "Decimal Fraction UUID ZoneInfo bool bytes date datetime float int str time timedelta tzinfo"
)
_IMMUTABLE_GENERICS: Final = _words("Optional frozenset tuple")
_REPEATED_GROUP: Final = re.compile(r"\)(?:[*+]|\{\d*,\}|\{[\d,]*\d\d)")


@cache
def _is_listed(module: str, name: str, names: frozenset[str]) -> bool:
    """Return whether `names` has a class or function, its module or one of its packages."""
    parts = f"{module}.{name}".lstrip("_").split(".")
    return any(".".join(parts[: at + 1]) in names for at in range(len(parts)))


def is_stateless(module: str, name: str) -> bool:
    """Return whether a library's function or class is known to share nothing between calls."""
    return _is_listed(module, name, _STATELESS) and name not in _STATEFUL


def is_of_txraft(function: object) -> bool:
    """Return whether a function is txraft's, and so calls no other method of its object."""
    return str(getattr(function, "__module__", "")).startswith("raft.")


def is_plain_base(kind: type) -> bool:
    """Return whether a library's class gives an object no state besides its attributes."""
    return issubclass(kind, enum.Enum) or _is_listed(kind.__module__, kind.__name__, _PLAIN_BASES)


def is_plain_descriptor(member: object) -> bool:
    """Return whether a member of a class only reads or sets a value of the object itself."""
    kind = type(member)
    return kind in _DESCRIPTORS or _is_listed(kind.__module__, kind.__name__, _FIELD_DECLARATIONS)


def has_known_methods(kind: type) -> bool:
    """Return whether the objects of a class that is not searched can be a query's own values."""
    package = kind.__module__.partition(".")[0]
    is_standard = package == "raft" or package in sys.stdlib_module_names
    return is_standard or is_plain_base(kind) or is_stateless(kind.__module__, kind.__name__)


def is_constant(value: Any) -> bool:
    """Return whether no use of a library's object can change the answer of another call."""
    kind = type(value)
    if kind in _SCALARS or issubclass(kind, _CONSTANTS):
        return True
    return _is_listed(kind.__module__, kind.__name__, _CONSTANT_MODULES) and not get_origin(value)


def without_scalars(values: Iterable[Any]) -> list[Any]:
    """Return those values that need a closer look."""
    return [
        each
        for each in values
        if type(each) not in _SCALARS
        and not (type(each) is tuple and _SCALARS.issuperset(map(type, each)))
    ]


def only_iterates(call: ast.Call, argument: ast.AST) -> bool:
    """Return whether a library's function neither changes nor returns this argument itself."""
    name = last_name(call.func)
    if argument not in call.args:
        return name == "DictWriter"
    if name in ("max", "min", "update", "extend"):
        return len(call.args) == 1 and not (name == "update" and call.keywords)
    return argument is call.args[0] if name in ("fromkeys", "sum") else name in _ITERATING_FUNCTIONS


def takes_pattern(function: Any) -> bool:
    """Return whether the first argument of a library's function is a regular expression."""
    return bool(function.__module__ == "re" and function.__name__ != "escape")


def may_backtrack(pattern: object) -> bool:
    """Return whether a regular expression is unknown, or may take exponential time."""
    pattern = getattr(pattern, "pattern", pattern)
    return not isinstance(pattern, str | bytes) or bool(_REPEATED_GROUP.search(repr(pattern)))


def has_scalar_hints(source: Source) -> bool:
    """Return whether a function is annotated to take and return only immutable values."""
    for each in source.definitions:
        hints = [it.annotation for it in ast.walk(each.args) if isinstance(it, ast.arg)]
        if all(map(_is_immutable, (*hints, getattr(each, "returns", None)))):
            return True
    return False


def _is_immutable(hint: ast.AST | None) -> bool:
    match hint:
        case ast.Constant(value):
            return value in (None, ...)
        case ast.BinOp(first, _, second):
            return _is_immutable(first) and _is_immutable(second)
        case ast.Subscript(generic, items):
            return last_name(generic) in _IMMUTABLE_GENERICS and _is_immutable(items)
        case ast.Tuple(parts):
            return all(map(_is_immutable, parts))
    return hint is not None and last_name(hint) in _SCALAR_TYPES
