"""The simulator finds the bugs it is for: each one, within the seeds of every run.

Monitors and faults rot unseen, since they are silent when they work and silent when they
do not. Here each must speak.
"""

from __future__ import annotations

import pytest

from tests.simulation.planted import BUGS
from tests.simulation.planted_nodes import NODE_BUGS
from tests.simulation.planted_seeds import WHOLE, seeds_for, seen
from tests.simulators.cores.simulator import first_failure
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.slow

SEEDS = 500
"""How many worlds are searched where the one in which a bug was seen last shows it no more.

A changed core or swarm moves that: `python -m tests.simulation.planted_seeds` looks for all anew.
"""


@pytest.mark.parametrize("name", ci_and_deep(sorted(BUGS), 2))
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The failure names a rule that the bug breaks."""
    bug = BUGS[name]
    bug.inject(monkeypatch)
    failure = first_failure(seeds_for(name, SEEDS))
    assert failure is not None, f"not found in {SEEDS} seeds"
    assert failure.rule in bug.rules, str(failure)


def test_the_seeds_of_bugs_that_were_seen_are_those_of_bugs_there_are() -> None:
    assert set(seen()) <= {*BUGS, *(WHOLE + name for name in NODE_BUGS)}
