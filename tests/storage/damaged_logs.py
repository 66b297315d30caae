"""Damaged logs for the tests of repair."""

from __future__ import annotations

import random

from attrs import evolve

from raft.core.configuration import Configuration, Member
from raft.core.outputs import HardState
from raft.formats.records import Kind, encode, encode_configuration
from raft.formats.start_history import StartHistory
from raft.storage.directory.starts import write_peers
from raft.storage.repair.execution import FETCHING, Repair
from tests.simulators.disk import SimulatedDisk
from tests.storage.crashes import DIRECTORY, Script
from tests.storage.direct import frames_of

THREE = Configuration(tuple(Member(id) for id in "abc"))


def configured(script, configuration=THREE):
    """Append a configuration, as a leader's first entry is."""
    body = encode(
        script.end, script.term, 0, Kind.CONFIGURATION, encode_configuration(configuration)
    )
    held = script.held
    script.note(evolve(held, entries=(*held.entries, (script.end, body))))
    script.ticket += 1
    end = script.end
    script.writer.write([(script.ticket, None, None, end - 1, end, body)])
    script.done()


def long_log(configuration=THREE, snapshot=False):
    """Return the files of a log of several segments, and what it holds."""
    script = Script(SimulatedDisk(), rng=random.Random(5))
    script.open()
    script.vote(1, "a")
    configured(script, configuration)
    script.append(8, 700)
    script.vote(2, "b")
    script.append(4, 500)
    script.save((HardState(3, "a"), script.end - 2, 2, 300))
    if snapshot:
        script.take_snapshot(10, 2)
        script.mark(10, 2, keep_from=1)
    script.append(9, 600)
    script.writer.seal()
    script.writer.close()
    return script.disk.contents(), script.held


def wals(files):
    return sorted(name for name in files if name.endswith(".wal"))


def damaged(files, name, offset):
    flipped = bytearray(files[name])
    flipped[offset] ^= 0x20
    return {**files, name: bytes(flipped)}


def in_the_middle(files, name):
    """Return the offset of a byte within one of the middle frames of a segment."""
    found, _ = frames_of(files[name])
    begin, end = found[len(found) // 2]
    return (begin + end) // 2


def last_of(held):
    index, record = held.entries[-1]
    return int.from_bytes(record[16:24], "little"), index


def with_peers(files):
    """Return the files of a server that has heard another one."""
    disk = SimulatedDisk.holding(files)
    write_peers(disk, DIRECTORY, {"b": ("00bb", StartHistory(1, ("b" * 8,)))})
    return disk.contents()


GOLDEN = Repair(
    FETCHING, HardState(3, "b"), (3, 17), (10, 2), ("log-1.wal",), ".damaged-00c0ffee", ("x",), 42
)
