"""The session of a `BlockingClient` in front of the cluster of `test_sessions_model`.

Each call has a thread, but only one thread runs at a time, and the seed chooses which. A thread
stops where the client would block. The client's search, backoff and requests are real; its
connections and its clock are not.
"""

from __future__ import annotations

import dis
import random
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import msgspec
import pytest

from raft import errors, numbering
from raft.blocking import batches, session_writes
from raft.client.search import NodeSearch
from raft.numbering import SessionCall
from raft.transport.boxes import BoxParser
from raft.transport.client import retry_rules, session_rules
from tests.client.test_sessions_model import OneLog
from tests.client_bench import Asked, Node, Outcome

Line = tuple[str, int]

INTERRUPTED = {
    each.__file__ for each in (session_writes, batches, retry_rules, session_rules, numbering)
}


class Result:
    """What the caller of one command has got."""

    def __init__(self) -> None:
        self.is_there, self.value, self.error = False, None, None

    def end(self, outcome: Any) -> None:
        self.is_there = True
        if isinstance(outcome, BaseException):
            self.error = outcome
        else:
            self.value = outcome


class Caller(threading.Thread):
    """A thread that runs only while the test waits for it."""

    def __init__(self, call: Callable[[], None], trace: Any) -> None:
        super().__init__(daemon=True)
        self.call, self.trace = call, trace
        self.may_go, self.has_stopped = threading.Lock(), threading.Lock()
        self.may_go.acquire()
        self.has_stopped.acquire()
        self.is_ready: Callable[[], bool] = lambda: True
        self.is_done = False
        self.failure: BaseException | None = None
        self.start()

    def run(self) -> None:
        self.may_go.acquire()
        sys.settrace(self.trace)
        try:
            self.call()
        except BaseException as error:
            self.failure = error
        self.is_done = True
        self.has_stopped.release()

    def step(self) -> None:
        self.may_go.release()
        assert self.has_stopped.acquire(timeout=30), "a caller does not return"
        if self.failure is not None:
            raise self.failure

    def block(self, is_ready: Callable[[], bool]) -> None:
        self.is_ready = is_ready
        self.has_stopped.release()
        self.may_go.acquire()


class Wake:
    """An acquired lock whose timeout counts on the model's clock."""

    def __init__(self, cluster: BlockingLog) -> None:
        self.cluster, self.is_locked = cluster, True

    def locked(self) -> bool:
        return self.is_locked

    def release(self) -> None:
        self.is_locked = False

    def acquire(self, timeout: float) -> None:
        self.cluster.block(timeout, lambda: not self.is_locked)
        self.is_locked = True


class Channel:
    """A connection, as the client and as `OneLog` use it."""

    command_bytes, handshake_seconds = 1 << 20, 0.0
    serves = leads = relays = lacks_cluster_id = False
    usable = True

    def __init__(self, cluster: BlockingLog, node: Node) -> None:
        self.cluster, self.node = cluster, node
        self.address, self.server = node.address, node.name
        self.open: list[Asked] = []
        node.connections.append(self)

    def break_off(self) -> None:
        self.usable = False
        self.node.connections.remove(self)
        for asked in self.open:
            asked.refuse(errors.OutcomeUnknown("the connection was lost"))

    async def request(self, name: str, timeout: float) -> dict[str, Any]:
        assert name == "Leader"
        return dict(zip(("leader", "address"), self.node.says, strict=True))

    def post(self, body: bytes) -> Outcome:
        box = box_of(body)
        call = SessionCall(box[b"session"], int(box[b"first_sequence"]), int(box[b"low_mark"]))
        asked = Asked("write", msgspec.msgpack.decode(box[b"commands"]), 0, call)
        self.open.append(asked)
        self.node.asked.append(asked)
        return Outcome(asked.answered)

    async def ask(self, body: Any, read: Any, changes: bool, seconds: float, watchdog: Any) -> Any:
        if isinstance(body, bytes):
            if not self.usable:
                raise errors.NotAppended("the connection is closed")
            if (box := box_of(body))[b"_command"] == b"OpenSession":
                return self.node.opened(box[b"nonce"])
            body = self.post(body)
        self.cluster.block(seconds, lambda: body.is_there)
        if not body.is_there:
            raise errors.Timeout(True)
        if body.error is not None:
            raise body.error
        return body.value


def box_of(body: bytes) -> Any:
    boxes: list[Any] = []
    BoxParser(1 << 20, 64).feed(body, boxes.append)
    return boxes[0]


class Channels:
    """The `Links` of the client."""

    kept, watchdog, seen = None, None, 0

    def __init__(self, cluster: BlockingLog) -> None:
        self.cluster, self.seconds = cluster, cluster.clock.seconds
        self.nodes = {node.address: node for node in cluster.nodes.values()}
        self.search = NodeSearch(self, self.nodes, random.Random(0), 1.0)

    async def reach(self, address: str, seconds: float) -> Any:
        node = self.nodes[address]
        return node.connections[0] if node.connections else Channel(self.cluster, node)

    async def sleep(self, seconds: float) -> None:
        self.cluster.block(seconds, lambda: False)

    def has_arrived(self, address: str) -> bool:
        return False

    def leave(self, link: Channel) -> None:
        """Keep the connection, as the client does for an address without a host name."""


class BlockingLog(OneLog):
    """`OneLog` with blocking callers.

    Attributes:
        lines: how often each line of the client has begun.
        interrupt: the line that raises `KeyboardInterrupt`, and the time at which it does.
    """

    def __init__(
        self,
        window: int,
        rng: random.Random,
        patch: pytest.MonkeyPatch,
        interrupt: tuple[Line, int] | None = None,
    ) -> None:
        super().__init__(window, rng)
        patch.setattr(session_writes, "_acquired_lock", lambda: Wake(self))
        patch.setattr(session_writes, "elapsed_seconds", self.clock.seconds)
        patch.setattr(session_writes, "POSTED_WRITES", 2)
        # No thread stops while it holds the mutex.
        patch.setattr(session_writes, "Mutex", nullcontext)
        patch.setattr(batches, "random", random.Random(0))
        self.writes = session_writes.SessionWrites(Channels(self), None)
        self.callers: list[Caller] = []
        self.lines: Counter[Line] = Counter()
        self.interrupt, self.was_interrupted = interrupt, False

    def trace(self, frame: Any, event: str, _: object) -> Any:
        code = frame.f_code
        if code.co_filename not in INTERRUPTED or code.co_name == "<genexpr>":
            # The finalizer of an unfinished generator would swallow the error.
            return None
        # A line that is only `try:` is outside every handler, and Python raises nothing there.
        if event == "line" and code.co_code[frame.f_lasti] != dis.opmap["NOP"]:
            line = code.co_filename, frame.f_lineno
            self.lines[line] += 1
            if (line, self.lines[line]) == self.interrupt:
                self.was_interrupted = True
                raise KeyboardInterrupt
        return self.trace

    def block(self, seconds: float, is_ready: Callable[[], bool]) -> None:
        end = self.clock.seconds() + seconds
        threading.current_thread().block(lambda: is_ready() or self.clock.seconds() >= end)

    def run_callers(self) -> None:
        """Run the callers until each of them blocks or has returned."""
        while ready := [each for each in self.callers if not each.is_done and each.is_ready()]:
            self.rng.choice(ready).step()

    def write(self, timeout: float) -> None:
        """Begin a single write, or several that are queued or posted."""
        kind = self.rng.choice(["one", "one", "many", "posted"])
        first, count = len(self.outcomes), 1 if kind == "one" else self.rng.randrange(2, 6)
        payloads = [msgspec.msgpack.encode(first + at) for at in range(count)]
        results, end = [Result() for _ in payloads], self.clock.seconds() + timeout
        self.outcomes += results

        def remaining() -> float:
            return end - self.clock.seconds()

        def outcomes() -> list[Any]:
            if kind == "one":
                return [self.writes.write(payloads[0], False, remaining).value]
            writes = session_writes.writes_of(payloads, False)
            is_posted = kind == "posted" and self.writes.post(writes, timeout)
            if is_posted:
                # The application encodes its next commands, while other threads may write.
                self.block(0.05, lambda: False)
            return self.writes.write_all(writes, is_posted, remaining)

        def call() -> None:
            try:
                found = outcomes()
            except errors.RaftError as error:
                found = [error] * count
            except KeyboardInterrupt:
                found = [errors.OutcomeUnknown("interrupted")] * count
            for result, outcome in zip(results, found, strict=True):
                result.end(outcome)

        self.callers.append(caller := Caller(call, self.trace))
        caller.step()

    def turn(self, seconds: float = 0.0) -> None:
        self.clock.advance(seconds)
        self.run_callers()

    def tear(self) -> None:
        """Elect a leader that has only the first command of the last box."""
        if self.log and not (box := self.log[-1]).results:
            asked = box.asked
            asked.answer(errors.OutcomeUnknown(), *[errors.Superseded()] * len(asked.items[1:]))
            box.asked = Asked("write", [msgspec.msgpack.encode(asked.items[0])], 0, asked.call)
            self.elect(self.rng.choice(["n1", "n2", "n3"]))

    def act(self, act: str) -> None:
        if act in ("write", "short"):
            self.write(0.4 if act == "short" else self.rng.choice([8.0, 9.0]))
        elif act == "tear":
            self.tear()
        elif act != "cancel":
            super().act(act)
        # Otherwise the callers are slow, and find that more has happened.
        if self.rng.random() < 0.8:
            self.run_callers()
