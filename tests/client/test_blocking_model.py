"""Any schedule of a blocking client's threads, with an interrupt at any line: exactly once."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.client.blocking_model import BlockingLog, Line
from tests.client.test_sessions_model import ACTS, check
from tests.tiers import ci_and_deep

SEEDS = 100
"""The schedules of one test."""

CROWDED = ["write", "short", "short", "take", "take", "tear", "overload", "commit", "wait", "turn"]
"""With these, callers often time out in a batch that others still wait for."""


def run(
    seed: int, interrupt: tuple[Line, int] | None = None, without: frozenset[str] = frozenset()
) -> BlockingLog:
    """Run the schedule that `seed` draws, and then one more write, which must succeed."""
    rng = random.Random(seed)
    with pytest.MonkeyPatch.context() as patch:
        cluster = BlockingLog(rng.choice([3, 10, 1000]), rng, patch, interrupt)
        try:
            for _ in range(rng.randrange(10, 100)):
                if (act := rng.choice(CROWDED if seed % 2 else ACTS)) not in without:
                    cluster.act(act)
            cluster.finish()
            cluster.interrupt, lines = None, cluster.lines.copy()
            cluster.write(8.0)
            cluster.finish()
            cluster.lines = lines
            check(cluster)
            assert cluster.outcomes[-1].error is None, "the client writes no more"
        except AssertionError as error:
            raise AssertionError(f"seed {seed}, interrupt {interrupt}: {error}") from error
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("first", ci_and_deep(range(0, 20 * SEEDS, SEEDS), 2))
def test_any_schedule_applies_each_command_once_and_in_order(first: int) -> None:
    """S2, S7, S9: whatever is lost, each write has one true outcome, and none is applied twice."""
    for seed in range(first, first + SEEDS):
        run(seed)


@pytest.mark.slow
def test_while_the_session_lasts_every_write_is_applied() -> None:
    """S7: a write that has time gets its own result."""
    for seed in range(SEEDS // 4):
        cluster = run(seed, without=frozenset({"expire", "short"}))
        assert [each.value for each in cluster.outcomes] == cluster.applied, f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("first", ci_and_deep(range(0, 20 * SEEDS, SEEDS), 1))
def test_an_interrupt_at_any_line_harms_no_other_write(first: int) -> None:
    """Each line that the schedules reach is interrupted once, at one of the times that it runs."""
    done: set[Line] = set()
    for seed in range(first, first + SEEDS // 4):
        rng = random.Random(seed)
        for line, count in sorted(run(seed).lines.items()):
            if line not in done:
                done.add(line)
                assert run(seed, (line, rng.randint(1, count))).was_interrupted, (seed, line)
    assert sum(Path(file).name == "session_writes.py" for file, _ in done) > 150
