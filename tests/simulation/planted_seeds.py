"""In which world each injected bug was seen: `python -m tests.simulation.planted_seeds` looks anew.

A test that begins there is over in one world. Where the core or the swarm has changed, the bug may
show elsewhere, and the test goes on to search.
"""

from __future__ import annotations

import os
import sys
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

import pytest

import tests.simulation.planted_answers
import tests.simulation.planted_durable
import tests.simulation.planted_keepalives
import tests.simulation.planted_leases
import tests.simulation.planted_pauses
import tests.simulation.planted_releases
import tests.simulation.planted_sessions
import tests.simulation.planted_wipes  # noqa: F401  (they enter their bugs)
from tests.simulation.planted import BUGS
from tests.simulation.planted_nodes import NODE_BUGS, WORLDS
from tests.simulators.cores.simulator import first_failure
from tests.simulators.whole import run
from tests.simulators.whole.swarm import Swarm

PAGE = Path(__file__).with_suffix(".txt")
SEEDS = 1000
WHOLE = "whole:"
"""Stands before the name of a bug that is injected into whole nodes."""


def seen() -> dict[str, int]:
    """Return the names of bugs with the seeds that show them."""
    lines = (line.split() for line in PAGE.read_text().splitlines())
    return {name: int(seed) for name, seed in lines}


def seeds_for(name: str, count: int) -> list[int]:
    """Return the worlds in which to look for a bug, the one in which it was seen first."""
    seeds = list(dict.fromkeys([seen().get(name, 0), *range(count)]))
    if name.startswith(WHOLE) and (can_show := WORLDS.get(name.removeprefix(WHOLE))):
        # The worlds of a `Durable` class have negative seeds.
        seeds = [*seeds, *range(-1, -count, -1)] if name.startswith(WHOLE + "durable_") else seeds
        return [seed for seed in seeds if can_show(Swarm.draw(seed))]
    return seeds


def look(name: str) -> int | None:
    """Return a seed that shows the bug by one of its rules."""
    is_whole = name.startswith(WHOLE)
    bug = NODE_BUGS[name.removeprefix(WHOLE)] if is_whole else BUGS[name]
    with pytest.MonkeyPatch.context() as patch:
        bug.inject(patch)
        for seed in seeds_for(name, SEEDS):
            if failure := (run.first_failure if is_whole else first_failure)([seed]):
                print(f"{name}: seed {seed}, {failure.rule}", flush=True)
                if failure.rule in bug.rules:
                    return seed
    print(f"{name} was not seen in {SEEDS} seeds")
    return None


def main() -> None:
    """Look for the named bugs, or for all, on all cores; write the page after each."""
    names, found = sys.argv[1:] or [*BUGS, *(WHOLE + name for name in NODE_BUGS)], seen()
    with ProcessPoolExecutor(os.cpu_count(), max_tasks_per_child=1) as pool:
        searches = {pool.submit(look, name): name for name in names}
        for search in as_completed(searches):
            found[searches[search]] = search.result() or 0
            PAGE.write_text(
                "".join(f"{name} {found[name]}\n" for name in sorted(found) if found[name])
            )


if __name__ == "__main__":
    main()
