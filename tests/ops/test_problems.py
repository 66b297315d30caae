"""What a node judges from its status, and what its page remembers."""

from __future__ import annotations

import shlex
from collections import deque

import pytest

from raft.ops.chronicle import EVENT_SECONDS, MOST_EVENTS, SAMPLES, Chronicle
from raft.ops.histogram import Histogram
from raft.ops.problems import KINDS, problems, seen_from_outside
from tests.cli.test_help import parse
from tests.ops.statuses import status_with


@pytest.mark.parametrize("kind", KINDS)
def test_each_problem_is_found_alone_and_its_commands_exist(kind: str) -> None:
    assert problems(status_with()) == []
    answered = ["it's $(odd)"] if kind == "cut-off" else []
    (found,) = seen_from_outside(problems(status_with(kind, "it's $(odd)")), answered, {})
    assert found["kind"] == kind
    for step in found["remedy"]:
        words = shlex.split(step["run"])
        if words[:1] == ["raft"]:
            parse(words[1:])


def test_the_worst_problem_is_the_first() -> None:
    found = problems(status_with("disk-full") | {"snapshot_error": "no room"})
    assert [each["kind"] for each in found] == ["disk-full", "snapshot"]


@pytest.mark.parametrize("is_seen", [True, False])
def test_the_time_without_a_leader_begins_when_the_old_one_was_last_heard(is_seen: bool) -> None:
    chronicle = Chronicle(0.0)
    chronicle.take(status_with(), 1.0)
    if is_seen:
        chronicle.take(status_with("election") | {"leaderless_seconds": 0.4}, 10.4)
    chronicle.take(status_with() | {"leader": "b", "term": 3, "leaderless_seconds": 0.5}, 10.5)
    assert [
        (each["at"], each["until"], each["text"]) for each in chronicle.history()["events"]
    ] == [
        (0.0, 10.0, "a leads, term 2"),
        (10.0, 10.5, "No leader"),
        (10.5, None, "b elected leader, term 3, after 500 ms without one"),
    ]


def test_members_come_and_go() -> None:
    chronicle = Chronicle(0.0)
    chronicle.take(status_with(), 1.0)
    told = [each["text"] for each in chronicle.take(status_with("", "d"), 2.0)]
    assert told == ["c removed from the cluster", "d joined the cluster"]
    chronicle.take({"id": "a", "role": "diverged", "diverged": {"a": 7}}, 3.0)
    assert [each["state"] for each in chronicle.state["members"]] == ["set-aside", *2 * ["unknown"]]


def test_a_member_that_flaps_fills_no_memory() -> None:
    chronicle = Chronicle(0.0)
    for second in range(1201):
        chronicle.take(status_with("unreachable" if second % 2 else ""), second)
    assert len(chronicle.history()["events"]) <= MOST_EVENTS + 1
    assert len(chronicle.history()["samples"]) == SAMPLES
    chronicle.take(status_with(), 1201 + EVENT_SECONDS)
    assert [each["kind"] for each in chronicle.history()["events"]] == ["leads"]


def test_a_histogram_counts_what_is_at_most_each_bound() -> None:
    histogram, queue = Histogram((1, 2, 4)), deque([9.0, 2, 1, 3])
    assert [histogram.drain(queue), histogram.drain(queue)] == [[1, 2, 3, 9], []]
    assert (histogram.counts, histogram.count, histogram.total) == ([1, 2, 3], 4, 15)


def test_the_missing_voter_may_be_one_that_a_change_removes() -> None:
    (found,) = problems(status_with() | {"voters_up": 1, "leader": ""})
    assert "a voter that is being removed is missing" in found["effect"]
