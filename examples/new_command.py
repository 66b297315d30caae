"""Second releases that add a command: one with plain values, and one with a typed codec.

Run this file to see a deploy and a rollback of each; docs/howto/upgrade.md explains it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from counter import Counter
from zope.interface import implementer

from raft import UnknownCommand
from raft.codec import Codec
from raft.interfaces import Context, IStateMachine, IVersionedStateMachine, Value


@implementer(IVersionedStateMachine)
class ResettableCounter(Counter):
    version, active_version = 2, 1

    def apply(self, command: Value, context: Context) -> Value:
        if command == ["reset"] and self.active_version >= 2:
            self.counts.clear()
            return None
        return super().apply(command, context)  # refuses it as the first release does

    def switch(self, version: int) -> None: ...


class Add(msgspec.Struct, tag=True):
    amount: int


class Reset(msgspec.Struct, tag=True): ...


@implementer(IStateMachine)
class Total:
    compare_snapshots = True
    codec = Codec(Add)
    total = 0

    def apply(self, command: Any, context: Context) -> Value:
        self.total += command.amount
        return self.total

    def query(self, query: Value) -> Value:
        return self.total

    def snapshot(self) -> list[bytes]:
        return [str(self.total).encode()]

    def restore(self, chunks: Iterator[bytes]) -> None:
        self.total = int(b"".join(chunks))


@implementer(IVersionedStateMachine)
class ResettableTotal(Total):
    codec = Codec(Add | Reset)  # the first release has Codec(Add)
    version, active_version = 2, 1

    def apply(self, command: Any, context: Context) -> Value:
        if not isinstance(command, Reset):
            return super().apply(command, context)
        if self.active_version < 2:
            raise UnknownCommand
        self.total = 0
        return None

    def switch(self, version: int) -> None: ...


if __name__ == "__main__":
    from raft.errors import Refused
    from raft.testing import InProcessCluster

    releases = [(Counter, ResettableCounter, ["reset"]), (Total, ResettableTotal, Reset())]
    for first, second, reset in releases:
        with InProcessCluster(first) as cluster:
            for release in (second, first, second):
                cluster.deploy(release)
                try:
                    cluster.run(cluster.client().write(reset))
                except Refused as error:
                    print(type(error).__name__, end=" ")
                cluster.advance(2)
            cluster.migrate()
            print(cluster.run(cluster.client().write(reset)))
