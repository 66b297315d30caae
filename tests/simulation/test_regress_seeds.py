"""What a seed once found stays mended: each is run again, for ever.

The seeds' worlds shift when the simulator draws more; what they found has, where it could be
told in few steps, a test of its own beside this one.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.simulators.cores.simulator import simulate
from tests.simulators.whole.run import simulate as simulate_nodes


def seeds(name: str) -> list[Any]:
    """Return a file's lines as parameters. Those about a fault of a simulator itself are deep."""
    lines = Path(__file__).with_name(name).read_text().splitlines()
    rows = [line.split(maxsplit=2) for line in lines if not line.startswith("#")]
    return [
        pytest.param(*row, marks=pytest.mark.deep if row[2].startswith("the simulator ") else ())
        for row in rows
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "rule", "reason"), seeds("regress_seeds.txt"))
def test_a_seed_that_failed_once_passes(seed: str, rule: str, reason: str) -> None:
    """Each line tells which rule was broken, and why."""
    assert rule
    assert reason
    simulate(int(seed))


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "rule", "reason"), seeds("regress_nodes.txt"))
def test_a_seed_of_whole_nodes_that_failed_once_passes(seed: str, rule: str, reason: str) -> None:
    """The same for worlds of whole nodes."""
    assert rule
    assert reason
    simulate_nodes(int(seed))
