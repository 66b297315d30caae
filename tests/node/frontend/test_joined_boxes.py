"""Boxes of one command or query each: joined on their way, and still each for itself."""

from __future__ import annotations

import math
from itertools import pairwise
from typing import Any

import pytest
from zope.interface import implementer

from raft.codec import PLAIN
from raft.errors import (
    CommandTooLarge,
    NodeStopped,
    NotAppended,
    Overloaded,
    RaftError,
    Superseded,
    Timeout,
)
from raft.interfaces import PLAIN_TERMS, IPreparingStateMachine
from raft.node.frontend.joined_boxes import MOST_QUERIES, JoinedCommands
from raft.node.requests.answers import Answers, nobody
from raft.node.requests.batches import BATCH_BYTES, Group
from raft.node.requests.writes import Writes
from raft.transport.arguments import unpack_results
from tests.node.world import Journal, Node, RecordedAnswers, World, cluster, leader_of


class Door:
    """The desk of a leader, and what it answered, in the order of the questions."""

    def __init__(self, **settings: Any) -> None:
        self.world: World
        self.world, self.wire, _ = cluster(1, **settings)
        self.leader: Node = leader_of(self.wire)
        self.world.run(0.2)
        later = self.world.callLater
        # Turn after turn without time between them would be one moment without an end.
        self.world.callLater = lambda delay, *call, **named: later(
            max(delay, 0.0005), *call, **named
        )
        self.desk = self.leader.client_requests()
        self.answers: dict[int, Any] = {}
        self.asked = 0

    def _answer(self) -> Any:
        number, self.asked = self.asked, self.asked + 1

        def answer(packed: Any) -> None:
            assert number not in self.answers
            self.answers[number] = (
                packed if isinstance(packed, RaftError) else unpack_results(packed)
            )

        return answer

    def write(self, *values: Any, seconds: float = 3.0) -> None:
        """Write a box of commands."""
        commands = [PLAIN.encode(["add", value]) for value in values]
        self.desk.write_batch(commands, seconds, self._answer())

    def read(self, *words: str, seconds: float = 3.0) -> None:
        """Ask for how many there are, in a box of its own."""
        self.desk.read_batch([PLAIN.encode([*words])], seconds, PLAIN_TERMS, self._answer())

    @property
    def batches(self) -> list[int]:
        """How many commands each batch has that waits for the next step."""
        return [len(batch.payloads) for batch in self.leader.pending.writes.queued]

    def values(self) -> list[Any]:
        """Run until everything is answered; return the answers, errors by their class."""
        self.world.run(5.0, lambda: len(self.answers) == self.asked)
        found = [self.answers[number] for number in range(self.asked)]
        return [type(each) if isinstance(each, RaftError) else each for each in found]


def test_boxes_of_a_turn_are_one_batch_and_each_has_its_own_answer() -> None:
    door = Door()
    for value in "abcd":
        door.write(value)
    assert door.batches == [4]
    answers = door.values()
    assert [value for ((_, value),) in answers] == list("abcd")
    first = answers[0][0][0]
    assert [index for ((index, _),) in answers] == [first, first + 1, first + 2, first + 3]
    # The next turn has a batch of its own.
    door.write("e")
    assert door.batches == [1]
    assert door.values()[-1] == [[first + 4, "e"]]


def test_no_command_goes_past_one_that_came_before_it() -> None:
    """Joined is only what nothing stands between."""
    door = Door()
    door.write(1)
    door.write(2)
    door.write(3, 4)
    door.write(5)
    door.write(6, seconds=2.0)
    door.write(7)
    assert door.batches == [2, 2, 1, 1, 1]
    door.values()
    assert [value for _, value in door.leader.machine.applied] == [1, 2, 3, 4, 5, 6, 7]


def test_a_batch_has_a_bound_and_so_has_what_is_queued() -> None:
    door = Door(queued_bytes=3 * BATCH_BYTES)
    for _ in range(5):
        door.write("x" * (BATCH_BYTES // 2))
    assert door.batches == [1] * 5
    with pytest.raises(Overloaded):
        door.write("x" * BATCH_BYTES)
    assert door.leader.pending.writes.refused_count == 1
    door.asked -= 1
    assert len(door.values()) == 5


def test_what_is_refused_by_itself_joins_nothing() -> None:
    door = Door()
    door.write(1)
    door.desk.write_batch([b"\x91" * 5000], 3.0, door._answer())
    door.desk.read_batch([bytes(PLAIN.limit_bytes + 1)], 3.0, PLAIN_TERMS, door._answer())
    door.write(2)
    assert door.batches == [2]
    written, deep, large, _ = door.values()
    assert written[0][1] == 1
    assert deep[0].code == "BAD_COMMAND"
    assert isinstance(large[0], CommandTooLarge)


def test_an_answer_that_raises_keeps_nobody_from_its_own(logged_errors: Any) -> None:
    door = Door()

    def broken(_: Any) -> None:
        raise ZeroDivisionError

    for value in (1, 2):
        door.write(value)
        door.desk.write_batch([PLAIN.encode(["add", value])], 3.0, broken)
        door.read()
        door.desk.read_batch([PLAIN.encode([])], 3.0, PLAIN_TERMS, broken)
    assert [type(each) for each in door.values()] == [list] * 4
    assert len(logged_errors.flush(ZeroDivisionError)) == 4


def test_an_error_of_the_whole_reaches_everybody() -> None:
    """What never reached the log is definitely not applied, for each of them."""
    door = Door()
    for value in (1, 2):
        door.write(value)
        door.read()
    door.leader.turn.fail(NodeStopped())
    assert all(issubclass(each, (NotAppended, NodeStopped)) for each in door.values())
    with pytest.raises(NodeStopped):
        door.write(3)


def test_who_was_applied_before_the_machine_took_long_hears_its_result() -> None:
    """What one caller's command costs is no matter of those before it."""
    door, seen = Door(), []

    def on_apply() -> None:
        seen.append(1)
        if len(seen) == 2:
            door.world.rightNow += 4.0

    door.leader.machine.on_apply = on_apply
    for value in "abcd":
        door.write(value)
    assert door.batches == [4]
    *answered, late = door.values()
    assert [value for ((_, value),) in answered] == list("abc")
    assert late is Timeout


def test_who_comes_late_in_a_long_turn_has_its_own_time() -> None:
    door = Door()
    for _ in range(2):
        door.write("x", seconds=0.2)
        door.read(seconds=0.2)
        door.world.rightNow += 0.25
    assert door.batches == [1, 1]
    door.world.rightNow -= 0.25
    assert [type(each) for each in door.values()] == [type, type, list, list]


def test_another_leader_that_has_half_of_a_batch_replaces_only_the_other_half() -> None:
    """L9: the callers have nothing to do with each other."""
    writes, told = Writes(Answers()), [RecordedAnswers() for _ in range(4)]
    waiting = [each.answers.append for each in told]
    batch = JoinedCommands([b"x"] * 4, 9.0, nobody, waiting=waiting)
    writes.queue(batch)
    writes.proposed[1] = Group(writes.take_queued(), 4)
    writes.accepted(1, 10, 14, 1)
    writes.truncated(12)
    writes.applied(10, [("", b"\x01"), ("", b"\x02"), ("", b"\x09")])
    writes.settle_replaced(13, 2, lambda _: 2)
    writes.answers.give()
    assert [each.answers for each in told[:2]] == [[b"\x91\x92\xa0\x01"], [b"\x91\x92\xa0\x02"]]
    assert [type(each.answers[0]) for each in told[2:]] == [Superseded] * 2
    assert (batch.waiting, writes.deadlines.next) == ([], math.inf)


def test_queries_of_a_turn_are_one_batch_and_each_has_its_own_answer() -> None:
    door = Door()
    reads = door.leader.pending.reads
    for _ in range(MOST_QUERIES):
        door.read()
    door.read("refuse")
    door.read(seconds=2.0)
    assert [len(batch.queries) for batch in reads.queued] == [MOST_QUERIES, 1, 1]
    alone = door.leader.pending.reads.waiting_bytes / (MOST_QUERIES + 2)
    assert alone > 256
    answers = door.values()
    assert answers[0] == answers[-1] == [0]
    assert answers[MOST_QUERIES][0].code == "COMMAND_ERROR"
    assert reads.waiting_bytes == 0


@implementer(IPreparingStateMachine)
class Unready(Journal):
    """A journal that is never ready for `["slow"]`."""

    def prepare(self, query: Any, may_work: bool) -> bool:
        return query != ["slow"]


def test_a_query_that_takes_turns_lets_those_that_came_with_it_go() -> None:
    """R5: they were joined for the way, not for the state."""
    door = Door(machine=Unready())
    door.read()
    door.read("slow", seconds=3.0)
    door.read()
    door.world.run(0.1)
    assert door.answers == {0: [0], 2: [0]}
    assert door.values() == [[0], Timeout, [0]]
    assert door.leader.pending.reads.waiting_bytes == 0


class Slow(Journal):
    """A journal whose answers take 15 ms each, and that notes when it gave them."""

    def __init__(self) -> None:
        super().__init__()
        self.world = World()
        self.at: list[float] = []

    def query(self, query: Any) -> Any:
        self.world.rightNow += 0.015
        self.at.append(self.world.rightNow)
        return super().query(query)


def test_slow_queries_leave_time_for_all_else() -> None:
    """R5: a leader that does nothing but answer for a second is taken for dead."""
    machine = Slow()
    door = Door(machine=machine)
    machine.world = door.world
    for number in range(40):
        door.read(seconds=2.0 + number // 20)
    answers = door.values()
    codes = [getattr(each, "code", each) for (each,) in answers]
    assert codes == [*[0] * 4, *["OVERLOADED"] * 16] * 2
    # The second batch had a turn of its own.
    pauses = [following - at > 0.0151 for at, following in pairwise(machine.at)]
    assert pauses == [False, False, False, True, False, False, False]
