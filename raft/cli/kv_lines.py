"""Lossless encoding of keys and values as JSON Lines.

A line is `{"key": KEY, "value": VALUE}`. A value that JSON cannot represent is written as an object
with a single tag. History files use the first three of these tags too:

    {"$bytes": "00ff"}   {"$map": [[KEY, VALUE], ...]}   {"$float": "nan"}   {"$time": "2026-..."}
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from raft.cli.json_lines import escaped, row_of
from raft.cli.json_output import finite_float, refuse_constant, without_doubles


def line_of(key: str | bytes, value: Any) -> bytes:
    """Encode a key and its value as one line, including the newline."""
    text = _to_json({"key": _tagged(key), "value": _tagged(value)})
    return escaped(text).encode() + b"\n"


def _tagged(value: Any) -> Any:
    kind = type(value)
    if kind is bytes:
        return {"$bytes": value.hex()}
    if kind is list or kind is tuple:
        return [_tagged(each) for each in value]
    if kind is dict:
        looks_tagged = len(value) == 1 and value.keys() <= _TAGS.keys()
        if looks_tagged or any(type(key) is not str for key in value):
            return {"$map": [[_tagged(key), _tagged(each)] for key, each in value.items()]}
        return {key: _tagged(each) for key, each in value.items()}
    if kind is float and not math.isfinite(value):
        return {"$float": repr(value)}
    return {"$time": value.isoformat()} if kind is datetime else value


def pair_of(line: str) -> tuple[str | bytes, Any]:
    """Decode a line into its key and value.

    Raises:
        ValueError: the line is invalid; the message says why.
    """
    found = row_of(line, _from_json)
    if type(found["key"]) not in (str, bytes):
        raise ValueError(
            f'the key {str(found["key"])[:40]} is neither a string nor {{"$bytes": HEX}}'
        )
    return found["key"], found["value"]


def _object(pairs: list[tuple[str, Any]]) -> Any:
    if len(pairs) != 1 or pairs[0][0] not in _TAGS:
        return without_doubles(pairs)
    ((tag, content),) = pairs
    read, needs = _TAGS[tag]
    try:
        return read(content)
    except (TypeError, ValueError, KeyError, OverflowError):
        raise ValueError(f"{tag} is {repr(content)[:40]}; it needs {needs}") from None


def _map(pairs: Any) -> dict[Any, Any]:
    if type(pairs) is not list or any(type(pair) is not list for pair in pairs):
        raise TypeError
    found = {_hashable(key): value for key, value in pairs}
    if len(found) < len(pairs):
        raise ValueError
    return found


def _hashable(key: Any) -> Any:
    return tuple(map(_hashable, key)) if type(key) is list else key


def _time(text: str) -> datetime:
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        raise ValueError
    return moment.astimezone(UTC)


_TAGS: Final[dict[str, tuple[Callable[[Any], Any], str]]] = {
    "$bytes": (bytes.fromhex, "hexadecimal digits, two for each byte"),
    "$map": (_map, "a list of [KEY, VALUE], with distinct keys that are not objects"),
    "$float": (
        lambda word: {"nan": float("nan"), "inf": math.inf, "-inf": -math.inf}[word],
        '"nan", "inf" or "-inf"',
    ),
    "$time": (_time, "a time with its offset, such as 2026-01-31T12:00:00Z"),
}

_to_json: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode
_from_json: Final = json.JSONDecoder(
    parse_float=finite_float, parse_constant=refuse_constant, object_pairs_hook=_object
).decode
