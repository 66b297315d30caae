"""The three structures that a correct `restore` may build anew, in another form.

They are an index without its emptied sets, a search tree of another shape, and a queue without the
items before its head. Any other difference needs `transient_attributes`, because each further rule
would also let some losses pass.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, NoReturn

from raft.replica.check.attributes import (
    attributes,
    fields,
    is_of_process,
    is_record,
    without_empty_items,
)
from raft.replica.check.checksums import Checksums, checksum
from raft.replica.machine import adapted
from raft.replica.snapshot_format import read_chunks


class OtherForms:
    """The checksums that a state machine's attributes would have in their rebuilt forms."""

    def __init__(self, machine: object, found: Checksums) -> None:
        """Read the attributes that have a checksum in `found`."""
        self._checksum = partial(checksum, machine=machine)
        values = {name: it for name, it in attributes(machine).items() if name in found}
        self._indexes = dict(self._without_empty_items(values))
        self._queues = list(self._from_their_heads(values))
        trees = {name: _tree(value) for name, value in values.items()}
        self._trees = {name: self._checksum(tree) for name, tree in trees.items() if tree}

    def _without_empty_items(self, values: dict[str, Any]) -> Iterator[tuple[str, int]]:
        for name, value in values.items():
            # Without a filled item, an index looks like an attribute that was forgotten.
            if (filled := without_empty_items(value)) is not value and filled:
                yield name, self._checksum(filled)

    def _from_their_heads(self, values: dict[str, Any]) -> Iterator[Checksums]:
        heads = {name: it for name, it in values.items() if type(it) is int and it > 0}
        for name, value in values.items():
            for head, position in heads.items() if type(value) is list else ():
                if position <= len(value):
                    yield {name: self._checksum(value[position:]), head: checksum(0)}

    def rebuilt(self, machine: Any, restored: Checksums, differing: set[str]) -> set[str]:
        """Return the `differing` attributes of a restored `machine` that have lost nothing.

        This may call its `snapshot`, so the machine must serve no more.
        """
        values, found = attributes(machine), set()
        for name in differing & self._indexes.keys():
            # In a dict that is saved, a key with an empty value is data.
            if self._indexes[name] == restored.get(name) and not is_saved(machine, name):
                found.add(name)
        for name in differing & self._trees.keys() & values.keys():
            if self._trees[name] == checksum(_tree(values[name]), machine):
                found.add(name)
        for queue in self._queues:
            if queue.items() <= restored.items() and all(is_saved(machine, at) for at in queue):
                found.update(queue)
        return found


def _is_object(value: object) -> bool:
    kind: Any = type(value)
    return is_record(kind) and not is_of_process(kind)


def _tree(value: object) -> object:
    """Describe a tree, or an object that holds its root, by the nodes from left to right.

    The result is empty for any other value.
    """
    if not _is_object(value):
        return None
    if nodes := _in_order(value):
        return nodes
    own = fields(value)
    trees = {name: nodes for name, it in own.items() if _is_object(it) and (nodes := _in_order(it))}
    return trees and own | trees


def _in_order(root: object) -> list[dict[str, Any]]:
    """Return the own values of a tree's nodes from left to right, or nothing if it is not a tree.

    A link is a field that holds only None and other nodes. The first link by name is the left one.
    """
    nodes, seen, others = [root], {id(root)}, set[str]()
    for node in nodes:
        for name, value in fields(node).items():
            if type(value) is not type(root):
                others.update(() if value is None else [name])
            elif id(value) in seen:
                return []
            else:
                seen.add(id(value))
                nodes.append(value)
    links = sorted(fields(root).keys() - others)
    found: list[dict[str, Any]] = []
    waiting: list[Any] = [root] if len(nodes) > 1 else []
    while waiting:
        if type(item := waiting.pop()) is dict:
            found.append(item)
        elif item is not None:
            own = fields(item)
            children = [own.pop(name, None) for name in links]
            waiting += reversed([*children[:1], own, *children[1:]])
    return found


class _Unusable:
    """A value that no library can save, not even by its `repr` or its `vars`."""

    __slots__ = ()

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError

    __reduce_ex__ = __repr__ = __bool__ = _refuse


def is_saved(machine: Any, name: str) -> bool:
    """Return whether `snapshot` uses an attribute. The state machine must serve no more."""
    items = attributes(machine).items()
    emptied = {at: type(it)() for at, it in items if type(it) in (dict, list, set) and it}
    # Without the other tables, a call costs little. But it may use the attribute only for a row.
    unusable: dict[str, Any] = {name: _Unusable()}
    trials = emptied | unusable, unusable
    return any(_fails_with(machine, each) for each in trials)


def _fails_with(machine: Any, values: dict[str, object]) -> bool:
    """Return whether `snapshot` fails while some attributes have other `values`."""
    with suppress(Exception), ExitStack() as undo:
        for name, value in values.items():
            undo.callback(object.__setattr__, machine, name, getattr(machine, name))
            object.__setattr__(machine, name, value)
        return read_chunks(adapted(machine).snapshot()) is None
    return True
