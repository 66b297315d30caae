"""An interrupt at any line of a command, also of the engine's, changes nothing [RULES A1]."""

import random
import sys
from contextlib import suppress
from itertools import count

import pytest
from twisted.internet.defer import DeferredList

from raft.errors import CommandError
from raft.objects.durable.running.commands import Commands
from tests.node.deployment import Deployment
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_unit import SOURCE, Model, run, steps
from tests.tiers import ci_and_deep

METHODS = """
    marks: Table[int, str]
    mark_count: int = 0

    @command
    def work(self) -> None:
        self.start_timer("first", 1e6, self.mark)
        self.inner(self.enqueue, "jobs", Row([1]))
        try:
            WORK(self)
        except KeyError:
            pass
        except BaseException:
            if not SWALLOWS:
                raise
        self.cancel_timer("old")
        self.start_timer("last", self.context.date + 999 * HOUR, self.mark)

    @command
    def mark(self) -> str:
        self.mark_count += 1
        return repr((dict(self.rows), dict(self.numbers), self.log, self.total))
"""
FILL = ["self.rows.update((n, Row([n])) for n in range(4))", "self.numbers[1] = 1"]


class Injector:
    """Interrupts `work` at its `point`-th line."""

    def __init__(self, monkeypatch):
        self.point, self.has_raised = None, False
        run_method = Commands._run_method

        def traced(commands, request):
            call, lines = commands.served.unit.call, count()
            # The retry of a timer may have fewer lines, and must not succeed.
            point = 0 if self.has_raised else self.point

            def trace(frame, event, _):
                if event == "line" and next(lines) == point:
                    self.has_raised = True
                    call.seconds = 0.001
                    call.interrupt("by the test")
                    call.raise_interrupt(frame)
                return trace

            before = sys.gettrace()
            sys.settrace(trace if call.name == "work" else before)
            try:
                return run_method(commands, request)
            finally:
                sys.settrace(before)

        monkeypatch.setattr(Commands, "_run_method", traced)


def shown(model):
    return repr((dict(model.rows), dict(model.numbers), model.log, model.total))


# An interrupt may arrive while a generator is being closed.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "stride"), ci_and_deep([(0, 5), *((seed, 1) for seed in range(8))], 1, unpack=True)
)
def test_an_interrupt_at_every_line_leaves_the_state_of_the_model(seed, stride, monkeypatch):
    module, model, injector = module_of(SOURCE + METHODS), Model(), Injector(monkeypatch)
    rng, is_timer = random.Random(seed), seed % 4 > 1
    program = [steps(rng, 1), [*steps(rng, 0), "raise KeyError"], *steps(rng, 0)]
    module.WORK, module.SWALLOWS = lambda app: run(app, program, module.Row), seed % 2 == 0
    run(model, FILL, module.Row)
    work = ["do", {"code": "self.start_timer('work', 0, self.work)"}] if is_timer else ["work"]
    with Deployment(module.App, nodes=1) as cluster:
        client = cluster.client()
        cluster.write(
            ["do", {"code": "\n".join([*FILL, "self.start_timer('old', 1e6, self.mark)"])}]
        )

        def pending():
            timers = cluster.run(client.read(["$timers", False, 9]))
            jobs = cluster.run(client.read(["queue", "jobs"]))
            return {each[0]: each[4] for each in timers}, jobs["ready"]

        for injector.point in count(step=stride):
            injector.has_raised = False
            writes = [client.write(each) for each in (["mark"], work, ["mark"])]
            before, own, after = (
                it for _, it in cluster.run(DeferredList(writes, consumeErrors=1))
            )
            while pending()[0].get("work") == "":
                cluster.advance(0.05)
            if not injector.has_raised:
                break
            assert before == after == shown(model), injector.point
            assert is_timer or own.value.reason == "too-long"
            assert pending() == ({"old": ""} | ({"work": "too-long"} if is_timer else {}), 0)
        with suppress(KeyError):
            run(model, program, module.Row)
        assert injector.point > 500
        assert cluster.write(["mark"]) == shown(model)
        assert pending() == ({"first": "", "last": ""}, 1)
        cluster.run(client.read(["see", {"code": "self.mark_count"}]))
        assert [2 * injector.point // stride + 3] == module.SEEN


STOPPING = """
def stop(app):
    SEEN.append("run")
    app.rows[9] = Row([])
    call = app._machine.served.unit.call
    call.seconds = 10
    call.interrupt("by the test")
    SEEN.append(call.limit_factor)
    len(app.rows)
"""


@pytest.fixture
def stopping():
    module = module_of(STOPPING + SOURCE + METHODS)
    module.WORK, module.SWALLOWS = module.stop, True
    with Deployment(module.App, nodes=1) as cluster:
        yield cluster, module


def test_the_commands_behind_an_interrupted_one_see_none_of_its_changes(stopping):
    cluster, _ = stopping
    client = cluster.client()
    writes = [client.write(each) for each in (["mark"], ["work"], ["mark"])]
    before, own, after = (it for _, it in cluster.run(DeferredList(writes, consumeErrors=True)))
    assert before == after == "({}, {}, [], 0)"
    assert "work() was interrupted by the test" in own.value.detail


def test_an_interrupted_timer_gets_longer_limits_and_pauses(stopping):
    cluster, module = stopping
    cluster.write(["do", {"code": "self.start_timer('work', 0, self.work)"}])
    found = []
    for seconds in (8, 4, 36, 4, 150, 15):
        cluster.advance(seconds)
        found.append(module.SEEN[-1])
    assert found == [1, 3, 3, 9, 9, 27]


def test_a_query_that_catches_its_interrupt_gives_no_answer():
    release = Release(SOURCE)

    def partial_answer(app):
        app._machine.served.unit.call.interrupt("by the test")
        with suppress(BaseException):
            return len(app.rows)

    release.module.partial_answer = partial_answer
    with pytest.raises(CommandError, match="was interrupted"):
        release.see("partial_answer(self)")


def test_the_timers_of_a_bad_command_hold_up_no_others(stopping):
    cluster, module = stopping
    code = "for n in range(9): self.start_timer(f'work {n}', 0, self.work)"
    cluster.write(
        ["do", {"code": f"{code}\nself.start_timer('last', 1, self.do, 'SEEN.append(0)')"}]
    )
    cluster.advance(3)
    assert module.SEEN == ["run", 1, 0]
    module.WORK = id
    cluster.advance(20)
    names = [each[0] for each in cluster.run(cluster.client().read(["$timers", False, 20]))]
    assert names == ["first", "last"]
