"""After a phase, the running nodes are the members, whatever change was still in progress."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from raft.tools.chaos.changes import reconcile


class ScriptedStage:
    """Stands for the stage, its cluster and its client. `late` changes the members once."""

    def __init__(self, members, late):
        self.cluster = self.client = self
        self.committed, self.late = members, late
        self.nodes, self.retired = dict.fromkeys(members), []
        self.damaged, self.down, self.violations = {}, set(), []
        self.violated = self.violations.append

    def start(self, name):
        assert name in self.nodes

    def member(self, name):
        return name

    async def members(self, seconds=0):
        found = dict(self.committed)
        self.committed |= self.late
        self.committed = {name: votes for name, votes in self.committed.items() if votes != "gone"}
        self.late = {}
        return found

    async def add(self, name, seconds):
        self.committed[name] = True

    promote = add

    async def remove(self, name, seconds):
        self.committed.pop(name, None)

    def newcomer(self):
        name = f"new{len(self.nodes) + len(self.retired)}"
        self.nodes[name] = None
        return SimpleNamespace(id=name)

    def retire(self, name):
        del self.nodes[name]
        self.retired.append(SimpleNamespace(id=name))


@pytest.mark.parametrize(
    ("members", "late"),
    [
        ({"a": True, "b": True, "c": True, "d": False}, {"c": "gone", "d": True}),
        ({"a": True, "b": True, "c": True, "d": True}, {"c": "gone"}),
        ({"a": True, "b": True, "c": False}, {}),
        ({"a": True}, {}),
    ],
    ids=["replacement", "removal", "learner", "too few"],
)
def test_three_running_voters_remain(members, late):
    stage, results = ScriptedStage(members, late), []
    Deferred.fromCoroutine(reconcile(stage, 3)).addBoth(results.append)
    assert (results, stage.violations) == ([None], [])
    assert stage.committed == dict.fromkeys(stage.nodes, True)
    assert len(stage.nodes) == 3
