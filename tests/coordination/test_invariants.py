"""The invariants of coordination hold, and each one's planted fault is found by its name."""

from __future__ import annotations

import gc
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from raft.coordination.machine.machine import COMMANDS
from tests.coordination.audit import Audit
from tests.coordination.drill import drill
from tests.coordination.planted import FAULTS, injected
from tests.coordination.scenes import SCENES
from tests.coordination.storm import FaultRun, RandomProgram, finding_seed
from tests.coordination.wall_clock import STILL_RUNS
from tests.simulators.whole.process import Died
from tests.tiers import ci_and_deep

REAL = "stops-by-real-time"


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENES)
def test_an_invariant_holds_in_its_scene(name: str) -> None:
    SCENES[name](audit := Audit())
    assert audit.broken == {}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_invariants_hold_under_random_commands(seed: int) -> None:
    drill(audit := Audit(), seed)
    assert audit.broken == {}
    met = {*COMMANDS.functions, "grant", "expiry", "run", "full", "watched"} - {"unschedule"}
    assert met <= set(+audit.counts)


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(range(4), 1))
def test_the_invariants_hold_under_all_troubles(seed: int, logged_errors: Any) -> None:
    FaultRun(audit := Audit(), seed).run()
    # A simulated process dies by an exception, which its Deferreds log when they are collected.
    audit.owners = list
    gc.collect()
    logged_errors.flush(Died)
    assert audit.broken == {}
    assert {"grant", "singleton", "tick"} <= set(+audit.counts)


@pytest.mark.deep
@pytest.mark.slow
def test_random_commands_under_all_troubles_break_only_planted_code(logged_errors: Any) -> None:
    FaultRun(audit := Audit(), 1, RandomProgram).run()
    found = [finding_seed(name, range(6)) for name in ("one-holder", "refused-unchanged")]
    gc.collect()
    logged_errors.flush(Died)
    assert audit.broken == {}
    assert None not in found


@pytest.mark.slow
@pytest.mark.parametrize("name", ci_and_deep([name for name in FAULTS if name != REAL], 4))
def test_a_planted_fault_breaks_its_invariant(name: str) -> None:
    with injected(name):
        SCENES.get(name, drill)(audit := Audit())
    assert name in audit.broken


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.parametrize(("fault", "code"), [((), 0), ((REAL,), STILL_RUNS)])
def test_a_singleton_stops_by_real_time(fault: tuple[str, ...], code: int) -> None:
    program = [sys.executable, "-m", "tests.coordination.wall_clock", *fault]
    assert subprocess.run(program, cwd=Path(__file__).parents[2], timeout=120).returncode == code
