"""Every Deferred of the public API behaves like one of Twisted's own, in each usual habit."""

from __future__ import annotations

import inspect
import pkgutil
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from greenlet import greenlet
from twisted.internet import defer
from twisted.internet.defer import Deferred, gatherResults, inlineCallbacks, maybeDeferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from raft.errors import RaftError
from tests.compat import offered
from tests.contract.deferred_calls import CANCELLED, ROWS, RealScene, Row, Scene

Call = Callable[[], Any]

STEP_SECONDS = 0.0004


def returns_deferred(function: Any) -> bool:
    hint = str(function.__annotations__.get("return", ""))
    named = [function.__globals__.get(word) for word in re.findall(r"\w+", hint)[:1]]
    is_subclass = any(inspect.isclass(each) and issubclass(each, Deferred) for each in named)
    return is_subclass or "Deferred" in hint


def public_callables() -> set[str]:
    found = set()
    for name in offered.names():
        home, _, last = name.rpartition(".")
        each = getattr(pkgutil.resolve_name(home), last, None)
        function = each.fget if isinstance(each, property) else each
        is_ours = inspect.isfunction(function) and function.__module__.startswith("raft.")
        if is_ours and returns_deferred(function):
            found.add(function.__qualname__)
    return found


@pytest.mark.slow
def test_every_public_callable_that_returns_a_deferred_has_a_row():
    of_applications = {"DeferredProxy.command", "DeferredProxy.query"}
    assert {name.split()[0] for name in ROWS} == public_callables() | of_applications


def outcome_of(scene: Scene, deferred: Deferred[Any]) -> Any:
    """Return the result or the exception, after doing what the call waits for."""
    deferred.addBoth(lambda result: [result.value if isinstance(result, Failure) else result])
    while scene.triggers:
        scene.triggers.pop()()
    return scene.run(deferred)[0]


def by_yield(call: Call) -> Deferred[Any]:
    @inlineCallbacks
    def program():
        return (yield call())

    return program()


def by_await(call: Call) -> Deferred[Any]:
    async def program():
        return await call()

    return Deferred.fromCoroutine(program())


def as_result_of_a_callback(call: Call) -> Deferred[Any]:
    return succeed(None).addCallback(lambda _: call())


def by_gathering(call: Call) -> Deferred[Any]:
    gathered = gatherResults([call()], consumeErrors=True)
    return gathered.addCallbacks(lambda each: each[0], lambda first: first.value.subFailure)


def within_a_timeout(call: Call) -> Deferred[Any]:
    return call().addTimeout(1, Clock())


HABITS = [by_yield, by_await, as_result_of_a_callback, by_gathering, within_a_timeout]


def waits(habit: Callable[[Call], Deferred[Any]]) -> Callable[[Scene, Row], None]:
    def check(scene: Scene, row: Row) -> None:
        outcome = outcome_of(scene, habit(row.prepare(scene)))
        assert isinstance(outcome, row.expected)
        assert isinstance(outcome, Exception) == issubclass(row.expected, Exception), outcome
        assert not isinstance(outcome, Deferred)

    check.__name__ = habit.__name__
    return check


def is_pending(deferred: Deferred[Any]) -> bool:
    return not deferred.called or bool(deferred.paused)


def ends_with(scene: Scene, deferred: Deferred[Any], end: Call, errors: tuple[type, ...]) -> None:
    """Check that `end` fails a pending Deferred, and that its late answer harms nothing."""
    was_pending = is_pending(deferred)
    end()
    triggers, scene.triggers = scene.triggers, []
    outcome = outcome_of(scene, deferred)
    assert isinstance(outcome, errors) or not was_pending, outcome
    for trigger in triggers:
        trigger()
    scene.advance(0.05)


def cancelled_at_once(scene: Scene, row: Row) -> None:
    deferred = row.prepare(scene)()
    ends_with(scene, deferred, deferred.cancel, row.cancelled)


def cancelled_in_flight(scene: Scene, row: Row) -> None:
    deferred = by_await(row.prepare(scene))
    scene.advance(STEP_SECONDS)
    ends_with(scene, deferred, deferred.cancel, row.cancelled)


def timed_out(scene: Scene, row: Row) -> None:
    deferred = row.prepare(scene)().addTimeout(1, clock := Clock())
    errors = (defer.TimeoutError,) if row.cancelled == CANCELLED else row.cancelled
    ends_with(scene, deferred, lambda: clock.advance(1), errors)


def two_listeners(scene: Scene, row: Row) -> None:
    """Neither the first one's callback nor a third one's cancellation reaches the second."""
    call = row.prepare(scene)
    first, second = call().addBoth(lambda _: "replaced"), call()
    if row.expected is type(None) and not row.is_once:
        call().addErrback(lambda _: None).cancel()
    outcome = outcome_of(scene, second)
    assert outcome != "replaced"
    assert isinstance(outcome, (row.expected, RaftError) if row.is_once else row.expected)
    assert outcome_of(scene, first) == "replaced"


CHECKS = [*map(waits, HABITS), cancelled_at_once, cancelled_in_flight, timed_out, two_listeners]


def check_all(row: Row, tmp_path: Path) -> None:
    groups = [[each] for each in CHECKS] if row.is_last else [CHECKS]
    for number, checks in enumerate(groups):
        (directory := tmp_path / str(number)).mkdir()
        with closing(row.scene(directory)) as scene:
            for check in checks:
                print(check.__name__)
                check(scene, row)


@pytest.mark.slow
@pytest.mark.parametrize(
    "row",
    [
        pytest.param(row, id=name, marks=[pytest.mark.integration] * (row.scene is RealScene))
        for name, row in ROWS.items()
    ],
)
def test_it_works_in_each_habit(row, tmp_path):
    if row.scene is not RealScene:
        return check_all(row, tmp_path)
    # In a greenlet of its own, it can block while the reactor runs.
    done = Deferred()
    greenlet(lambda: maybeDeferred(check_all, row, tmp_path).chainDeferred(done)).switch()
    return done
