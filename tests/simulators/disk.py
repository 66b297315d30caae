"""A simulated disk: `Files` in memory, for crash tests of the storage and for simulated machines.

It separates what a program sees (the page cache) from what survives a loss of power, and can let
any single call fail. It fills up, and its bits rot. A process that is killed loses nothing: the
next one sees what it wrote, synced or not.

`lose_power` leaves one of the states that a loss of power may leave, at random. `crash_states`
lists them, for each point of the past: each write that was not synced may be there or not, whole
or in part; each change of a directory likewise.

After a failed sync the program still sees what it wrote, but no later sync brings it to the
disk: the pages pass for clean. It has one directory: paths differ in their last component only.
"""

from __future__ import annotations

import errno
import itertools
import os
import random
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from attrs import define, field, frozen

SECTOR_BYTES = 512
ALL_SUBSETS_UP_TO = 5
RANDOM_SUBSETS = 40
MOST_PREFIXES = 8
MOST_TORN = 3
RANDOM_TEARS = 3
KEPT_SHARES: Final = (0.0, 0.0, 0.1, 0.5, 1.0)
"""How likely an unsynced write survives; drawn anew for each loss of power."""


@frozen
class Operation:
    """One thing that was done: `file` numbers the file, not its name."""

    kind: str
    file: int = 0
    offset: int = 0
    content: bytes = b""
    name: str = ""
    new_name: str = ""

    @property
    def sectors(self) -> list[Operation]:
        """A write, cut where its sectors end."""
        first = SECTOR_BYTES - self.offset % SECTOR_BYTES
        size_bytes = len(self.content)
        cuts = [0, *range(first, size_bytes, SECTOR_BYTES), size_bytes]
        return [
            Operation("write", self.file, self.offset + begin, self.content[begin:end])
            for begin, end in itertools.pairwise(cuts)
        ]

    @property
    def name_changes(self) -> list[tuple[str, int | None]]:
        """What a change of the directory does: (name, the file that has it then, or None)."""
        if self.kind == "create":
            return [(self.name, self.file)]
        if self.kind == "rename":
            # A file system logs which file gets the name, whatever had the old name on disk.
            return [(self.name, None), (self.new_name, self.file)]
        return [(self.name, None)]


@define
class _State:
    """Names and contents; files by number."""

    names: dict[str, int] = field(factory=dict)
    contents: dict[int, bytearray] = field(factory=dict)

    @classmethod
    def holding(cls, files: dict[str, bytes], first: int = 1) -> _State:
        state = cls()
        for number, (name, content) in enumerate(files.items(), first):
            state.names[name], state.contents[number] = number, bytearray(content)
        return state

    def apply(self, operation: Operation) -> None:
        if operation.kind == "write":
            content = self.contents.setdefault(operation.file, bytearray())
            if len(content) < operation.offset:
                content.extend(bytes(operation.offset - len(content)))
            end = operation.offset + len(operation.content)
            content[operation.offset : end] = operation.content
            return
        if operation.kind == "create":
            self.contents.setdefault(operation.file, bytearray())
        _change(self.names, operation.name_changes)

    def copy(self) -> _State:
        contents = {file: bytearray(content) for file, content in self.contents.items()}
        return _State(dict(self.names), contents)

    @property
    def files(self) -> dict[str, bytes]:
        """Contents by name."""
        contents = self.contents
        return {name: bytes(contents.get(file, b"")) for name, file in sorted(self.names.items())}


def _change(names: dict[str, int], changes: Sequence[tuple[str, int | None]]) -> None:
    for name, file in changes:
        if file is None:
            names.pop(name, None)
        else:
            names[name] = file


@define
class _Medium:
    """What is safe, and the writes and changes of names since that are not."""

    safe: _State = field(factory=_State)
    writes: list[Operation] = field(factory=list)
    renames: list[Operation] = field(factory=list)

    def copy(self) -> _Medium:
        return _Medium(self.safe.copy(), list(self.writes), list(self.renames))

    def take(self, operation: Operation) -> None:
        """Take one operation into account."""
        if operation.kind == "write":
            self.writes.append(operation)
        elif operation.kind in ("sync", "forget"):
            if operation.kind == "sync":
                for write in self.writes:
                    if write.file == operation.file:
                        self.safe.apply(write)
            self.writes = [write for write in self.writes if write.file != operation.file]
        elif operation.kind == "sync_directory":
            for rename in self.renames:
                self.safe.apply(rename)
            self.renames = []
        else:
            self.renames.append(operation)

    def outcomes(self, rng: random.Random, tears: int) -> Iterator[_State]:
        """Yield what the disk may hold if power is lost."""
        for kept_names in _subsets(self.renames, rng):
            named = self.safe.copy()
            for rename in kept_names:
                named.apply(rename)
            for kept in _subsets(self.writes, rng):
                yield _written(named, kept)
                # Any one may be torn: those before it in the list need not be older on disk.
                for at in range(max(0, len(kept) - MOST_TORN), len(kept)):
                    for torn in _tears(kept[at], rng, tears):
                        yield _written(named, [*kept[:at], *torn, *kept[at + 1 :]])

    def lose(self, seen: dict[str, int], rng: random.Random) -> None:
        """Make one outcome, drawn at random, what is safe; `seen` are the names before."""
        share = rng.choice(KEPT_SHARES)
        names = self.safe.names
        _change(names, _some_changes(self.renames, rng))
        # Each file once, in an order that a seed gives again.
        places = [(seen.get(name), names.get(name)) for name in sorted({*seen, *names})]
        for file in dict.fromkeys(itertools.chain.from_iterable(places)):
            for write in self.writes:
                if write.file == file:
                    for part in _some_parts(write, rng, share):
                        self.safe.apply(part)
        contents = self.safe.contents
        self.safe.contents = {file: contents.get(file, bytearray()) for file in names.values()}
        self.writes, self.renames = [], []


@define(eq=False)
class SimulatedDisk:
    """`Files` in memory.

    Attributes:
        fault: is asked before each call with its name and number (from 1); it may raise OSError,
            or whatever ends the process, or return how many bytes a pwrite shall write.
        capacity_bytes: how much fits; None for everything.
        refused: is called once when something does not fit any more.
        grows: whether `allocate` makes a file larger, as on most file systems.
        operations: all that was done since the disk was made, filled or lost power.
        dropped: how many writes were not synced when power was lost.
    """

    fault: Callable[[str, int], int | None] | None = None
    capacity_bytes: int | None = None
    refused: Callable[[], object] = lambda: None
    grows: bool = False
    calls: int = 0
    operations: list[Operation] = field(factory=list)
    dropped: int = 0
    _seen: _State = field(factory=_State)
    _open: dict[int, int] = field(factory=dict)
    _next: int = 1
    _next_fd: int = 1000
    _medium: _Medium = field(factory=_Medium)
    """As it was before the first of `operations`."""

    @classmethod
    def holding(cls, files: dict[str, bytes], grows: bool = False) -> SimulatedDisk:
        """Return a disk on which these files are safe."""
        disk = cls(grows=grows)
        disk.hold(files)
        return disk

    def hold(self, files: dict[str, bytes]) -> None:
        """Have these files and no others, all of them safe."""
        self._begin(_Medium(_State.holding(files, self._next)))
        self._next += len(files)

    def contents(self) -> dict[str, bytes]:
        """Return all files as a program sees them."""
        return self._seen.files

    @property
    def used_bytes(self) -> int:
        """How much all files take."""
        return sum(len(self._seen.contents[file]) for file in self._seen.names.values())

    # Files.

    def open(self, path: str, create: bool = False) -> int:
        """See `Files.open`."""
        self._ask("open")
        name = os.path.basename(path)
        if create:
            if name in self._seen.names:
                raise _error(errno.EEXIST, path)
            self._record(Operation("create", self._next, name=name))
            self._next += 1
        elif name not in self._seen.names:
            raise _error(errno.ENOENT, path)
        self._next_fd += 1
        self._open[self._next_fd] = self._seen.names[name]
        return self._next_fd

    def close(self, fd: int) -> None:
        """See `Files.close`."""
        if self._open.pop(fd, None) is None:
            raise _error(errno.EBADF)

    def size(self, fd: int) -> int:
        """See `Files.size`."""
        return len(self._content(fd))

    def pread(self, fd: int, size_bytes: int, offset: int) -> bytes:
        """See `Files.pread`."""
        self._ask("pread")
        return bytes(self._content(fd)[offset : offset + size_bytes])

    def pwrite(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """See `Files.pwrite`."""
        limit = self._ask("pwrite")
        written = b"".join(buffers)[:limit]
        self._claim(offset + len(written) - len(self._content(fd)))
        self._record(Operation("write", self._open[fd], offset, written))
        return len(written)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        """See `Files.allocate`."""
        self._ask("allocate")
        old_bytes = len(self._content(fd))
        grow = offset + size_bytes - old_bytes
        self._claim(grow)
        if self.grows and grow > 0:
            self._record(Operation("write", self._open[fd], old_bytes, bytes(grow)))

    def pwrite_synced(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """See `Files.pwrite_synced`: the power may fail between its write and its sync."""
        try:
            count = self.pwrite(fd, buffers, offset)
            self.fdatasync(fd)
        except InterruptedError:
            return 0
        return count

    def fdatasync(self, fd: int) -> None:
        """See `Files.fdatasync`."""
        self._content(fd)
        try:
            self._ask("fdatasync")
        except InterruptedError:
            raise
        except OSError:
            self._record(Operation("forget", self._open[fd]))
            raise
        self._record(Operation("sync", self._open[fd]))

    def rename(self, old: str, new: str) -> None:
        """See `Files.rename`."""
        self._ask("rename")
        name, new_name = os.path.basename(old), os.path.basename(new)
        if name not in self._seen.names:
            raise _error(errno.ENOENT, old)
        self._record(Operation("rename", self._seen.names[name], name=name, new_name=new_name))

    def unlink(self, path: str) -> None:
        """See `Files.unlink`."""
        self._ask("unlink")
        if os.path.basename(path) not in self._seen.names:
            raise _error(errno.ENOENT, path)
        self._record(Operation("unlink", name=os.path.basename(path)))

    def sync_directory(self, path: str) -> None:
        """See `Files.sync_directory`."""
        self._ask("sync_directory")
        self._record(Operation("sync_directory"))

    def names(self, path: str) -> list[str]:
        """See `Files.names`."""
        self._ask("names")
        return sorted(self._seen.names)

    # What happens to the disk.

    def crash_states(
        self, start: int = 0, rng: random.Random | None = None, tears: int = RANDOM_TEARS
    ) -> Iterator[tuple[int, dict[str, bytes]]]:
        """Yield (count of operations done, files) for every crash after operation `start`.

        Files are named and whole as after a restart. The same files may come up again. Each write
        that may be torn is torn at random in `tears` ways of each kind, besides the regular ones.
        """
        rng = rng or random.Random(0)
        medium = self._medium.copy()
        for done in range(len(self.operations) + 1):
            if done:
                medium.take(self.operations[done - 1])
            if done >= start:
                for state in medium.outcomes(rng, tears):
                    yield done, state.files

    def process_died(self) -> None:
        """Close all files; the cache stays."""
        self._open.clear()

    def lose_power(self, rng: random.Random) -> None:
        """Lose the cache: of what was not synced anything may be there, in part too."""
        medium = self._settled()
        self.dropped += len(medium.writes)
        medium.lose(self._seen.names, rng)
        self._begin(medium)

    def flip(self, name: str, offset: int, bit: int) -> None:
        """Let one bit rot, in the cache too."""
        file = self._seen.names[name]
        for state in (self._seen, self._settled().safe):
            content = state.contents.get(file, bytearray())
            if offset < len(content):
                content[offset] ^= 1 << bit

    def _begin(self, medium: _Medium) -> None:
        """See what is safe on `medium`, and nothing else."""
        self._medium = medium
        self.operations.clear()
        self._open.clear()
        self._seen = medium.safe.copy()

    def _settled(self) -> _Medium:
        """Bring the medium up to date, and forget the past."""
        for operation in self.operations:
            self._medium.take(operation)
        self.operations.clear()
        return self._medium

    def _ask(self, call: str) -> int | None:
        self.calls += 1
        return self.fault(call, self.calls) if self.fault is not None else None

    def _claim(self, size_bytes: int) -> None:
        most = self.capacity_bytes
        if most is not None and size_bytes > 0 and self.used_bytes + size_bytes > most:
            callback, self.refused = self.refused, lambda: None
            callback()
            raise _error(errno.ENOSPC)

    def _content(self, fd: int) -> bytearray:
        number = self._open.get(fd)
        if number is None:
            raise _error(errno.EBADF)
        return self._seen.contents[number]

    def _record(self, operation: Operation) -> None:
        self.operations.append(operation)
        if operation.kind in ("write", "create", "rename", "unlink"):
            self._seen.apply(operation)


def _error(code: int, name: str = "") -> OSError:
    return OSError(code, os.strerror(code), name)


def _written(named: _State, writes: Sequence[Operation]) -> _State:
    state = named.copy()
    for write in writes:
        state.apply(write)
    return state


def _subsets(pending: list[Operation], rng: random.Random) -> Iterator[list[Operation]]:
    if len(pending) <= ALL_SUBSETS_UP_TO:
        for size in range(len(pending), -1, -1):
            yield from map(list, itertools.combinations(pending, size))
        return
    for size in range(len(pending) + 1):
        yield pending[:size]
    for one in range(len(pending)):
        yield pending[:one] + pending[one + 1 :]
        yield [pending[one]]
    for _ in range(RANDOM_SUBSETS):
        yield [one for one in pending if rng.random() < 0.5]


def _tears(write: Operation, rng: random.Random, tears: int) -> Iterator[list[Operation]]:
    """Yield parts of a write: prefixes of its sectors, some of them, cuts within one."""
    sectors = write.sectors
    if len(sectors) > 1:
        for count in range(1, min(len(sectors), MOST_PREFIXES)):
            yield sectors[:count]
        yield sectors[1:]
        for _ in range(tears):
            yield [sector for sector in sectors if rng.random() < 0.5]
    if len(write.content) > 1:
        for _ in range(tears):
            middle = rng.randrange(1, len(write.content))
            yield [Operation("write", write.file, write.offset, write.content[:middle])]


def _some_changes(renames: Sequence[Operation], rng: random.Random) -> list[tuple[str, int | None]]:
    """Draw which changes of names survive; of a rename, one half may."""
    changes = [change for rename in renames for change in rename.name_changes]
    if rng.random() < 0.7:
        # A journal keeps the order of names; a cut somewhere in it.
        return changes[: rng.randint(0, len(changes))]
    return [each for each in changes if rng.random() < 0.5]


def _some_parts(write: Operation, rng: random.Random, share: float) -> list[Operation]:
    """Draw what survives of a write: with the probability `share` all of it, or some sectors."""
    if rng.random() >= share:
        return []
    if rng.random() < 0.5:
        return [write]
    return [sector for sector in write.sectors if rng.random() < 0.5]
