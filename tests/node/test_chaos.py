"""Three shells in a storm: what they told their callers is held against what they applied."""

from __future__ import annotations

import pytest

from raft.errors import NotApplied, OutcomeUnknown, Timeout
from tests.node.faults import Storm
from tests.node.world import Journal

SEEDS = range(14)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_what_callers_were_told_is_what_was_applied(seed: int) -> None:
    """L9, R5, E7, N6: each outcome is true, given once, and given to whom it belongs.

    sc-Q9, sc-Q10.
    """
    storm = Storm(seed)
    for _ in range(250):
        storm.blow()
    storm.calm()
    nodes = storm.nodes
    assert [node.failures for node in nodes] == [[], [], []]
    assert all(node.divergence and node.divergence.agreed_index for node in nodes)
    journal = nodes[0].machine.applied
    assert all(node.machine.applied == journal for node in nodes)
    assert len({node.replica.digest for node in nodes}) == 1
    numbers = [command[1] for command in journal]
    assert len(set(numbers)) == len(numbers), "a command was applied twice"
    applied = set(numbers)
    for number, _, told in storm.writes:
        if number in storm.lost and not told.fired:
            continue
        value = told.value
        if isinstance(value, list):
            assert value[1] == number, "a result was given to another caller"
            assert number in applied, "an acknowledged write is lost"
        elif isinstance(value, NotApplied) or (isinstance(value, Timeout) and not value.appended):
            assert number not in applied, f"{value!r}, but it was applied"
        else:
            assert isinstance(value, OutcomeUnknown | Timeout), value
    for least, asked in storm.reads:
        if asked.fired and isinstance(asked.value, int):
            assert asked.value >= least, "a stale read"
    told_indexes = [t.value[0] for _, _, t in storm.writes if t.fired and isinstance(t.value, list)]
    assert len(set(told_indexes)) == len(told_indexes)
    for node in nodes:
        node.stop()
    storm.world.run(0.1)
    assert storm.world.getDelayedCalls() == []


def test_the_storm_is_one(  # The tests above would pass in a dead calm.
) -> None:
    storm = Storm(1)
    for _ in range(250):
        storm.blow()
    assert storm.acknowledged() > 30
    assert any(isinstance(t.values[0], Exception) for _, _, t in storm.writes if t.fired)
    assert isinstance(storm.nodes[0].machine, Journal)
