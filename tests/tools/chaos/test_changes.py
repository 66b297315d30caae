"""The membership changes of `raft chaos`, beside its other faults."""

from random import Random
from unittest.mock import AsyncMock, MagicMock

from twisted.internet.defer import Deferred

from raft.tools.chaos import changes


def test_a_learner_is_removed_only_after_the_fault_that_has_chosen_it(monkeypatch):
    stage, pause, remove = MagicMock(is_changing=False, busy={"new"}), Deferred(), AsyncMock()
    stage.cluster.newcomer().id, stage.sleep_units = "new", AsyncMock()
    stage.sleep.return_value = pause
    monkeypatch.setattr(changes, "until", AsyncMock(return_value=True))
    monkeypatch.setattr(changes, "tried", AsyncMock(return_value=False))
    monkeypatch.setattr(changes, "remove", remove)
    Deferred.fromCoroutine(changes.grow_and_shrink(stage, Random(0)))
    remove.assert_not_called()
    stage.busy.clear()
    pause.callback(None)
    remove.assert_called_once_with(stage, "new")
