"""The contract for children, on the model of all small ones."""

from __future__ import annotations

import gc
import random
from functools import cache

import pytest

from raft.runtime import child_services
from tests.coordination.children_model import breach, cases, first_fault
from tests.tiers import ci_and_deep

SHARES = 20


@cache
def shuffled():
    everything = list(cases())
    random.Random(1).shuffle(everything)
    return everything


@pytest.fixture(autouse=True)
def _children_may_fail(logged_errors):
    """Their Deferreds with unhandled errors are logged when they are collected."""
    yield
    gc.collect()
    logged_errors.flush()


@pytest.mark.slow
@pytest.mark.parametrize("share", ci_and_deep(range(SHARES), 1))
def test_a_child_that_keeps_the_contract_is_right_and_a_breach_is_logged(share):
    chosen = shuffled()[share::SHARES]
    assert 900 < sum(breach(each) is None for each in chosen) < len(chosen) - 900
    assert first_fault(chosen) == ""


@pytest.mark.slow
def test_the_model_finds_a_runner_that_waits_too_long(monkeypatch):
    monkeypatch.setattr("raft.coordination.singleton.GIVE_UP_SECONDS", 300)
    assert "it keeps the contract, but" in first_fault(shuffled())


@pytest.mark.slow
def test_the_model_finds_a_runner_that_gives_up_silently(monkeypatch):
    monkeypatch.setattr(child_services.ChildRun, "_give_up", lambda *_: None)
    assert "nothing is logged" in first_fault(shuffled())
