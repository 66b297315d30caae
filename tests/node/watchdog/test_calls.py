"""The watchdog's thread sees each long call, and sleeps otherwise."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from raft.codec import PLAIN
from raft.formats.records import encode_commands
from raft.node.watchdog import calls as module
from raft.node.watchdog.calls import Call, MachineCalls, Watchdog
from raft.node.watchdog.timers import ConditionTimer, KernelTimer
from raft.replica import Replica
from tests.node.world import Journal

TIMERS = [ConditionTimer, *([KernelTimer] if sys.platform == "linux" else [])]
SECONDS = 10.0


class Recorder:
    """A watcher that keeps what it is told."""

    interval_seconds = 0.002

    def __init__(self) -> None:
        self.lasting: list[Call] = []
        self.ended: list[Call] = []
        self.looked = threading.Event()

    def call_lasts(self, call: Call) -> bool:
        self.lasting.append(call)
        self.looked.set()
        return False

    def call_ended(self, call: Call) -> None:
        self.ended.append(call)

    def block(self) -> None:
        """Return once the watchdog has looked at this call."""
        self.looked.clear()
        assert self.looked.wait(SECONDS)


@pytest.fixture(params=TIMERS)
def watched(request, monkeypatch) -> Iterator[tuple[MachineCalls, Recorder]]:
    monkeypatch.setattr(module, "new_timer", request.param)
    calls, recorder = MachineCalls(Replica(Journal()), time.monotonic, Watchdog()), Recorder()
    before = set(threading.enumerate())
    calls.watchdog.add(recorder)
    (thread,) = set(threading.enumerate()) - before
    yield calls, recorder
    calls.watchdog.remove(recorder)
    thread.join(SECONDS)
    assert not thread.is_alive()


@pytest.mark.parametrize("way", ["run", "poll"])
def test_each_long_call_is_seen_while_it_lasts_and_at_its_end(watched, way: str) -> None:
    calls, recorder = watched
    for _ in range(20):
        calls.poll("wants_tick", bool)
        getattr(calls, way)("query", recorder.block)
        assert recorder.lasting[-1].method == recorder.ended[-1].method == "query"


def test_a_call_that_raises_or_is_nested_leaves_no_mark(watched) -> None:
    calls, recorder = watched

    def outer() -> None:
        calls.run("snapshot", recorder.block)
        recorder.block()
        raise KeyError

    with pytest.raises(KeyError):
        calls.run("apply", outer)
    assert [call.method for call in recorder.ended] == ["apply"]
    assert calls.watchdog.mark is None


@pytest.mark.real_clock
def test_a_call_returns_only_when_the_thread_has_left_the_connections(watched) -> None:
    calls, recorder = watched
    order: list[str] = []

    def write_slowly(_: Call) -> bool:
        recorder.looked.set()
        time.sleep(0.02)
        order.append("written")
        return False

    recorder.call_lasts = write_slowly
    calls.run("query", recorder.block)
    order.append("returned")
    time.sleep(0.03)
    assert order[-2:] == ["written", "returned"]


def test_a_slow_command_is_named_by_its_index_and_ends_its_slice(watched) -> None:
    calls, recorder = watched
    replica, machine = calls.replica, calls.replica.machine
    machine.on_apply = lambda: len(machine.applied) == 70 and recorder.block()
    records, offset = encode_commands(1, 1, 0, [PLAIN.encode(["add"])] * 200), 0
    while replica.last_applied < 71:
        offset = calls.run("apply", replica.apply, records, offset, 0, 0, float("inf")).offset
    assert recorder.lasting[-1].index == recorder.ended[-1].index == replica.last_applied == 71


def test_a_quick_poll_leaves_the_timer_cancelled(watched, monkeypatch) -> None:
    calls, recorder = watched
    looks: list[Any] = []
    timer = calls.watchdog._timer
    monkeypatch.setattr(timer, "start", lambda seconds: looks.append(seconds))
    monkeypatch.setattr(timer, "cancel", looks.pop)
    for _ in range(3):
        assert calls.poll("wants_tick", len, looks) == 1
    assert (looks, recorder.lasting) == ([], [])
    monkeypatch.undo()


@pytest.mark.parametrize("kind", TIMERS)
def test_a_cancelled_timer_does_not_expire(kind) -> None:
    timer = kind()
    timer.start(0.01)
    timer.cancel()
    waiting = threading.Thread(target=timer.wait, daemon=True)
    waiting.start()
    waiting.join(0.05)
    assert waiting.is_alive()
    timer.start(0)
    waiting.join(SECONDS)
    assert not waiting.is_alive()
    timer.close()


def test_heavy_commands_behind_many_light_ones_do_not_add_up_in_one_slice(watched) -> None:
    """The clock is read every 64 commands by then, so the watchdog has to end the slice."""
    calls, recorder = watched
    replica, machine = calls.replica, calls.replica.machine
    machine.on_apply = lambda: len(machine.applied) >= 130 and recorder.block()
    records, offset, ends = encode_commands(1, 1, 0, [PLAIN.encode(["add"])] * 140), 0, []
    while replica.last_applied < 140:
        offset = calls.run("apply", replica.apply, records, offset, 0, 0, float("inf")).offset
        ends.append(replica.last_applied)
    assert ends[-10:] == list(range(131, 141))
