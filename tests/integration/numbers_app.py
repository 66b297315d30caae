"""State machines that keep a list of numbers, and that every release of txraft can import.

Each class takes `["add", {"number": N}]`, and answers `["numbers"]`.
"""

import os
from pathlib import Path

import msgspec
from attrs import Factory, define
from zope.interface import implementer

from raft.interfaces import IOnDiskStateMachine, IStateMachine


@implementer(IStateMachine)
class InMemory:
    def __init__(self):
        self.numbers = []

    def apply(self, command, context):
        self.numbers.append(command[1]["number"])

    def query(self, query):
        return self.numbers[:]

    def snapshot(self):
        return iter([msgspec.json.encode(self.numbers)])

    def restore(self, chunks):
        self.numbers = msgspec.json.decode(b"".join(chunks))


@implementer(IOnDiskStateMachine)
class OnDisk(InMemory):
    def __init__(self, directory):
        self.path, self.numbers, self.notes = Path(directory, "state"), [], {}

    def open(self):
        self.path.parent.mkdir(exist_ok=True)
        if self.path.exists():
            self.numbers, self.notes = msgspec.msgpack.decode(self.path.read_bytes())
        return list(self.notes.items())

    def begin(self):
        pass

    def commit(self, last_applied, notes):
        self.notes = {key: it for key, it in {**self.notes, **notes}.items() if it is not None}
        (new := self.path.with_name("new")).write_bytes(
            msgspec.msgpack.encode([self.numbers, self.notes])
        )
        os.rename(new, self.path)

    def close(self):
        pass


def __getattr__(name):
    """Return the class for `WithReplicated`, `WithCoordinated` or `WithDurable`."""
    if not name.startswith("With"):
        raise AttributeError(name)
    from raft import objects

    @define
    class Numbers(getattr(objects, name.removeprefix("With"))):
        rows: objects.Table[int, int] = Factory(objects.Table)

        @objects.command
        def add(self, number: int) -> None:
            self.rows[len(self.rows)] = number

        @objects.query
        def numbers(self) -> list[int]:
            return list(self.rows.values())

    return globals().setdefault(name, Numbers)
