"""A log that is driven without a reactor."""

from __future__ import annotations

import random
import threading
import time

from raft.core.outputs import HardState
from raft.formats.records import encode
from raft.storage.wal import frames, segments
from raft.storage.wal.log import WriteAheadLog

SEGMENT_BYTES = 4096


def record(index, term, size=200):
    return encode(index, term, index, 1, random.Random(index).randbytes(size))


DEADLINE_SECONDS = 10.0


class Direct:
    """A store whose thread reports straight away: what was reported, in order."""

    def __init__(self, disk):
        self.disk = disk
        self.saved = []
        self.failed = []
        self.reported = threading.Condition()
        self.store = WriteAheadLog("/imagined", disk, SEGMENT_BYTES)
        self.recovered = self.store.recover()
        self.store.start(self.call, self.saved.append, self.failed.append)

    def call(self, function, *arguments):
        with self.reported:
            function(*arguments)
            self.reported.notify_all()

    def wait(self, condition):
        with self.reported:
            assert self.reported.wait_for(condition, DEADLINE_SECONDS)

    def save(self, *saves):
        """Queue saves and wait until they are written, or something failed."""
        for save in saves:
            self.store.save(*save)
            last = save[0]
        self.wait(lambda: self.failed or (self.saved and self.saved[-1] >= last))

    def tidied(self):
        """Wait until the writer thread has removed and prepared all that it can."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while self.store._writer.untidy:
            assert time.monotonic() < deadline
            threading.Event().wait(0.001)

    def stop(self):
        stopped = []
        self.store.stop().addCallback(stopped.append)
        self.wait(lambda: stopped)

    def run(self, saves):
        self.save(*saves)
        self.stop()


def saves():
    """Votes, entries over several segments and a conflict."""
    yield (1, HardState(1, "a"), None, 0, 0, b"")
    for index in range(1, 31):
        yield (1 + index, None, None, index, index + 1, record(index, 1))
    yield (32, HardState(2, None), 25, 25, 27, record(25, 2) + record(26, 2))


def entries(store, found):
    """All entries of a store that was recovered, by index."""
    index = found.first_index
    end = found.runs[-1].end if found.runs else index
    read = {}
    while index < end:
        after, content = store.read(index, end, 1)
        read[index] = content
        index = after
    return read


def reopened(disk):
    disk.fault = None
    disk._open.clear()
    store = WriteAheadLog("/imagined", disk, SEGMENT_BYTES)
    found = store.recover()
    state = (found.hard_state, entries(store, found))
    store.stop()
    return state


def frames_of(content):
    """Return (offset, end) of each frame in a segment."""
    found = []
    offset = 512
    owner = segments.HEADER.unpack_from(content)[3]
    while (frame := frames.find(memoryview(content), offset, owner)) is not None:
        found.append((offset, frame.end))
        offset = frame.end
    return found, owner


VOTE = (1, HardState(1, "a"), None, 0, 0, b"")


def append(index, size=200):
    return (1 + index, None, None, index, index + 1, record(index, 1, size))
