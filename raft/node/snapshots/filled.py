"""The file `filled`, which records a hand-written state machine's data for the next release.

A release may lack some of that data, above all after a rollback. If its `restore` leaves a whole
container empty, it does not start. If it lacks only a column, it serves, and the check of its
snapshots keeps the log, so that the other release can still find its data.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import chain

import msgspec
from attrs import frozen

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
from raft.replica.check.child import OtherRelease
from raft.replica.check.columns import Columns
from raft.replica.check.verdict import Verdict
from raft.replica.snapshot_format import read_chunks
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.marker_files import FILLED
from raft.storage.files import RealFiles


class _Content(msgspec.Struct, array_like=True):
    """The format is described in `raft.storage.directory.marker_files`."""

    index: int = 0
    code: str = ""
    containers: list[str] = []
    columns: Columns | None = None
    later_code: str = ""
    later_columns: Columns | None = None


@frozen
class Filled:
    """The file of one node. `code` is the digest of the running code, in hex. Its methods block."""

    directory: DataDirectory
    storage: IStorage
    code: str

    @property
    def path(self) -> str:
        """The file's path."""
        return os.path.join(self.directory.path, FILLED)

    def _read(self) -> _Content:
        try:
            return msgspec.json.decode(self.directory.read_marker(FILLED), type=_Content)
        except msgspec.DecodeError:
            return _Content()

    def _write(self, content: _Content) -> None:
        self.directory.write_marker(FILLED, json.dumps(msgspec.to_builtins(content)))

    def note_snapshot(self, index: int, verdict: Verdict | None) -> None:
        """Record the snapshot that is about to replace the log, and with it all earlier data."""
        checked = verdict or Verdict()
        content = _Content(index, self.code, checked.filled, checked.columns)
        # Only a count finds the blank fields, so the last count of this code stays on record.
        if (before := self._read()).later_code == self.code:
            content.later_code, content.later_columns = self.code, before.later_columns
        self._write(content)

    def note_state(self, columns: Columns | None) -> None:
        """Record the columns of a state that also has the commands after the newest snapshot."""
        content = self._read()
        content.later_code, content.later_columns = self.code, columns
        self._write(content)

    def note_stop(self) -> None:
        """Record that no command follows the last count, so that its blank fields have no data."""
        content = self._read()
        if content.later_code == self.code and (columns := content.later_columns) and columns.blank:
            content.later_columns = msgspec.structs.replace(columns, blank=frozenset())
            self._write(content)

    def other_release(self) -> OtherRelease:
        """Return what other code has recorded. Only a forked child may call it."""
        # A child ends if it opens a file for writing.
        RealFiles.access = os.O_RDONLY
        content = self._read()
        return OtherRelease(
            content.later_columns if content.later_code != self.code else None,
            content.columns if content.code != self.code else None,
            partial(self.storage.open_snapshot, content.index),
        )

    def refuse_emptied(self, replica: Replica, first: dict[str, object]) -> None:
        """Raise `StateMachineFailed` if the restore that `replica` has just made has lost items.

        `first` are the `attributes` of its state machine before that.
        """
        content = self._read()
        if content.index != replica.last_applied or content.code == self.code:
            return
        name = _emptied(replica.machine, first, content.containers)
        if name and not _saves_the_same(replica, self.storage):
            raise StateMachineFailed(
                f"the snapshot up to {content.index} has items in self.{name}, but this release's "
                "restore() leaves it empty. Let it read the former format too. If that is "
                f"intended, name it in {DECLARATION}, or delete {self.path}"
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
        stored = storage.open_snapshot(replica.last_applied)[1]
        return _counts(read_chunks(replica.snapshot()[1]) or ()) == _counts(stored)
    return False


def _counts(chunks: Iterable[bytes]) -> Counter[int]:
    return Counter(chain.from_iterable(chunks))
