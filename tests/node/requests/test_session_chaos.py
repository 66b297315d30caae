"""Sessions under random faults: each command once, in order, and one result for all copies."""

from __future__ import annotations

import random
from typing import Any

import msgspec
import pytest
from attrs import Factory, define

from raft.codec import PLAIN
from raft.errors import RaftError
from raft.formats.records import (
    NONCE_BYTES,
    Kind,
    encode_registration,
    session_id,
    session_payloads,
)
from raft.node.requests.batches import Batch, SequenceRange
from raft.numbering import Numbering, OpenedSession, SessionCall
from tests.node.faults import CallsUnderFaults
from tests.node.world import Node, RecordedAnswers, leader_of

SEEDS = range(6)
CLIENTS = 3
STEPS = 250


@define(eq=False)
class Box:
    """Commands that were sent together, any number of times; `results` once there is an answer."""

    call: SessionCall
    count: int
    answers: list[Any] = Factory(list)
    results: list[Any] | None = None
    copies: int = 0


class Client:
    """Sends its boxes to whatever node, as often as it takes."""

    def __init__(self, name: int, leader: Node, rng: random.Random) -> None:
        self.name, self.rng = name, rng
        nonce, told = rng.randbytes(NONCE_BYTES), RecordedAnswers()
        batch = Batch([encode_registration(nonce)], 99.0, told.answers.append, Kind.REGISTER)
        leader.pending.write(batch)
        leader.world.run(2.0, lambda: told.answers)
        ((_, encoded),) = told.answers[0]
        id = session_id(msgspec.msgpack.decode(encoded)[0], nonce)
        self.numbering = Numbering(OpenedSession(id, 3600.0, 1000, 1 << 20))
        self.boxes: list[Box] = []

    @property
    def open(self) -> list[Box]:
        return [box for box in self.boxes if box.results is None]

    def tag(self, number: int) -> int:
        return self.name * 1_000_000 + number

    def issue(self) -> None:
        """Give numbers to some more commands."""
        count = self.rng.choice([1, 1, 2, 5])
        if len(self.open) < 12:
            self.boxes.append(Box(self.numbering.next(count), count))

    def send(self, node: Node, boxes: list[Box]) -> None:
        for box in boxes:
            call = self.numbering.again(box.call)
            numbers = range(call.sequence, call.sequence + box.count)
            commands = [PLAIN.encode(["add", self.tag(number)]) for number in numbers]
            box.copies += 1
            batch = Batch(
                session_payloads(call.id, call.sequence, call.low_mark, commands),
                node.clock() + self.rng.choice([0.05, 0.3, 2.0]),
                box.answers.append,
                Kind.SESSION_COMMAND,
                SequenceRange(call.id, numbers.start, numbers.stop, call.low_mark),
            )
            node.pending.write(batch)

    def hear(self) -> None:
        """Take what was answered; the first answer counts, and the others must agree with it."""
        for box in self.boxes:
            answers = [each for each in box.answers if not isinstance(each, RaftError)]
            for outcomes in answers:
                if box.results is None:
                    assert all(not code for code, _ in outcomes), outcomes
                    box.results = [msgspec.msgpack.decode(encoded) for _, encoded in outcomes]
                    self.numbering.answered(box.call.sequence, box.count)
                else:
                    self.check_copy(box, outcomes)
            box.answers.clear()

    def check_copy(self, box: Box, outcomes: list[Any]) -> None:
        assert box.results is not None
        for result, (code, encoded) in zip(box.results, outcomes, strict=True):
            # A copy that came late is told that it was answered before.
            assert code == "STALE_SEQUENCE" or (
                not code and msgspec.msgpack.decode(encoded) == result
            )

    def act(self, nodes: list[Node]) -> None:
        self.hear()
        if self.rng.random() < 0.6:
            self.issue()
        leaders = [node for node in nodes if node.leads]
        node = self.rng.choice(leaders if leaders and self.rng.random() < 0.9 else nodes)
        match self.rng.choice(["all", "all", "new", "new", "some", "nothing"]):
            case "all":
                self.send(node, self.open)
            case "new":
                self.send(node, [box for box in self.open if not box.copies])
            case "some":
                # Out of order, and with gaps.
                self.send(node, self.rng.sample(self.open, len(self.open) // 2))


def run_seed(seed: int) -> tuple[CallsUnderFaults, list[Client]]:
    driver = CallsUnderFaults(seed)
    leader = leader_of(driver.wire)
    clients = [Client(name, leader, driver.rng) for name in range(1, CLIENTS + 1)]
    for _ in range(STEPS):
        for client in clients:
            client.act(driver.nodes)
        driver.inject_fault()
    return driver, clients


def finish(driver: CallsUnderFaults, clients: list[Client]) -> None:
    """Let every client send what is open until it has an answer."""
    driver.recover()
    for _ in range(20):
        leader = leader_of(driver.wire, seconds=10.0)
        for client in clients:
            client.hear()
            client.send(leader, client.open)
        driver.world.run(1.0)
        for client in clients:
            client.hear()
        if not any(client.open for client in clients):
            break
    driver.world.run(3.0)
    assert not any(client.open for client in clients)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_each_command_of_a_session_is_applied_once_and_in_order(seed: int) -> None:
    """S2, S7, S8, S9, sc-Q2: whoever leads, whatever is lost, sent twice or sent too early."""
    driver, clients = run_seed(seed)
    finish(driver, clients)
    nodes = driver.nodes
    assert [node.failures for node in nodes] == [[], [], []]
    journal = nodes[0].machine.applied
    assert all(node.machine.applied == journal for node in nodes)
    assert len({node.replica.digest for node in nodes}) == 1
    # The driver itself writes beside them, without sessions.
    tags = [command[1] for command in journal if isinstance(command[1], int)]
    for client in clients:
        last = client.numbering.next_sequence
        own = [tag for tag in tags if client.tag(1) <= tag < client.tag(1_000_000)]
        assert own == [client.tag(number) for number in range(1, last)]
        for box in client.boxes:
            first = box.call.sequence
            assert [result[1] for result in box.results or []] == [
                client.tag(number) for number in range(first, first + box.count)
            ]
    assert all(not node.pending.order.pending_sessions for node in nodes)
    for node in nodes:
        node.stop()
    driver.world.run(0.1)
    assert driver.world.getDelayedCalls() == []


def test_the_faults_have_effects() -> None:
    """The test above would pass where nothing is ever sent twice, joined or early."""
    driver, clients = run_seed(3)
    boxes = [box for client in clients for box in client.boxes]
    assert len(boxes) > 60
    assert sum(box.copies > 1 for box in boxes) > 30
    assert sum(node.pending.order.joined_count for node in driver.nodes) > 10
