"""Results that exceed an answer arrive with the next ones, and no command is applied again."""

from __future__ import annotations

import pytest
from twisted.internet.defer import gatherResults

from raft.errors import ResultDropped
from raft.machines.echo import Echo
from raft.node.frontend import withheld_results
from raft.node.frontend.withheld_results import ASK_AGAIN, KEEP_SECONDS, WithheldResults
from raft.node.requests import answers
from raft.numbering import SessionCall
from raft.testing import InProcessCluster


class Sized(Echo):
    applied = 0

    def apply(self, command, context):
        self.applied += 1
        return self.applied, bytes(command)


@pytest.fixture(autouse=True)
def small_answers(monkeypatch):
    monkeypatch.setattr(answers, "LARGEST_BYTES", 500_000)


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_each_write_of_a_box_gets_its_result(is_forwarded):
    with InProcessCluster(Sized) as cluster:
        client = cluster.client()
        cluster.run(client.write(0))
        follower = next(node for id, node in cluster.nodes.items() if id != cluster.leader)
        write = follower.write_once if is_forwarded else client.write
        results = cluster.run(gatherResults([write(100_000) for _ in range(40)]))
        assert results == [[number, bytes(100_000)] for number in range(2, 42)]
        assert cluster.run(client.write(0)) == [42, b""]


def test_only_a_result_that_fits_no_answer_is_dropped():
    async def outcomes():
        sizes = [0] * 50 + [300_000, 600_000, 300_000, 0]
        return [each async for each in cluster.client().write_many(sizes)]

    with InProcessCluster(Sized) as cluster:
        kinds = [type(each) for each in cluster.run(outcomes())]
    assert kinds[-4:] == [list, ResultDropped, list, list]


def test_results_are_kept_for_a_limited_time_and_size(monkeypatch):
    monkeypatch.setattr(withheld_results, "MOST_BYTES", 700_000)
    now, answered, large = 0.0, [], ("", bytes(300_000))
    withheld = WithheldResults(lambda: now)
    withheld.answer(SessionCall(bytes(16), 1, 1), [b"a"] * 4, answered.extend, [large] * 4)
    assert answered == [large, ASK_AGAIN, ASK_AGAIN, answers.DROPPED]
    assert withheld.retried(SessionCall(b"x" * 16, 2, 2), [b"a"] * 2) is None
    assert withheld.retried(SessionCall(bytes(16), 2, 2), [b"another"]) is None
    assert withheld.retried(SessionCall(bytes(16), 1, 1), [b"a"] * 3) == [
        ASK_AGAIN,
        large,
        ASK_AGAIN,
    ]
    now = KEEP_SECONDS + 1
    assert withheld.retried(SessionCall(bytes(16), 3, 3), [b"a"]) is None
    assert not withheld.kept
