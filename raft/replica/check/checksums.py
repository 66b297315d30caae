"""Compares the data in two values, and the forms in which they hold equal data."""

from __future__ import annotations

import pickle
from collections.abc import Collection, Iterator
from collections.abc import Set as AbstractSet
from itertools import chain
from types import SimpleNamespace
from typing import Literal, NoReturn

import msgspec
from zlib_ng.zlib_ng import crc32

from raft.replica.check.attributes import attributes
from raft.replica.check.leaves import NONE
from raft.replica.check.survey import INSIDE, ITEMS, Survey, has_columns

Checksums = dict[str, int]
"""By the name of an attribute."""

Surveys = dict[str, Survey]
"""By the name of an attribute."""


class OtherForm(msgspec.Struct, frozen=True):
    """A place where equal data has come back in another form.

    Attributes:
        attribute: the state machine's attribute that has the place.
        kind: `number` is for values such as 5 and 5.0, which also differ in a command's result.
        text: names the place and the difference, but no data.
    """

    attribute: str
    kind: Literal["type", "number", "order"]
    text: str


def surveys(
    machine: object,
    left_out: Collection[str] = (),
    words: AbstractSet[str] = frozenset(),
    is_portable: bool = False,
) -> Surveys:
    """Read the whole state, except for the attributes in `left_out`."""
    values = ((name, it) for name, it in attributes(machine).items() if name not in left_out)
    return {name: Survey(it, f"self.{name}", machine, words, is_portable) for name, it in values}


def checksums(found: Surveys) -> Checksums:
    """Return the checksum of each attribute that has data."""
    return {name: it.checksum for name, it in found.items() if it.checksum != NONE}


class _PlainPickler(pickle.Pickler):
    """Takes only the exact built-in types, so it runs none of the application's code."""

    def reducer_override(self, _: object) -> NoReturn:
        raise ValueError


def exact_checksum(value: object) -> int | None:
    """Return a checksum of both data and form, or None unless `value` has only built-in types.

    That takes a quarter of the time of a `Survey`. Nothing ever loads the pickle.
    """
    found = 0

    def write(content: bytes) -> None:
        nonlocal found
        found = crc32(content, found)

    pickler = _PlainPickler(SimpleNamespace(write=write), pickle.HIGHEST_PROTOCOL)
    # Without a memo it needs no memory, and shared values equal their copies. A cycle is an error.
    pickler.fast = True
    try:
        pickler.dump(value)
    except (ValueError, RecursionError):
        return None
    return found


def differing(one: Checksums, other: Checksums) -> set[str]:
    """Return the attributes whose checksums differ."""
    return {name for name in chain(one, other) if one.get(name) != other.get(name)}


def checksum(value: object, machine: object = None) -> int:
    """Return the checksum of one value. It does not follow references to `machine`."""
    return Survey(value, machine=machine).checksum


def values_differ(one: object, other: object, is_exact: bool = True) -> bool:
    """Return whether the data in two values differs. If `is_exact`, 5 differs from 5.0."""
    before, after = Survey(one), Survey(other)
    forms = other_forms("", before, after) if is_exact else ()
    return before.checksum != after.checksum or any(each.kind == "number" for each in forms)


def other_forms(attribute: str, before: Survey, after: Survey) -> Iterator[OtherForm]:
    """Yield the differences of form between two values with the same data, the outer ones first."""
    kinds = set()
    for place, form in _by_place(attribute, before, after):
        # The walk reads some objects twice, and the place with columns has the better name.
        if has_columns(place) or form.kind not in kinds:
            kinds.add(form.kind)
            yield form


def _by_place(attribute: str, before: Survey, after: Survey) -> Iterator[tuple[str, OtherForm]]:
    places = [at for at in before.places if at in after.places]
    skipped = {it.__name__ for it in (*before.skipped.values(), *after.skipped.values())}
    for place in sorted(places, key=lambda at: not has_columns(at)):
        old, new = before.places[place], after.places[place]
        gone = (old.types - new.types).keys() - skipped
        come = (new.types - old.types).keys() - skipped
        if gone and come:
            is_number = any(
                a in gone and b in come for a, b in [("int", "float"), ("float", "int")]
            )
            text = f"{place} was {_one(min(gone))}, and is {_one(min(come))}"
            yield place, OtherForm(attribute, "number" if is_number else "type", text)
        # The sums can be compared only for the same objects, which a rebuilt structure has not.
        if before.checksum != after.checksum or old.types.total() != new.types.total():
            continue
        if old.notation != new.notation and not gone:
            text = f"{place} has come back with another precision or time zone"
            yield place, OtherForm(attribute, "number", text)
        # The dict that an object gives to pickle has its attributes, whose order does not matter.
        if old.order != new.order and not place.endswith(INSIDE + ITEMS):
            yield place, OtherForm(attribute, "order", f"{place} has its keys in another order")


def _one(kind: str) -> str:
    return f"{'an' if kind[0] in 'aeioAEIO' else 'a'} {kind}"
