"""When a call in the reactor's thread is interrupted, on a simulated clock."""

import math

import pytest

from raft.objects.isolation.calls import Call
from raft.objects.isolation.memory import Growth, MemoryGauge
from raft.objects.isolation.watch import CallWatch, Limits

STEP_SECONDS, LONGEST_SECONDS = 0.25, 2000


class Watched:
    def __init__(self, voters=3, busy_timeout=10, call_timeout=None, owns_process=False):
        self.now, self.exits = 0, []
        self.watch = CallWatch(
            Limits.of(busy_timeout, call_timeout),
            MemoryGauge(1000, lambda: 100, lambda: math.inf),
            lambda: self.now,
            lambda: self.call,
            lambda: (self.now - self.began, self.now - self.progress_at),
            lambda: voters > 2,
            self.exits.append if owns_process else None,
        )

    def end_of(self, row_at=None, kind="command", waits=3, **facts):
        """Return when a call that touches `row_at(seconds)` is interrupted, or None."""
        self.call = Call("method", kind, deadline=self.now + waits, **facts)
        self.began = self.progress_at = self.now
        while (seconds := self.now - self.began) < LONGEST_SECONDS:
            if row_at is not None:
                self.progress_at = self.now
                self.call.check(0, row_at(seconds))
            if self.watch.check():
                return int(seconds)
            self.now += STEP_SECONDS
        return None


def cycle(seconds):
    return seconds % 0.5


@pytest.mark.parametrize(
    ("node", "call", "seconds"),
    [
        ({}, {"row_at": cycle}, 60),
        ({}, {"row_at": cycle, "waits": 500}, 500),
        ({}, {"row_at": float}, None),
        ({}, {"row_at": lambda seconds: seconds % 100}, 450),
        ({}, {}, 10),
        ({}, {"waits": 25}, 25),
        ({"voters": 1}, {}, 60),
        ({}, {"kind": "timer", "limit_factor": 3}, 30),
        ({}, {"kind": "timer", "limit_factor": 3, "row_at": cycle}, 180),
        ({}, {"kind": "query", "row_at": float}, None),
        ({}, {"kind": "query", "row_at": cycle}, 10),
        ({}, {"kind": "query"}, 10),
        ({}, {"kind": "query", "waits": 30}, 10),
        ({}, {"kind": "query", "waits": 30, "pace": id}, 10),
        ({"voters": 1}, {"kind": "query", "waits": 30, "pace": id}, 30),
        ({}, {"kind": "migration"}, 60),
        ({}, {"kind": "migration", "row_at": cycle}, None),
        ({}, {"has_returned": True}, None),
        ({"call_timeout": 4}, {"row_at": cycle}, 4),
        ({"call_timeout": 0}, {}, None),
        ({"call_timeout": 0}, {"kind": "query"}, None),
        ({"busy_timeout": 0}, {"row_at": cycle}, None),
    ],
)
def test_the_time_of_the_interrupt(node, call, seconds):
    assert Watched(**node).end_of(**call) == seconds


@pytest.mark.parametrize(
    ("pause", "row_at", "seconds"), [(0, cycle, 10), (0, float, None), (601, cycle, 60)]
)
def test_a_command_that_was_lately_interrupted_gets_less_time(pause, row_at, seconds):
    node = Watched()
    node.end_of(cycle)
    node.call.line = "app.py:1"
    node.watch.ended()
    node.now += pause
    assert node.end_of(row_at) == seconds
    assert ("busy_timeout" in node.call.reason) is (seconds == 10)


@pytest.mark.parametrize(
    ("node", "call", "setting"),
    [
        ({}, {"kind": "query", "row_at": cycle}, "busy_timeout"),
        ({}, {"kind": "query", "waits": 30}, "busy_timeout"),
        ({}, {"kind": "index"}, "busy_timeout"),
        ({"call_timeout": 4}, {"kind": "query"}, "call_timeout"),
        ({"call_timeout": 4}, {"kind": "query", "waits": 30}, "busy_timeout"),
        ({"busy_timeout": 0, "call_timeout": 30}, {"kind": "query"}, "call_timeout"),
        ({}, {}, "busy_timeout"),
        ({"voters": 1}, {}, "call_timeout"),
        ({}, {"kind": "timer", "limit_factor": 3}, "busy_timeout"),
        ({}, {"kind": "timer", "limit_factor": 3, "row_at": cycle}, "call_timeout"),
        ({}, {"kind": "migration"}, "call_timeout"),
    ],
)
def test_an_interrupt_names_the_setting_that_has_applied(node, call, setting):
    watched = Watched(**node)
    watched.end_of(**call)
    assert watched.call.reason.endswith(f"(see timings.{setting})")


def test_a_node_with_its_own_process_exits_if_the_interrupt_has_no_effect():
    node = Watched(owns_process=True)
    node.end_of()
    while not node.exits and node.now < 100:
        node.now += STEP_SECONDS
        node.watch.check()
    assert int(node.now) == 30
    assert node.exits[0].startswith("method() cannot be interrupted")


@pytest.mark.parametrize(
    ("samples", "available", "fatal"),
    [
        (range(100, 1000, 100), math.inf, 800),
        (range(900, 1000), math.inf, 949),
        ([100, 100, 800, 800, 801], math.inf, None),
        ([960, 961, 962, 963], math.inf, None),
        (range(100, 1000, 100), 50, 200 + 100),
    ],
)
def test_only_a_call_that_is_filling_the_memory_is_fatal(samples, available, fatal):
    growth = Growth(MemoryGauge(1000, iter(samples).__next__, lambda: available))
    assert next((each for each in samples if growth.is_fatal()), None) == fatal


@pytest.mark.parametrize(("interval", "holds_gil"), [(0.1, False), (1, True)])
def test_a_call_that_only_the_periodic_signal_can_watch_holds_the_gil(interval, holds_gil):
    node = Watched()
    node.call, node.began, node.progress_at = Call("method", "query"), 0, 0
    for _ in range(3):
        node.now += interval
        node.watch.check()
    assert node.call.holds_gil is holds_gil
