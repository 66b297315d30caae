"""Each watcher speaks: the promise that it is for is broken before it, and it names the rule.

`test_planted_bugs` asks that any rule notices what a broken core does. A watcher that is switched
off is missed here alone, which `tests/mutants` proves of each place where one speaks.
"""

from __future__ import annotations

import re

import pytest

from raft.errors import SessionExpired
from tests.mutants.watches import WATCHERS, watches
from tests.simulation.broken_promises import BROKEN, Run
from tests.simulation.monitor_rules import (
    BEHIND,
    ELECTED,
    GHOST,
    LEADER,
    ONCE,
    RULES,
    executed,
    step,
)
from tests.simulators.cores.ghost import Violation


@pytest.mark.parametrize("place", BROKEN)
def test_a_watcher_of_the_simulator_speaks(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """I1 to I22: of its own rule, and of what it saw."""
    reason, broken = BROKEN[place]
    run = Run.begin(monkeypatch)
    with pytest.raises(Violation, match=re.escape(reason) or None) as caught:
        broken(run)
    assert caught.value.rule == place.split()[1]


@pytest.mark.parametrize("place", ONCE)
def test_the_watcher_of_sessions_speaks(place: str) -> None:
    """I16, I17: of a command that counts twice, or after its client was told that it does not."""
    reason, broken = ONCE[place]
    with pytest.raises(Violation, match=reason) as caught:
        broken()
    assert caught.value.rule == place.split()[1]


def test_a_copy_that_is_answered_from_memory_is_no_second_execution() -> None:
    once = executed()
    once.applied("n1", 6, 1, ("", b"one"))
    once.applied("n1", 7, 1, (SessionExpired.code, b""))
    assert once.copies == 1


@pytest.mark.parametrize("place", RULES)
def test_a_rule_of_the_small_models_speaks(place: str) -> None:
    """I1, I5 to I10, I15, I18: what a search would have to meet first is put before it."""
    reason, broken = RULES[place]
    with pytest.raises(Violation, match=reason) as caught:
        broken()
    assert caught.value.rule == place.split()[1]


def test_a_step_in_which_all_is_well_is_no_violation() -> None:
    assert step(LEADER, LEADER).check_handshake(GHOST) == GHOST
    assert step(*ELECTED).check_handshake(GHOST) == GHOST
    assert step(BEHIND, LEADER).check_handshake(GHOST) == GHOST


def test_each_place_where_a_watcher_speaks_is_known() -> None:
    """One that is added later is put to the test as well."""
    places = [each.place for module in WATCHERS for each in watches(module)]
    assert sorted(places) == sorted([*BROKEN, *ONCE, *RULES])
