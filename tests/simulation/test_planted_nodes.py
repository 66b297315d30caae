"""Whole nodes in virtual time find the bugs they are for; see `test_planted_bugs`."""

from __future__ import annotations

import gc

import pytest

from tests.conftest import LoggedErrors
from tests.simulation.planted_nodes import NODE_BUGS
from tests.simulation.planted_seeds import WHOLE, seeds_for
from tests.simulators.whole.run import first_failure
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.slow

SEEDS = 300
"""How many worlds are searched if the one in which a bug was seen shows it no more."""


@pytest.mark.parametrize("name", ci_and_deep(sorted(NODE_BUGS), 3))
def test_a_bug_around_the_core_is_found(
    name: str, monkeypatch: pytest.MonkeyPatch, logged_errors: LoggedErrors
) -> None:
    """The failure names a rule that the bug breaks."""
    bug = NODE_BUGS[name]
    bug.inject(monkeypatch)
    failure = first_failure(seeds_for(WHOLE + name, SEEDS))
    assert failure is not None, f"not found in {SEEDS} seeds"
    rule, told = failure.rule, str(failure)
    # A world that was broken off leaves failures that nobody takes any more.
    del failure
    gc.collect()
    logged_errors.flush()
    assert rule in bug.rules, told
