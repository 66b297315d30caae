"""Every small child of `SingletonService` and `LeaderService`, in every order of events.

The two services are the real ones. The clock, the lock and the node are fakes, so a run takes about
a millisecond. Describe a new shape of child here first. If it breaks the contract, it needs a log
line, and no rule in the runner.

What users need, of a child that keeps the contract (see `breach`):

    overlap   no work of a run after the next has started here, or after the lock was given up
    goes on   once the role is lost, work is told to stop within STOP_BOUND
    idle      the work resumes, here or elsewhere, within RESUME_BOUND
    undone    a former run never ends the work of a later one, nor frees what that one has taken
    hangs     a shutdown ends within SHUTDOWN_BOUND
    late      once the child has come to rest, nothing waits for it longer than REST_BOUND
    alarm     `overdue` is not called for a child that has stopped, and the library never raises
    blamed    no error is logged but those of `is_due`

For any other child, a failed requirement must be logged if anything shows it to the runner.
"""

from __future__ import annotations

import heapq
import itertools
import math
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel, formatEvent

from raft.coordination import SingletonService
from raft.coordination import singleton as singleton_module
from raft.node import leader_service
from raft.runtime import child_services

LEASE, STOP_SECONDS = 10, 2
STOP_BOUND, REST_BOUND, RESUME_BOUND, SHUTDOWN_BOUND, HORIZON = 7, 7, 40, 40, 160
DUE = 0.3
"""When the first run must stop: during its preparation if it has one, or else during its work."""
BRIEF, SLOW, VERY_SLOW, NEVER = 0.7, 8, 100, math.inf


class Case(NamedTuple):
    """A child's start, then its stop, and then what happens to it."""

    prepares: float
    fails: bool
    begins: str
    cancel: str
    awaits: str
    call: float
    stop: str
    guard: str
    objects: str
    service: str
    order: str


BEGINS = ["first", "last", "last, as does running"]
CANCELS = [
    "honoured",  # deferLater, a connection
    "thread",  # deferToThread: the Deferred fails, and the preparation goes on
    "unseen",  # gatherResults of threads: the same, but it has a canceller
    "own error",  # it is honoured, and reported with an exception of a library
    "swallowed",  # the start catches CancelledError, and waits on
]
HONOURS = ("honoured", "own error")
AWAITS = ["nothing", "loop", "coroutine"]
"""Whether the start is the work. Cancellation ends a coroutine, but not a `LoopingCall`."""
STOPS = [
    "at once",
    "acts later",
    "ends later",
    "returns task",  # `return self.task`
    "new Deferred",  # `self.ended = Deferred()`, which the end of the work fires
]
RARER_STOPS = [
    "acts after 5 s",
    "flushes",  # it awaits the task, and then the first call writes for 8 s
    "fires once",  # it waits for `connectionLost`, which a second call does not get
]
WAITS = ("returns task", "new Deferred", "flushes")
GUARDS = ["each part", "running", "its work", "its resource", "raises if idle", "raises again"]
ORDERS = {
    "singleton": ["lose", "regain", "outage, alone", "outage, rival waits", "shutdown"],
    "leader": ["lose", "regain", "shutdown"],
}
RUNS_AGAIN = ("regain", "outage, alone")


def starts():
    """Yield the first six fields of a `Case`.

    `call` is how long the call that is in flight at the stop lasts. NEVER: it is dropped.
    """
    for awaits, call in itertools.product(AWAITS, [0, 0.1, SLOW, VERY_SLOW, NEVER]):
        yield 0, False, "first", "-", awaits, call
    for seconds in BRIEF, SLOW, VERY_SLOW:
        for begins, cancel, awaits in itertools.product(BEGINS[1:], CANCELS, AWAITS):
            has_call = awaits == "coroutine" and cancel in (*HONOURS, "swallowed")
            yield seconds, False, begins, cancel, awaits, 0.1 * has_call
        for cancel in CANCELS[:2]:
            yield seconds, False, "first", cancel, "nothing", 0
    for begins, cancel in itertools.product(BEGINS, ["honoured", "thread", "swallowed"]):
        yield NEVER, False, begins, cancel, "nothing", 0
    for seconds, begins in itertools.product([0, BRIEF, SLOW], BEGINS):
        yield seconds, True, begins, "honoured", "nothing", 0


def cases():
    stops = [*itertools.product(STOPS, GUARDS), *itertools.product(RARER_STOPS, GUARDS[:2])]
    stops += [("never ends", "each part"), ("ignored", "each part")]
    for start, (stop, guard) in itertools.product(starts(), stops):
        *_, awaits, call = start
        if call and awaits == "nothing" and stop not in WAITS:
            continue  # Neither Deferred stands for that call, so no runner knows of it.
        for service, orders in ORDERS.items():
            for order in orders:
                for objects in ["one", "per term"] if order in RUNS_AGAIN else ["one"]:
                    yield Case(*start, stop, guard, objects, service, order)


def breach(c):
    """Return which sentence of the contract the child breaks, or None.

    1. Each call of `stopService` ends the work that runs at that moment.
    2. Each Deferred that it returns fires without a further call; after a failed start, in 2.5 s.
    3. A start that outlasts the stop ends within 30 s, or does nothing more once it is cancelled.

    To a runner, each such child looks like a good one that needs the opposite treatment.
    """
    begins_late = c.begins != "first" and c.prepares < NEVER and not c.fails
    waits, acts_when_idle = c.stop in WAITS, c.guard in GUARDS[:2] + GUARDS[3::2]
    if c.stop == "ignored" or (begins_late and c.guard in ("its resource", "raises again")):
        return "1: a stop does not act"  # Like a stop that has acted.
    if c.stop == "never ends" or (waits and NEVER in (c.call, c.prepares)):
        return "2: a stop never ends"  # Like a timer's stop during a long call.
    if c.stop == "fires once" and (c.prepares or c.awaits != "nothing"):
        return "2: a stop never ends"
    if c.stop == "new Deferred" and c.guard in GUARDS[:2] and (c.prepares or c.call > 30):
        return "2: a stop never ends"  # The next call replaces its Deferred.
    is_early = acts_when_idle and (c.guard != "running" or c.begins == "last")
    if waits and begins_late and c.awaits != "nothing" and is_early:
        return "2: a stop waits for work that it has missed"  # Like one that waits for a long call.
    if c.fails and c.stop in ("acts after 5 s", "flushes"):
        return "2: a slow stop after a failed start"  # Like one that waits for work never begun.
    if begins_late and c.cancel not in HONOURS and c.prepares == VERY_SLOW:
        return "3: a start acts after 30 s"  # Like one whose answer was dropped.
    if c.call == VERY_SLOW and c.awaits == "loop" and not waits:
        return "3: a start acts after 30 s"
    if begins_late and c.cancel == "unseen" and c.service == "leader":
        return "3: a start hides that it goes on"  # Like one that needs the prompt cancellation.
    return None


def can_be_seen(c):
    """Whether a breach shows in anything that the runner gets from the child."""
    return c.stop != "ignored" and c.cancel != "unseen" and c.guard != "its resource"


def is_due(c, error):
    """Whether the manual announces this logged error for a child that keeps the contract."""
    if "Could not start" in error:
        return c.fails
    if "Could not stop" in error:
        return "raises" in c.guard
    if "of its stopService" in error:
        # It waits for the end of work that the failed start has never begun.
        return c.fails and c.stop == "new Deferred" and c.begins != "first"
    is_long = c.prepares >= VERY_SLOW or (c.call >= VERY_SLOW and c.awaits != "nothing")
    ends_if_cancelled = c.cancel in HONOURS or (not c.prepares and c.awaits == "coroutine")
    return is_long and (c.service == "singleton" or not ends_if_cancelled)


class Call:
    def __init__(self, function):
        self.function = function

    def active(self):
        return self.function is not None

    def cancel(self):
        assert self.active()
        self.function = None


class Clock:
    def __init__(self):
        self.now, self.calls, self.numbers = 0.0, [], itertools.count()

    def seconds(self):
        return self.now

    def callLater(self, delay, function, /, *arguments, **named):
        call = Call(lambda: function(*arguments, **named))
        if delay < NEVER:
            heapq.heappush(self.calls, (self.now + delay, next(self.numbers), call))
        return call

    def run(self, until):
        for _ in range(20_000):
            if not self.calls or self.calls[0][0] > until:
                return
            self.now, _, call = heapq.heappop(self.calls)
            function, call.function = call.function, None
            if function is not None:
                function()
        raise RuntimeError("a busy loop")


class ChildError(Exception):
    pass


class Work:
    """A loop. It is `told` to stop, and has `ended` when its call in flight has."""

    def __init__(self, child, run):
        self.child, self.world, self.run = child, child.world, run
        self.begun, self.told, self.ended = self.world.clock.now, NEVER, NEVER
        self.done = Deferred(self.abort if self.world.case.awaits == "coroutine" else None)
        self.world.works.append(self)
        self.world.trace(f"work {run} begins")

    def stop(self):
        self.told, call = self.world.clock.now, self.world.case.call
        if call == NEVER:
            self.ended = self.told
        elif call:
            self.world.clock.callLater(call, self.finish)
        else:
            self.finish()

    def abort(self, _):
        self.told = min(self.told, self.world.clock.now)
        self.ended = min(self.ended, self.world.clock.now)
        self.report()

    def finish(self):
        if self.ended == NEVER:
            self.ended = self.world.clock.now
            self.world.trace(f"work {self.run} ends")
            self.report()
            self.done.callback(None)

    def report(self):
        if self.child.ended is not None and not self.child.ended.called:
            self.child.ended.callback(None)


class Child(Service):
    """Its work takes a resource that all terms share, such as an address, and its stop frees it."""

    work = task = ended = None

    def __init__(self, world):
        self.world, self.case, self.clock = world, world.case, world.clock

    def startService(self):
        self.world.starts.append(self.clock.now)
        self.world.trace("startService")
        self.is_open = True
        self.task = Deferred.fromCoroutine(self.start(len(self.world.starts) - 1))
        return self.task

    async def start(self, run):
        c = self.case
        fails = c.fails and not run
        if c.begins != BEGINS[2]:
            self.running = 1
        if c.begins == "first":
            self.begin(run)

        def prepared():
            if c.begins != "first" and not fails:
                self.running = self.running or c.begins == BEGINS[2]
                self.begin(run)

        try:
            await self.prepare(min(c.prepares, SLOW) if run else c.prepares, prepared)
            if fails:
                raise ChildError
            if c.awaits != "nothing":
                await self.work.done
        except CancelledError:
            if c.cancel == "own error":
                raise ChildError from None
            raise
        finally:
            self.world.start_ended.setdefault(run, self.clock.now)

    async def prepare(self, seconds, then):
        cancel = self.case.cancel
        if not seconds:
            return then()
        if cancel in HONOURS:
            return await deferLater(self.clock, seconds, then)
        waiting = [Deferred(id if cancel != "thread" else None)]

        def deliver():
            then()
            if cancel == "thread" or not waiting[-1].called:
                waiting[-1].callback(None)

        self.clock.callLater(seconds, deliver)
        while True:
            try:
                return await waiting[-1]
            except CancelledError:
                if cancel != "swallowed":
                    raise
                waiting.append(Deferred(id))

    def begin(self, run):
        self.work = Work(self, run)
        self.world.is_taken = True

    def stopService(self):
        c, was_open, self.is_open = self.case, self.is_open, False
        self.world.trace("stopService")
        is_working = self.work is not None and self.work.told == NEVER
        acts = {"running": self.running, "its work": is_working, "its resource": was_open}
        if c.stop == "ignored" or not acts.get(c.guard, True):
            return None
        if {"raises if idle": not is_working, "raises again": not was_open}.get(c.guard):
            raise ChildError
        if c.stop in ("acts later", "acts after 5 s"):
            return deferLater(self.clock, 0.5 if c.stop == "acts later" else 5, self.act)
        if c.stop == "new Deferred":
            self.ended = Deferred()
        self.act()
        task = self.work.done if self.work and c.awaits == "nothing" else self.task
        if c.stop in ("returns task", "flushes"):
            return task if c.stop == "returns task" else self.flush(task, was_open)
        if c.stop == "ends later" or (c.stop == "fires once" and was_open):
            return deferLater(self.clock, 0.5)
        return Deferred() if c.stop in ("never ends", "fires once") else self.ended

    async def flush(self, task, is_first):
        run = len(self.world.starts) - 1
        await task
        if is_first:
            self.world.flushes.append((run, self.clock.now + SLOW))
            await deferLater(self.clock, SLOW)

    def act(self):
        self.running, self.world.is_taken = 0, False
        if self.work is not None and self.work.told == NEVER:
            self.work.stop()


class Lease:
    """The lease, the lock and the hold of one run. Without `until`, it is renewed in time."""

    is_lost = is_released = False
    token, until = 1, None

    def __init__(self, world):
        self.world, self.lease, self.uncertain = world, self, Deferred()

    @property
    def seconds_left(self):
        return 9 if self.until is None else self.until - self.world.clock.now

    def acquire(self):
        if self.world.rival_since < NEVER:
            return Deferred()
        self.world.held = self
        return succeed(self)

    def when_uncertain(self, _margin):
        return self.uncertain

    def _when_released(self):
        return Deferred()

    def end(self):
        world = self.world
        if world.held is self:
            world.held = None
            world.trace("the lock is released")
            if world.case.order not in RUNS_AGAIN and world.clock.now >= DUE:
                world.rival_since = min(world.rival_since, world.clock.now)
                world.released = world.clock.now if self.seconds_left > 0 else NEVER
        return succeed(True)


class World:
    def __init__(self, case):
        self.case, self.clock, self.events = case, Clock(), []
        self.starts, self.works, self.start_ended, self.overdue = [], [], {}, []
        self.flushes, self.errors = [], []
        self.rival_since = self.released = self.shut_down = NEVER
        self.held, self.is_taken, self.is_loud, self.has_raised = None, False, False, False
        child = Child(self) if case.objects == "one" else lambda _: Child(self)
        self.service = getattr(self, case.service)(child)

    def trace(self, text):
        self.events.append((self.clock.now, text))

    def transcript(self):
        texts = ((at, it if isinstance(it, str) else formatEvent(it)) for at, it in self.events)
        return "\n".join([str(self.case), *(f"{at:7.2f} {text}" for at, text in texts)])

    def log(self, event):
        if event["log_level"] < LogLevel.warn:
            return
        self.trace(event)
        if event["log_level"] == LogLevel.error:
            self.errors.append(formatEvent(event))
        if not any(usual in event["log_format"] for usual in ("stops here", "Could not start")):
            self.is_loud = True
        if "log_failure" in event and not event["log_failure"].check(ChildError, CancelledError):
            self.has_raised = True

    def singleton(self, child):
        coordination = SimpleNamespace(clock=self.clock, before_close=[])
        coordination.lease, coordination.lock = lambda _: Lease(self), lambda _, lease: lease
        return SingletonService(
            child,
            coordination,
            "s",
            LEASE,
            STOP_SECONDS,
            lambda: self.overdue.append(self.clock.now),
        )

    def leader(self, child):
        self.server = SimpleNamespace(current_term=1, state=SimpleNamespace(first_index=0))
        self.updates = []
        context = SimpleNamespace(server=self.server)
        node = SimpleNamespace(id="n", reactor=self.clock, serves=True, context=context)
        node.replica, node.serving = (
            SimpleNamespace(last_applied=0),
            SimpleNamespace(check_thread=list),
        )
        node.observe = lambda _: list
        children = SimpleNamespace(updates=self.updates, stops=[], faults=[], holds=0)
        turns = SimpleNamespace(is_open=True)
        node.basics = SimpleNamespace(children=children, turns=turns)
        return leader_service.LeaderService(node, child)

    def lead(self, term):
        self.server.current_term = term
        self.server.state = SimpleNamespace(first_index=0) if term else None
        for update in self.updates:
            update()

    def disturb(self):
        order, clock, lease = self.case.order, self.clock, self.held
        self.trace(order)
        if order == "shutdown":
            self.service.stopService().addCallback(lambda _: setattr(self, "shut_down", clock.now))
        elif self.case.service == "leader":
            self.lead(0)
            if order == "regain":
                clock.callLater(0.2, self.lead, 3)
        else:
            if order == "lose":
                self.rival_since = DUE + STOP_SECONDS + 1
            if lease is not None:
                lease.until, lease.is_lost = DUE + STOP_SECONDS, order == "regain"
                if order.startswith("outage"):
                    clock.callLater(1, setattr, lease, "until", None)
                if not lease.uncertain.called:
                    lease.uncertain.callback(None)

    def play(self):
        """Return the names of the invariants that have failed."""
        self.clock.callLater(DUE, self.disturb)
        self.service.startService()
        self.clock.run(HORIZON)
        return [name for name, has_failed in self.judge().items() if has_failed]

    def judge(self):
        c, last = self.case, len(self.starts) - 1
        again = c.order in RUNS_AGAIN or (c.fails and last > 0 and c.order.startswith("outage"))
        former = [each for each in self.works if each.run < last or not again or not last]
        present = [each for each in self.works if each not in former]
        # A stop that waits for the child's own slow work may take that long.
        slow = c.call + c.prepares + SLOW * (c.stop == "flushes")
        delay = 5 * (c.stop == "acts after 5 s")
        free = DUE + 2 * delay + (slow if c.stop in WAITS and slow < NEVER else 0)
        ends = [*((each.run, each.ended) for each in former), *self.flushes]
        resumed = self.starts[-1] if again and last else self.rival_since
        is_lost = c.order in ("lose", "regain") or c.service == "leader"
        quiet = 2 * delay + max([self.start_ended.get(0, NEVER), *(end for _, end in ends)])
        may_alarm = "raises" in c.guard or c.fails
        return {
            "overlap": any(end > min([self.released, *self.starts[n + 1 :]]) for n, end in ends),
            "goes on": is_lost
            and any(each.told > max(DUE, each.begun) + delay + STOP_BOUND for each in former),
            "idle": c.order not in ("lose", "shutdown") and resumed > free + RESUME_BOUND,
            "undone": any(each.told < NEVER or not self.is_taken for each in present),
            "hangs": c.order == "shutdown" and self.shut_down > free + SHUTDOWN_BOUND,
            "late": c.order != "lose"
            and not (c.fails or c.call == NEVER or c.cancel in ("thread", "unseen"))
            and (self.shut_down if c.order == "shutdown" else resumed)
            > max(quiet, DUE) + REST_BOUND,
            "alarm": self.has_raised
            or (not may_alarm and any(t > quiet + 1.1 for t in self.overdue)),
            "blamed": any(not is_due(c, text) for text in self.errors),
        }


def first_fault(chosen):
    """Play the `chosen` cases, and return the transcript of the first that is wrong, or ""."""
    world = None
    log = Logger(observer=lambda event: world.log(event))
    with (
        patch.multiple(leader_service, RaftService=SimpleNamespace, Leader=SimpleNamespace),
        patch.object(child_services, "_log", log),
        patch.object(singleton_module, "_log", log),
        patch.object(leader_service, "_log", log),
    ):
        for case in chosen:
            world = World(case)
            failed, broken = world.play(), breach(case)
            if failed and not broken:
                return f"it keeps the contract, but: {failed}\n{world.transcript()}"
            if (
                set(failed) - {"alarm", "late", "blamed"}
                and can_be_seen(case)
                and not world.is_loud
            ):
                return f"nothing is logged of {broken!r} and {failed}\n{world.transcript()}"
    return ""
