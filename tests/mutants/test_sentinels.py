"""Bugs that must be noticed: one line each, put in place, and killed by the test that is for it.

A test that was weakened, a monitor that was switched off, a check that went with a refactoring:
here it shows, in seconds. Each bug is put into the running functions of a fork of one process, so
the package may be installed or not.
"""

from __future__ import annotations

from itertools import islice
from typing import Any

import pytest
from attrs import frozen

from tests.mutants.bench import WAIT
from tests.mutants.living import source_of
from tests.mutants.mutation import answers, bench, send
from tests.mutants.sentinels import SENTINELS
from tests.mutants.watches import WATCHERS, watches
from tests.simulation.broken_promises import BROKEN
from tests.simulation.monitor_rules import ONCE, RULES

SPEAKS = "tests/simulation/test_monitors.py::test_"
KILLERS = {
    place: f"{SPEAKS}{test}[{place}]"
    for test, places in (
        ("a_watcher_of_the_simulator_speaks", BROKEN),
        ("the_watcher_of_sessions_speaks", ONCE),
        ("a_rule_of_the_small_models_speaks", RULES),
    )
    for place in places
}
"""By the place where a watcher speaks: the test that breaks the promise it is for."""


@frozen
class Injected:
    """A module with a bug in it, and the test that is to notice."""

    name: str
    module: str
    source: str
    killer: str


def complaints(injected: list[Injected]) -> dict[str, str]:
    """Return what there is to complain of, by the bug's name."""
    tests = sorted({each.killer for each in injected})
    process = bench(tests, children=2)
    answered = answers(process)

    def outcomes(orders: list[dict[str, Any]]) -> dict[str, Any]:
        for order in orders:
            send(process, order)
        send(process, WAIT)
        return {each["name"]: each for each in islice(answered, len(orders))}

    clean = outcomes([{"name": test, "tests": [test], "cpu_seconds": 60} for test in tests])
    orders = [
        {"name": each.name, "module": each.module, "source": each.source, "tests": [each.killer]}
        # Some bugs keep their test from ending.
        | {"cpu_seconds": int(3 + 5 * clean[each.killer]["seconds"])}
        for each in injected
    ]
    broken = outcomes(orders)
    process.stdin.close()
    assert list(answered) == []
    process.wait()
    assert (len(clean), len(broken)) == (len(tests), len(injected))
    return (
        {name: "it fails without any bug" for name, each in clean.items() if each["killer"]}
        | {name: "no test notices it" for name, each in broken.items() if not each["killer"]}
        | {name: each["error"] for name, each in (clean | broken).items() if each["error"]}
    )


def test_each_sentinel_still_fits_its_place() -> None:
    """A bug whose line has changed is written anew, or it guards nothing."""
    unfit = [each.name for each in SENTINELS if source_of(each.module).count(each.old) != 1]
    assert unfit == []
    assert len({each.name for each in SENTINELS}) == len(SENTINELS)


@pytest.mark.slow
@pytest.mark.deadline(300)
def test_each_sentinel_is_killed_by_its_test() -> None:
    """And that test passes without it."""
    injected = [
        Injected(
            each.name,
            each.module,
            source_of(each.module).replace(each.old, each.new),
            each.killer,
        )
        for each in SENTINELS
    ]
    assert complaints(injected) == {}


@pytest.mark.slow
@pytest.mark.deep
@pytest.mark.deadline(300)
def test_each_watcher_that_is_switched_off_is_missed() -> None:
    """In each place where one speaks, by the test that breaks its promise, and not by another."""
    injected = [
        Injected(watch.place, module, watch.source, KILLERS[watch.place])
        for module in WATCHERS
        for watch in watches(module)
    ]
    assert len(injected) > 70
    assert complaints(injected) == {}
