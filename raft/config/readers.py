"""Readers that validate TOML tables and convert them to frozen attrs values.

Each field of a table's class is a `config_key`, which names the reader of its TOML value. A reader
raises a ValueError that says what was expected, what was found and what to write. `read_table`
prefixes the message with the key.
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import attrs

from raft.config.addresses import dialled, listening

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_NUMBER = re.compile(r"\s*[-+]?[.,]?\d[\d.,_ ]*([eE][-+]?\d+)?\s*")

Value = TypeVar("Value")
Table = TypeVar("Table", bound=attrs.AttrsInstance)
Reader = Callable[[object], object]


def config_key(
    read: Reader,
    help: str,
    *,
    default: object = attrs.NOTHING,
    sets: tuple[type[attrs.AttrsInstance], str] | None = None,
) -> Any:
    """Declare one key of a table.

    Args:
        read: checks and converts the value.
        help: the key's documentation, in Markdown.
        default: the value if the file has none. Without it and `sets`, the key is required.
        sets: the class and the name of the field that gets the value, and has the default.
    """
    if sets is not None:
        default = attrs.fields_dict(sets[0])[sets[1]].default
    return attrs.field(default=default, metadata={"read": read, "help": help, "sets": sets})


def default_as_toml(key: attrs.Attribute[Any]) -> str:
    """Return the default of `key` as it is written in a file; empty if it cannot be written."""
    value = key.default
    if value in (attrs.NOTHING, None, ""):
        return ""
    if isinstance(value, int | float) and not isinstance(value, bool) and value == int(value):
        return f"{int(value):_}"
    return json.dumps(value, default=str)


def as_text(value: object) -> str:
    """Return `value` if it is a non-empty string without control characters; else ValueError."""
    if not isinstance(value, str) or not value:
        raise ValueError(f"expected a string, got {shown(value)}; put it in quotes")
    if any(ord(each) < 32 or ord(each) == 127 for each in value):
        # "C:\\raft" holds a carriage return.
        raise ValueError(f"{shown(value)} contains a control character; write \\\\ for a \\")
    return value


def as_path(value: object) -> Path:
    """Read a path."""
    return Path(as_text(value))


def as_name(value: object) -> str:
    """Read a name that is safe in file names, logs and host names."""
    if not isinstance(value, str) or not _NAME.fullmatch(value):
        raise ValueError(
            f"expected a name, got {shown(value)}; use at most 64 letters, digits, '.', '_', '-'"
        )
    return value


def as_flag(value: object) -> bool:
    """Read true or false."""
    if not isinstance(value, bool):
        advice = "; write it without quotes" if isinstance(value, str) else ""
        raise ValueError(f"expected true or false, got {shown(value)}{advice}")
    return value


def as_one_of(*choices: str) -> Reader:
    """Return a reader that accepts only one of `choices`."""

    def read(value: object) -> object:
        if value not in choices:
            raise ValueError(f"expected {' or '.join(map(shown, choices))}, got {shown(value)}")
        return value

    return read


def as_seconds(low: float, high: float) -> Reader:
    """Return the reader of a duration from `low` to `high`, in seconds."""

    def read(value: object) -> float:
        # NaN compares false with everything, so it is refused here too.
        if isinstance(value, int | float) and not isinstance(value, bool) and low <= value <= high:
            return float(value)
        raise bad_number(
            value,
            f"a number of seconds from {low:g} to {high:g}",
            f"write it without {'quotes or ' if isinstance(value, str) else ''}a unit, such as 0.3",
        )

    return read


def as_whole(low: int, high: int) -> Reader:
    """Return the reader of an integer from `low` to `high`, inclusive."""

    def read(value: object) -> int:
        if isinstance(value, int) and not isinstance(value, bool):
            if low <= value <= high:
                return value
            advice = f"write at least {low:_}" if value < low else f"write at most {high:_}"
        else:
            advice = f"write it without quotes or a unit, such as {min(max(low, 100), high):_}"
        raise bad_number(value, f"an integer from {low} to {high}", advice)

    return read


def bad_number(value: object, expected: str, advice: str) -> ValueError:
    """Return the error of a numeric key. A number in quotes gets its own remedy, not `advice`."""
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        advice = "remove the quotes"
    return ValueError(f"expected {expected}, got {shown(value)}; {advice}")


def as_listening(value: object) -> str:
    """Read an endpoint string to listen on."""
    return _endpoint(listening, value)


def as_dialled(value: object) -> str:
    """Read an address to which others connect, and normalize it."""
    return _endpoint(dialled, value)


def _endpoint(check: Callable[[str], str], value: object) -> str:
    text = as_text(value)
    try:
        return check(text)
    except ValueError as error:
        raise ValueError(f"{error}; got {shown(value)}") from error


def read_section(
    kind: type[Table], toml: Mapping[str, object], name: str, default: object = None
) -> Table:
    """Read the table `name` of the file into an instance of `kind`.

    If the table is absent, `default` is read in its place; without a default that raises
    ValueError.
    """
    value = toml.get(name, default)
    if value is None:
        raise ValueError(f"the table [{name}] is missing")
    return read_table(kind, value, name)


def read_table(kind: type[Table], value: object, where: str) -> Table:
    """Convert the TOML table `value` to an instance of `kind`; errors call the table `where`."""
    if not isinstance(value, dict):
        raise ValueError(f"{where}: expected a table, got {shown(value)}; write [{where}]")
    fields = attrs.fields_dict(kind)
    refuse_unknown(value, tuple(fields), where)
    arguments: dict[str, object] = {}
    for name, attribute in fields.items():
        key = f"{where}.{name}"
        if name in value:
            arguments[name] = keyed(key, attribute.metadata["read"], value[name])
        elif attribute.default is attrs.NOTHING:
            raise ValueError(f"{key}: missing; add {name} = ... to [{where}]")
    return kind(**arguments)


def keyed(key: str, read: Callable[[Value], object], value: Value) -> object:
    """Return `read(value)`, and prefix the message of its ValueError with `key`."""
    try:
        return read(value)
    except ValueError as error:
        raise ValueError(f"{key}: {error}") from error


def refuse_unknown(table: Mapping[str, object], allowed: Iterable[str], where: str) -> None:
    """Reject any key that is not in `allowed`, and suggest the most similar allowed key."""
    for key in table:
        if key not in allowed:
            name = f"{where}.{key}" if where else key
            near = nearest(key, allowed) or f"; the valid keys are {', '.join(allowed)}"
            raise ValueError(f"{name}: there is no such key{near}")


def nearest(name: str, names: Iterable[str]) -> str:
    """Return a "did you mean" hint with the most similar of `names`, or "" if none is close."""
    near = difflib.get_close_matches(name, list(names), n=1)
    return f"; did you mean {near[0]}?" if near else ""


def shown(value: object) -> str:
    """Format `value` for an error message: on one line, roughly as in the file, and truncated."""
    text = json.dumps(value, default=str)
    return text if len(text) <= 80 else f"{text[:77]}..."
