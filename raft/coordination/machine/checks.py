"""Validation of the arguments of commands and queries. Each refusal says what is expected."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from raft.coordination.machine.state import Owned, Tables
from raft.errors import CommandError

NAME_BYTES: Final = 512
PLACE_BYTES: Final = 8
LARGEST: Final = (1 << 63) - 1
LONGEST_SECONDS: Final = 10 * 365 * 86_400
LAST_DATE: Final = 9_000_000_000
"""The latest allowed date. In microseconds it is below 2**53, so tokens are exact in JSON."""
PAGE_ROWS: Final = 10_000
PAGE_BYTES: Final = 1 << 20

encode: Final = msgspec.msgpack.Encoder().encode
decode: Final[Callable[[bytes | msgspec.Raw], Any]] = msgspec.msgpack.Decoder().decode


class Verbs:
    """A dispatch table by a request's first word. Handlers get the state and the other words."""

    def __init__(self, functions: Mapping[str, Callable[..., Any]]) -> None:
        self.functions = functions
        self._lengths = {}
        for verb, function in functions.items():
            words = inspect.signature(function).parameters.values()
            needed = sum(word.default is word.empty for word in words)
            self._lengths[verb] = range(needed, len(words) + 1)

    def shape(self, verb: str) -> str:
        """Return the usage of a verb, with a question mark after each optional argument."""
        _, *words = inspect.signature(self.functions[verb]).parameters.values()
        names = [word.name + ("" if word.default is word.empty else "?") for word in words]
        return "[" + ", ".join([f'"{verb}"', *names]) + "]"

    def call(self, state: Tables, words: Any) -> Any:
        """Call the handler for the verb `words[0]`, with the other words as its arguments."""
        verb = words[0] if type(words) is list and words else None
        if type(verb) is not str or verb not in self.functions:
            known = ", ".join(self.functions)
            raise CommandError("bad-command", f"expected a list that begins with one of: {known}")
        if len(words) not in self._lengths[verb]:
            raise CommandError("bad-command", f"expected {self.shape(verb)}")
        return self.functions[verb](state, *words[1:])


def name(word: object, least: int = 1) -> str:
    """Validate and return the name of a key, lock, queue or timer."""
    if type(word) is str and least <= len(word.encode()) <= NAME_BYTES:
        return word
    raise CommandError("bad-key", f"a name must be a str of {least} to {NAME_BYTES} bytes")


def place_key(of: object, place: object) -> str:
    """Validate a request's id `place` and the name `of` of its lock or queue; return its key.

    The key identifies the request in the table of lock requests or of queue requests.
    """
    if type(place) is bytes and len(place) == PLACE_BYTES:
        return place.hex() + name(of)
    raise CommandError("bad-command", f"a place must be {PLACE_BYTES} bytes")


def whole(what: str, word: object, least: int = 0, most: int = LARGEST) -> int:
    """Validate and return an integer from `least` to `most`."""
    if type(word) is int and least <= word <= most:
        return word
    raise CommandError("bad-value", f"{what} must be an int from {least} to {most}")


def seconds(what: str, word: object, least: float = 0, most: float = LONGEST_SECONDS) -> float:
    """Validate and return a number of seconds from `least` to `most`."""
    if (type(word) is int or type(word) is float) and least <= word <= most:
        return float(word)
    raise CommandError("bad-value", f"{what} must be seconds from {least} to {most}")


def seconds_left(state: Tables, due: float) -> float:
    """Return the seconds from the last command to the cluster time `due`."""
    return round(max(0.0, due - state.head.time), 3)


def options(word: Any, *known: str) -> dict[str, Any]:
    """Validate and return a command's options, which may only have the keys `known`."""
    if word is None:
        return {}
    if type(word) is dict and all(key in known for key in word):
        return word
    raise CommandError("bad-command", f"expected a dict with some of the keys {', '.join(known)}")


def value(state: Tables, word: object) -> bytes:
    """Return an application's value encoded for storage; refuse one above `value_bytes`."""
    encoded = encode(word)
    state.bound("value_bytes", len(encoded))
    return encoded


def owner(state: Tables, lease: object, thing: Owned) -> int:
    """Validate and return the id of the lease that is to own `thing`, a key or a request.

    The command is refused if the lease is unknown or revoked, or would own too many things.
    """
    id = whole("lease", lease)
    row = state.leases.get(id)
    if row is None or row.is_revoked:
        raise CommandError("no-lease", f"lease {id}")
    owned = state.owned.get(id, ())
    if thing not in owned:
        state.bound("owned", len(owned) + 1)
    return id


def page(limit: object, rows: Iterable[list[Any]]) -> list[list[Any]]:
    """Return the first `limit` rows, or fewer if they reach `PAGE_BYTES`."""
    most, found, size = whole("limit", limit, 1, PAGE_ROWS), [], 0
    for row in rows:
        found.append(row)
        size += len(encode(row))
        if len(found) == most or size >= PAGE_BYTES:
            break
    return found
