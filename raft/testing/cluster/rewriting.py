"""Finds an edit of a hand-written state machine that would rewrite earlier rows.

A node that starts applies the commands after its snapshot with the new code. If they then store
other values but give the same results, no node notices. Yet the nodes have their snapshots at
different entries, and so end up with different data.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from raft.node.service import RaftService
from raft.replica import Replica
from raft.replica.check.columns import (
    Column,
    Columns,
    columns_of,
    named,
    only_saved,
    rewritten,
    shrunk,
    words_of,
)
from raft.replica.check.survey import ITEMS
from raft.replica.snapshot_format import read_chunks
from raft.testing.cluster.rolling_upgrade import Release
from raft.testing.machine_fault import REWRITES, MachineFault
from raft.testing.restore_check import is_hand_written

READ_BYTES: Final = 1 << 20


def check_replay(nodes: Collection[RaftService], previous: Release, new: Release) -> None:
    """Raise `MachineFault` if the `new` release builds other columns from the log of a node."""
    node = min(nodes, key=lambda each: each.context.server.snapshot_index)
    found: list[str] = []
    # A release that cannot replay the log is refused by the nodes, with a better message.
    with suppress(Exception):
        found = _differing(node, previous, new) if is_hand_written(node.replica) else []
    if found:
        raise MachineFault("state", REWRITES.format(named(found)))


def _differing(node: RaftService, previous: Release, new: Release) -> list[str]:
    old, replayed = (Replica(factory(), codec) for factory, codec in (previous, new))
    if not is_hand_written(replayed):
        return []
    keys = words_of(old.machine) | words_of(replayed.machine)
    old_first, first = (columns_of(each.machine, keys) for each in (old, replayed))
    _replay(node, old)
    _replay(node, replayed)
    if old.digest != replayed.digest:
        return []
    meta, chunks = old.snapshot()
    content = read_chunks(chunks) or []
    before, now = _saved(old, keys, old_first), _saved(replayed, keys, first)
    if before.by_name == now.by_name:
        return []
    found = rewritten(before, now) + _lost_rows(before, now)
    # The new code may keep the same data in another form, to which its `restore` converts it.
    with suppress(Exception):
        restored = Replica(new[0](), new[1])
        restored.restore(meta, content)
        before = _saved(restored, keys, first)
        found = rewritten(before, now) + _lost_rows(before, now) + _added(before, now)
    return found


def _added(restored: Columns, replayed: Columns) -> list[str]:
    """Return the columns that only a replay fills. The field of a single row may be a default."""
    return [
        name
        for name, it in replayed.by_name.items()
        if it.has_data and (it.size > 1 or ITEMS not in name)
        if not restored.by_name.get(name, Column()).size
    ]


def _lost_rows(before: Columns, now: Columns) -> list[str]:
    return [name for name in shrunk(before, now) if ITEMS in name]


def _saved(replica: Replica, keys: Collection[str], first: Columns) -> Columns:
    return only_saved(columns_of(replica.machine, keys), replica.machine).changed_from(first)


def _replay(node: RaftService, replica: Replica) -> None:
    """Do what a start of `node` would do with the new `replica`."""
    storage, end = node.context.storage, node.replica.last_applied + 1
    if index := node.context.server.snapshot_index:
        replica.restore(*storage.open_snapshot(index))
    replica.restorations.read = storage.read
    for skipped in node.replica.skips.done:
        if skipped > index:
            replica.skips.expect(skipped)
    while replica.last_applied + 1 < end:
        records, offset = storage.read(replica.last_applied + 1, end, READ_BYTES)[1], 0
        while offset < len(records):
            offset = replica.apply(records, offset).offset
