"""The comparison of both ways of the core finds each difference that is planted [RULES O1]."""

from __future__ import annotations

import gc
import inspect

import pytest

from raft.core import ordinary
from raft.core.server import Server
from tests.simulators.cores.simulator import first_failure
from tests.simulators.cores.swarm import Swarm
from tests.simulators.whole import run
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.slow

DIFFERENCES = {
    "an unsaved term is shown": ("server.hard_state_ticket > server.saved_ticket", "False"),
    "unsaved entries are acknowledged": ("verified < log.saved_index", "True"),
    "unsaved entries are applied": ("commit < log.saved_index", "True"),
    "a follower commits what it lacks": ("request.leader_commit < last", "True"),
    "a gap is no obstacle": ("request.prev_log_index != log.last_index", "False"),
    "a configuration is an entry like others": ("or entries.configurations", ""),
    "a leader counts itself unsaved": ("server.log.saved_index)", "server.log.last_index)"),
    "learners count": ("if peer in voters", "if True"),
    "a leader beats without a quorum": (" and replication.has_quorum(server, leader)", ""),
    "an earlier answer confirms a read": (">= reading.sequence", ">= 1"),
    "a transfer changes nothing": ("or leader.transfer", ""),
    "a lost message is not missed": ("result.sequence > progress.append_sequence", "False"),
    "a refusal leaves a trace": ("server.now = before", "pass"),
}


def inject(patch, name):
    right, wrong = DIFFERENCES[name]
    source, changed = inspect.getsource(ordinary), {}
    assert source.count(right) == 1
    exec(source.replace(right, wrong), changed)
    patch.setattr(Server, "fast_step", changed["step"])


@pytest.mark.parametrize("name", ci_and_deep(DIFFERENCES, 3))
def test_the_simulator_of_cores_finds_a_difference(name, monkeypatch):
    inject(monkeypatch, name)
    failure = first_failure([seed for seed in range(600) if Swarm.draw(seed).short_ways])
    assert failure is not None
    assert failure.rule == "O1", str(failure)


def test_whole_nodes_compare_both_ways_too(monkeypatch, logged_errors):
    inject(monkeypatch, "a refusal leaves a trace")
    rule = run.first_failure(range(20)).rule
    gc.collect()
    logged_errors.flush()
    assert rule == "O1"
