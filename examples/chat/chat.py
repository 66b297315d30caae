"""A chat on several hosts. Each runs a node, and tells its own users what anyone has said."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from twisted.protocols.basic import LineOnlyReceiver
from twisted.python.failure import Failure
from zope.interface import implementer

import raft


@implementer(raft.IStateMachine)
class Room:
    """The replicated state: the latest 20 lines, each with its number."""

    compare_snapshots = True

    def __init__(self) -> None:
        self.count = 0
        self.lines: list[bytes] = []

    def apply(self, command: raft.Value, context: raft.Context) -> raft.Value:
        match command:
            case ["say", bytes(name), bytes(text)]:
                self.count += 1
                self.lines = [*self.lines[-19:], b"%d <%s> %s" % (self.count, name, text)]
                return self.lines[-1]
        raise raft.CommandError("bad-command", 'expected ["say", name, text]')

    def query(self, query: raft.Value) -> raft.Value:
        return [*self.lines]

    def snapshot(self) -> list[bytes]:
        return [msgspec.msgpack.encode([self.count, self.lines])]

    def restore(self, chunks: Iterator[bytes]) -> None:
        self.count, self.lines = msgspec.msgpack.decode(b"".join(chunks))


class User(LineOnlyReceiver):
    """One connection. Its first line is the user's name."""

    delimiter = b"\n"
    name = b""

    def __init__(self, node: raft.RaftService) -> None:
        self.node = node

    def connectionMade(self) -> None:
        self.unobserve = self.node.observe_commands(self.applied, self.reset)

    def connectionLost(self, reason: object = None) -> None:
        self.unobserve()

    def reset(self, index: int, query: Callable[[object], Any]) -> None:
        """Begin from the state: at first, and when the node cannot report each command."""
        for line in [b"* The latest lines:", *query(None)]:
            self.tell(line)

    def applied(self, index: int, command: raft.Value, line: bytes) -> None:
        self.tell(line)

    def lineReceived(self, line: bytes) -> None:
        if self.name:
            self.node.write_once(["say", self.name, line.strip()]).addErrback(self.failed)
        else:
            self.name = line.strip()

    def failed(self, failure: Failure) -> None:
        failure.trap(raft.RaftError)
        self.tell(b"* Your line may be lost: %s" % failure.getErrorMessage().encode())

    def tell(self, line: bytes) -> None:
        LineOnlyReceiver.sendLine(self, line)
