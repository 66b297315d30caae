"""Uses a state machine's snapshots as only a large state or a long absence makes a node do."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from raft.replica.machine import adapted
from raft.replica.snapshot_format import is_deferred
from raft.testing.machine_fault import DIFFERENT_BYTES, MachineFault, first_difference, table
from raft.testing.restore_check import warn_once
from raft.testing.watched import States, Watched, all_chunks

READS_LIVE_STATE: Final = (
    "the chunks that snapshot() returns are made from the live state. Once the state needs more "
    "than one chunk, they include later commands, which a restart applies twice. Take a copy in "
    "snapshot(), and make the chunks from that."
)
EXPECTS_BOUNDARIES: Final = (
    "restore() needs the chunks as snapshot() has made them, but a large snapshot is cut at other "
    'places. Join them with b"".join(chunks), or use packed and unpacked of raft.machines.slices.'
)
KEEPS_FORMER_STATE: Final = (
    "restore() must replace the whole state. A node that is far behind calls it on the state "
    "machine that it has, and so does the restore of a backup."
)


@contextmanager
def reading_late(watched: Watched) -> Iterator[None]:
    """Warn if the commands within the block change a snapshot that was opened before them.

    A node makes the first chunk at once, which hides that mistake in a test's small state. A method
    with `yield` may take its copy only then, and commands wait for it, so it is not checked.
    """
    if inspect.isgeneratorfunction(watched.snapshot):
        yield
        return
    before, chunks = States().of(watched.machine), watched.snapshot()
    # Any other snapshot is read now, because a state machine may allow only one at a time.
    early = None if is_deferred(chunks) else all_chunks(chunks)
    yield
    try:
        has_changed = early is None and States().differ(before, b"".join(all_chunks(chunks)))
    except Exception:
        has_changed = True
    if has_changed:
        warn_once(watched.machine, "snapshot()", READS_LIVE_STATE)


def restore_again(used: Any, new: object, states: States) -> MachineFault | None:
    """Restore a snapshot of the state machine `new` into the `used` one, which must equal it."""
    expected, saved = states.of(new), all_chunks(adapted(new).snapshot())
    used.restore(iter(saved))
    if states.differ(expected, found := states.of(used.machine)):
        one, other = first_difference(expected, found)
        rows = table([("into a new one", one), ("into a used one", other)])
        text = "a snapshot gives another state if the state machine has applied commands before:"
        return MachineFault(
            "snapshot", f"{text}\n\n{rows}\n\n{KEEPS_FORMER_STATE}\n{DIFFERENT_BYTES}"
        )
    content = b"".join(saved)
    try:
        used.restore(iter([content[: len(content) // 2], content[len(content) // 2 :]]))
        has_failed = states.differ(expected, states.of(used.machine))
    except Exception:
        has_failed = True
    if has_failed:
        warn_once(used.machine, "restore()", EXPECTS_BOUNDARIES)
    return None
