"""Refuses the start of new code whose `restore` drops items of a checked snapshot.

The hint `filled` names the containers that the former code has filled from that snapshot.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain

import msgspec

from raft.errors import StateMachineFailed
from raft.interfaces import IStorage
from raft.replica import Replica
from raft.replica.check.attributes import (
    ATOMS,
    DECLARATION,
    attributes,
    container_size,
    is_of_process,
    left_out,
    own_fields,
)
from raft.replica.snapshot_format import copied
from raft.storage.directory import hints
from raft.storage.directory.data_directory import DataDirectory


def refuse_emptied(
    replica: Replica,
    first: dict[str, object],
    storage: IStorage,
    code: bytes,
    directory: DataDirectory,
) -> None:
    """Raise `StateMachineFailed` if the restore that `replica` has just made has lost items.

    `first` are the `attributes` of its state machine before that.
    """
    try:
        hint = directory.read_hint(hints.FILLED)
        index, former, names = msgspec.json.decode(hint, type=tuple[int, str, list[str]])
    except msgspec.DecodeError:
        return
    if index != replica.last_applied or former == code.hex():
        return
    if (name := _emptied(replica.machine, first, names)) and not _saves_the_same(replica, storage):
        raise StateMachineFailed(
            f"the snapshot up to {index} has items in self.{name}, but this release's "
            "restore() leaves it empty. Let it read the former format too. If that is "
            f"intended, name it in {DECLARATION}, or delete {directory.path}/{hints.FILLED}"
        )


def _emptied(machine: object, first: dict[str, object], filled: list[str]) -> str:
    """Return one of `filled` that is empty, or that is gone while no attribute has got any data."""
    values = attributes(machine)
    names = sorted(set(filled) - left_out(machine, own_fields(machine)))
    has_data = any(_may_have_data(it, first.get(at)) for at, it in values.items())
    return next((at for at in names if container_size(values.get(at)) == 0 or not has_data), "")


def _may_have_data(value: object, first: object) -> bool:
    if (kind := type(value)) in ATOMS:
        return kind is not type(first) or value != first
    return container_size(value) != 0 and not is_of_process(kind)


def _saves_the_same(replica: Replica, storage: IStorage) -> bool:
    """Return whether a new snapshot has the bytes of the restored one, in any order.

    Then nothing is lost: the container is an index that is built later, or the items are elsewhere.
    The call of `snapshot` harms no program, because the start would be refused without it.
    """
    with suppress(Exception):
        steps = copied(replica.snapshot()[1], may_wait=False)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            return _counts(end.value or ()) == _counts(
                storage.open_snapshot(replica.last_applied)[1]
            )
    return False


def _counts(chunks: Iterable[bytes]) -> Counter[int]:
    return Counter(chain.from_iterable(chunks))
