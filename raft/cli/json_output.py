"""Values as they are printed: JSON has neither bytes nor keys that are no text."""

from __future__ import annotations

import base64
import json
import math
from datetime import UTC, datetime
from typing import Any, NoReturn

import click


def tell(as_json: bool, line: str, /, **facts: object) -> None:
    """Print what was done: `line` for people, unless it is empty, or `facts` for programs."""
    if as_json or line:
        click.echo(to_json(facts, indent=2) if as_json else line)


def to_json(value: Any, indent: int | None = None) -> str:
    """Write a plain value as JSON; bytes as text if they are UTF-8, else in base64."""
    return json.dumps(_shaped(value), ensure_ascii=False, indent=indent)


def from_json(text: str) -> Any:
    """Read JSON that a person wrote, and nothing that would be stored as something else.

    Raises:
        ValueError: it is no JSON, a number is larger than any float, or a key stands twice.
    """
    return json.loads(
        text,
        parse_float=finite_float,
        parse_constant=refuse_constant,
        object_pairs_hook=without_doubles,
    )


def finite_float(text: str) -> float:
    """Return a number of JSON; raise ValueError if it is larger than any float."""
    value = float(text)
    return value if math.isfinite(value) else refuse_constant(text)


def refuse_constant(text: str) -> NoReturn:
    """Raise ValueError for a word such as NaN."""
    raise ValueError(f"{text[:60]} is no number that can be stored")


def without_doubles(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Return an object of JSON; raise ValueError if a key stands twice."""
    found = dict(pairs)
    if len(found) < len(pairs):
        names = [name for name, _ in pairs]
        twice = next(name for name in names if names.count(name) > 1)
        raise ValueError(f"the key {twice[:60]!r} stands twice")
    return found


def _shaped(value: Any) -> Any:
    if isinstance(value, dict):
        return {_key(key): _shaped(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_shaped(each) for each in value]
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(value).decode("ascii")}
    is_number = not isinstance(value, float) or math.isfinite(value)
    if value is None or (isinstance(value, bool | int | float | str) and is_number):
        return value
    return str(value)


def _key(key: Any) -> str:
    if isinstance(key, bytes):
        return key.decode("utf-8", "backslashreplace")
    return key if isinstance(key, str) else json.dumps(_shaped(key), ensure_ascii=False)


def moment(seconds: int) -> str:
    """Return a wall clock's seconds since 1970 as people read them; a clock may say anything."""
    try:
        return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    except (ValueError, OverflowError, OSError):
        return f"{seconds} seconds after 1970"
