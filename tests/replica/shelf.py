"""A state machine on a simulated disk."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from attrs import define, field
from zope.interface import implementer

from raft.errors import CommandError
from raft.interfaces import Context, IOnDiskStateMachine, IStateMachine, Value


@implementer(IStateMachine)
class Effects:
    """Writes down each effect: [session, number]; the answer is how many there were."""

    def __init__(self) -> None:
        self.effects: list[Value] = []

    def apply(self, command: Value, context: Context) -> Value:
        assert isinstance(command, list)
        self.effects.append(command)
        count = len(self.effects)
        if count % 5 == 4:
            raise CommandError("refused", str(count))
        return [count, b"x" * (count % 7) * 3]

    def query(self, query: Value) -> Value:
        return None

    def snapshot(self) -> list[bytes]:
        return [msgspec.msgpack.encode(self.effects)]

    def restore(self, chunks: object) -> None:
        self.effects = msgspec.msgpack.decode(b"".join(chunks))  # type: ignore[call-overload]


@define
class Disk:
    """What outlives a process."""

    effects: list[Value] = field(factory=list)
    notes: dict[bytes, bytes] = field(factory=dict)
    last_applied: int = 0
    broken: bool = False
    commits: int = 0


@implementer(IOnDiskStateMachine)
class Shelf(Effects):
    """The same, with a disk: what is not committed is lost."""

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self.disk = disk
        self.inside = False
        self.notes: dict[bytes, bytes] = {}

    def open(self) -> list[tuple[bytes, bytes]]:
        self.effects = list(self.disk.effects)
        self.notes = dict(self.disk.notes)
        # In no order that anybody is promised.
        return list(reversed(self.notes.items()))

    def begin(self) -> None:
        assert not self.inside
        self.inside = True

    def apply(self, command: Value, context: Context) -> Value:
        assert self.inside
        return super().apply(command, context)

    def restore(self, chunks: object) -> None:
        assert self.inside
        super().restore(chunks)
        self.notes = {}

    def commit(self, last_applied: int, notes: Mapping[bytes, bytes | None]) -> None:
        assert self.inside
        self.inside = False
        if self.disk.broken:
            raise OSError(5, "the computer has lost power")
        for key, value in notes.items():
            if value is None:
                # Only what is there is removed: the replica knows what it has stored.
                del self.notes[key]
            else:
                self.notes[key] = value
        self.disk.effects, self.disk.notes = list(self.effects), dict(self.notes)
        self.disk.last_applied = last_applied
        self.disk.commits += 1

    def close(self) -> None:
        self.inside = False
