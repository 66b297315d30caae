"""Three nodes under random faults: the results of calls are compared with what was applied."""

from __future__ import annotations

import pytest

from raft.errors import NotApplied, OutcomeUnknown, Timeout
from tests.node.faults import CallsUnderFaults
from tests.node.world import Journal

SEEDS = range(14)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_what_callers_were_told_is_what_was_applied(seed: int) -> None:
    """L9, R5, E7, N6: each outcome is true, given once, and given to whom it belongs.

    sc-Q9, sc-Q10.
    """
    driver = CallsUnderFaults(seed)
    for _ in range(250):
        driver.inject_fault()
    driver.recover()
    nodes = driver.nodes
    assert [node.failures for node in nodes] == [[], [], []]
    assert all(node.divergence and node.divergence.agreed_index for node in nodes)
    journal = nodes[0].machine.applied
    assert all(node.machine.applied == journal for node in nodes)
    assert len({node.replica.digest for node in nodes}) == 1
    numbers = [command[1] for command in journal]
    assert len(set(numbers)) == len(numbers), "a command was applied twice"
    applied = set(numbers)
    for number, _, told in driver.writes:
        if number in driver.lost and not told.fired:
            continue
        value = told.value
        if isinstance(value, list):
            assert value[1] == number, "a result was given to another caller"
            assert number in applied, "an acknowledged write is lost"
        elif isinstance(value, NotApplied) or (isinstance(value, Timeout) and not value.appended):
            assert number not in applied, f"{value!r}, but it was applied"
        else:
            assert isinstance(value, OutcomeUnknown | Timeout), value
    for least, asked in driver.reads:
        if asked.fired and isinstance(asked.value, int):
            assert asked.value >= least, "a stale read"
    told_indexes = [
        t.value[0] for _, _, t in driver.writes if t.fired and isinstance(t.value, list)
    ]
    assert len(set(told_indexes)) == len(told_indexes)
    for node in nodes:
        node.stop()
    driver.world.run(0.1)
    assert driver.world.getDelayedCalls() == []


def test_the_faults_have_effects() -> None:
    """The test above would also pass if nothing went wrong."""
    driver = CallsUnderFaults(1)
    for _ in range(250):
        driver.inject_fault()
    assert driver.acknowledged() > 30
    assert any(isinstance(t.values[0], Exception) for _, _, t in driver.writes if t.fired)
    assert isinstance(driver.nodes[0].machine, Journal)
