"""A client that records its history."""

from __future__ import annotations

import random
from typing import Any

from raft.errors import NotApplied, Timeout
from raft.tools.checker.history import Open, Recorder
from tests.node.world import Node, Outcome, Wire

KEYS = ("x", "y")


class Client:
    """One client: one operation at a time, against whichever node it likes."""

    def __init__(self, name: str, recorder: Recorder, rng: random.Random) -> None:
        self.name, self.recorder, self.rng = name, recorder, rng
        self.open: Open | None = None
        self.count = 0

    def act(self, wire: Wire) -> None:
        if self.open is not None:
            return
        nodes = [node for node in wire.nodes.values() if node.context.turns.is_open]
        leaders = [node for node in nodes if node.leads]
        node = self.rng.choice(leaders if leaders and self.rng.random() < 0.9 else nodes)
        op, key = (
            self.rng.choice(["set", "get", "get", "cas", "append"]),
            self.rng.choice(KEYS),
        )
        self.count += 1
        value, expected = f"{self.name}{self.count}", None
        if op == "append":
            key = f"list-{key}"
        elif op == "cas":
            expected = f"{self.rng.choice('abc')}{self.rng.randint(1, self.count)}"
        written = None if op == "get" else value
        self.open = self.recorder.begin(self.name, op, key, written, expected)
        asked = self._ask(node, op, key, value, expected)
        asked.deferred.addCallback(lambda _: self._ended(asked.value))

    def _ask(self, node: Node, op: str, key: str, value: str, expected: str | None) -> Outcome:
        if op == "get":
            return node.read(["get", key], 1.0)
        command = [op, key, expected, value] if op == "cas" else [op, key, value]
        return node.write(command, 1.0)

    def _ended(self, value: Any) -> None:
        operation, self.open = self.open, None
        assert operation is not None
        if not isinstance(value, Exception):
            operation.returned(value)
        elif isinstance(value, NotApplied) or (isinstance(value, Timeout) and not value.appended):
            operation.refused()
        else:
            operation.unknown()
