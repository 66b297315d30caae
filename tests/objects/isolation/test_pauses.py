"""Which calls a node refuses after others have failed to return, on a simulated clock."""

import logging
import queue
import sys
from logging.handlers import QueueHandler

import pytest

from raft.errors import CommandError
from raft.objects.durable.timers import timer_runs
from raft.objects.durable.timers.dated_timers import DatedTimers
from raft.objects.durable.timers.timer_claims import HiddenFields
from raft.objects.isolation.calls import TOO_LONG, Call, may_raise_in
from raft.objects.isolation.crashes import CALLS_FILE, STACK_FILE, CrashFiles
from raft.objects.isolation.pauses import Pauses


class Node:
    def __init__(self, path):
        self.now = 0
        self.pauses = Pauses(path and CrashFiles(path, False), lambda: self.now)
        self.pauses.start()

    def runs(self, hangs=False, waits=5, **given):
        call = Call("pay", "command", deadline=self.now + waits)
        try:
            with self.pauses.guard(call, given):
                call.line = "app.py:1" * hangs
        except CommandError:
            return False
        if hangs:
            call.seconds = 10
            self.now += 10
            self.pauses.interrupted(call, given)
        return True


@pytest.fixture
def node(tmp_path):
    yield (found := Node(tmp_path))
    found.pauses.stop()


def test_the_same_arguments_are_paused_first(node):
    for customer in range(5):
        assert [node.runs(True, customer=customer) for _ in range(3)] == [True, True, False]
    assert node.runs(customer=9)


def test_one_customer_does_not_lock_out_the_others(node):
    ran = [node.runs(True, order={"customer": 7, "cents": n}, id=n) for n in range(4)]
    assert ran == [True, True, True, False]
    assert node.runs(order={"customer": 8, "cents": 1}, id=1)
    assert [it.calls for it in node.pauses.current()] == ["calls with the same values in order"]


def test_a_second_bad_customer_gets_a_pause_of_their_own(node):
    for customer in (7, 8):
        assert [node.runs(True, customer=customer, id=n) for n in range(4)] == [1, 1, 1, 0]
    assert node.runs(customer=9, id=9)


@pytest.mark.parametrize(("interval", "served"), [(5, 5), (40, 8)])
def test_calls_that_also_succeed_are_paused_only_if_their_failures_cost_much(
    node, interval, served
):
    good = []
    for id in range(8):
        node.runs(True, currency="EUR", id=id)
        node.now += interval
        good.append(node.runs(currency="EUR", id=100 + id))
    assert good == [True] * served + [False] * (8 - served)


@pytest.mark.parametrize("count", [2, 3, 4])
def test_customers_that_fail_in_turn_do_not_lock_out_the_others(node, count):
    for id in range(100):
        node.runs(True, customer=id % count, currency="EUR", id=id)
        node.now += 2
        assert node.runs(customer=9, currency="EUR", id=-1 - id)
    assert node.pauses.current()


def test_differing_calls_pause_the_method(node):
    assert all(node.runs(True, id=n) for n in range(3))
    assert not node.runs(id=9)
    node.now += 60
    assert node.runs(id=9)


def test_rare_failures_of_differing_calls_pause_nothing(node):
    for id in range(10):
        assert node.runs(True, id=id)
        assert not node.pauses.current()
        node.now += 90


@pytest.mark.parametrize("differs", [False, True])
def test_the_pauses_grow(node, differs):
    pauses = []
    while node.now < 1000:
        if node.runs(True, id=differs * node.now):
            pauses += [each.seconds for each in node.pauses.current()]
        node.now += 5
    assert pauses == [60, 180, 600, 600]


def test_a_patient_caller_is_served_and_its_success_ends_the_pause(node):
    assert [node.runs(True) for _ in range(3)] == [True, True, False]
    assert node.runs(waits=30)
    assert node.runs()


def test_without_time_limits_nothing_is_paused():
    node = Node(None)
    assert all(node.runs(True) for _ in range(5))


@pytest.mark.parametrize("content", [b"", b"\xc1", b"\x01", b"\x81\xa1a"])
def test_a_damaged_file_is_dropped(tmp_path, content):
    (tmp_path / CALLS_FILE).write_bytes(content)
    node = Node(tmp_path)
    assert node.runs()
    node.pauses.stop()
    assert not list(tmp_path.iterdir())


def test_only_interrupts_raise_the_limit_of_a_timer():
    timers = DatedTimers(HiddenFields())
    timers.start("rates", 0, ["fetch", {}])
    for error in ["OSError"] * 8 + [TOO_LONG] * 2:
        timers.failed("rates", error, 0)
    assert timers.interrupts("rates") == 2


@pytest.mark.parametrize("is_overdue", [False, True])
def test_no_interrupt_is_raised_while_logging_holds_the_lock_of_its_queue(is_overdue):
    records, verdicts = queue.Queue(), set()
    log = logging.getLogger(f"queued {is_overdue}")
    log.addHandler(QueueHandler(records))

    def examine(frame, *_):
        if records.mutex.locked():
            verdicts.add(may_raise_in(frame, is_overdue))

    sys.setprofile(examine)
    try:
        log.warning("an order")
    finally:
        sys.setprofile(None)
    assert verdicts == {False}


@pytest.mark.parametrize("is_timer", [False, True])
def test_the_crash_of_a_timer_does_not_count_against_the_callers_of_its_command(tmp_path, is_timer):
    caller = timer_runs.__file__ if is_timer else "other.py"
    stack = f'File "{__file__}", line 1 in runs\nFile "{caller}", line 1 in run\n'
    (tmp_path / STACK_FILE).write_text(stack)
    pauses = Pauses(CrashFiles(tmp_path, False))
    pauses.learn_methods(__name__, {"pay": Node.runs})
    pauses.start()
    counted = [*pauses.failures]
    pauses.stop()
    assert counted == ([] if is_timer else ["pay"])
