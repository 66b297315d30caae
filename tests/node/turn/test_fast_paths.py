"""When a node takes a turn at once, and what an ordinary one leaves alone."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from raft.errors import Timeout
from raft.node.turn.turn import CHECKS_SECONDS
from tests.node.turn.quick_disk import quick_cluster
from tests.node.world import others


def test_a_request_goes_at_once_if_nothing_is_under_way_and_others_gather() -> None:
    world, _, leader = quick_cluster(3)
    turns, saves = leader.context.turns, leader.turn.log.saves
    before, told = saves.save_count, []
    for _ in range(5):
        turns.is_paused = True
        told.append(leader.write(["add", 1]))
        turns.release()
        assert saves.save_count == before + 1
    world.run(0.05)
    assert saves.save_count == before + 2
    assert all(each.value for each in told)


def test_a_sole_voter_gathers_always() -> None:
    """Nothing is ever under way there, and each client would get a sync of its own."""
    _, _, leader = quick_cluster(1)
    leader.context.turns.is_paused = True
    told = leader.write(["add", 1])
    leader.context.turns.release()
    assert not told.fired
    assert leader.context.turns.is_due


@pytest.mark.parametrize(("is_alone", "saves"), [(True, 3), (False, 1)])
def test_messages_that_were_read_together_share_one_save(is_alone: bool, saves: int) -> None:
    world, wire, leader = quick_cluster(3)
    follower, held = others(wire, leader)[0], []
    wire.arrive = lambda sender, to, *rest: to == follower.id and held.append((sender, *rest))
    for _ in range(3):
        leader.write(["add", 1])
        world.run(0.002)
    before = follower.turn.log.saves.save_count
    for each in held:
        follower.turn.receive(*each, is_alone)
    world.run()
    assert follower.turn.log.saves.save_count == before + saves


def test_an_idle_node_takes_a_general_turn_once_in_a_while_and_if_it_is_told() -> None:
    world, _, leader = quick_cluster(3)
    kinds = []
    leader.turn.turned = lambda: kinds.append(leader.turn.took_fast_path)
    world.run(10 * CHECKS_SECONDS)
    assert 8 <= kinds.count(False) <= 10 < kinds.count(True)
    kinds.clear()
    leader.write(["add", 1])
    leader.context.turns.request_checks()
    world.run()
    assert kinds == [False]


def test_an_answer_after_a_turn_has_stopped_the_node_asks_for_its_own_flush() -> None:
    world, _, leader = quick_cluster(3)
    seen = []
    leader.turn.turned = lambda: seen.append(leader.context.turns.is_taking)
    leader.write(["add", 1]).deferred.addCallback(lambda _: leader.stop())
    world.run(0.05)
    assert seen[0]
    assert not seen[-1]


def test_a_deadline_before_the_next_heartbeat_is_kept() -> None:
    world, wire, leader = quick_cluster(3)
    wire.drop = lambda *_: True
    told = leader.write(["add", 1], timeout=0.002)
    world.run(0.003)
    assert isinstance(told.value, Timeout)


@pytest.mark.integration
@pytest.mark.slow
def test_a_lone_write_and_an_idle_cluster_cost_few_calls() -> None:
    """The bounds have a margin; an idle node has one timer."""
    script = Path(__file__).parents[3] / "benchmarks" / "calls.py"
    # A busy host adds turns for its delays, so the lowest counts of up to three runs decide.
    counted: dict[str, float] = {}
    for _ in range(3):
        ran = subprocess.run([sys.executable, script], capture_output=True, timeout=90, check=True)
        found = json.loads(ran.stdout)
        counted = {name: min(found[name], counted.get(name, found[name])) for name in found}
        if counted["write"] <= 470 and counted["idle"] <= 4000 and counted["timers"] == 3:
            break
    assert 100 < counted["write"] <= 470
    assert 100 < counted["idle"] <= 4000
    assert counted["timers"] == 3
