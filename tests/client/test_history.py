"""Followers of changes notice a cluster that was deleted and begun anew, and nothing less."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from twisted.internet.defer import CancelledError, Deferred

from raft.errors import HistoryGone
from raft.objects import BlockingProxy, DeferredProxy, Durable, Table, command
from raft.storage.memory import MemoryStorage
from raft.testing import InProcessCluster
from raft.transport.client.history import History


class Board(Durable):
    points: Table[str, int]

    @command
    def score(self, player: str) -> None:
        self.points[player] = self.points.get(player, 0) + 1


class DeferredBoard(DeferredProxy, Board): ...


class BlockingBoard(BlockingProxy, Board): ...


def begin_anew(cluster: InProcessCluster) -> None:
    for id in (ids := list(cluster.nodes)):
        cluster.crash(id)
        cluster._disks[id] = MemoryStorage()
        shutil.rmtree(Path(cluster._path, id))
    for id in ids:
        cluster.restart(id)


def score(cluster: InProcessCluster, player: str, count: int = 1) -> None:
    board = DeferredBoard(cluster.client(timeout_seconds=30))
    for _ in range(count):
        cluster.run(board.score(player))


@pytest.mark.parametrize("count", [0, 30])
@pytest.mark.parametrize("is_waiting", [False, True])
def test_changes_begin_again_whether_the_new_revision_is_lower_or_higher(count, is_waiting):
    with InProcessCluster(Board) as cluster:
        score(cluster, "old", 10)
        client = cluster.client()
        changes = DeferredBoard(client).changes()
        cluster.run(anext(changes))
        step = Deferred.fromCoroutine(anext(changes)) if is_waiting else anext(changes)
        cluster.advance(0.1)
        cluster.pause(client)
        begin_anew(cluster)
        score(cluster, "new", count)
        cluster.heal()
        assert cluster.run(step).keys is None
        score(cluster, "later")
        assert cluster.run(anext(changes)).keys == (("points", "later"),)


def test_a_change_keeps_its_meaning_through_a_failover_and_for_another_client():
    with InProcessCluster(Board) as cluster:
        board = DeferredBoard(cluster.client())
        first = cluster.run(board.next_change())
        cluster.crash(cluster.leader)
        score(cluster, "Ada")
        for each in (board, DeferredBoard(cluster.client())):
            assert cluster.run(each.next_change(first)).keys == (("points", "Ada"),)


def test_changes_go_on_after_a_cancelled_step_until_they_are_closed():
    with InProcessCluster(Board) as cluster:
        changes = DeferredBoard(cluster.client()).changes()
        cluster.run(anext(changes))
        (step := Deferred.fromCoroutine(anext(changes))).cancel()
        with pytest.raises(CancelledError):
            cluster.run(step)
        score(cluster, "Ada")
        assert cluster.run(anext(changes)).keys == (("points", "Ada"),)
        cluster.run(changes.aclose())
        assert cluster.run(anext(changes, None)) is None


def test_blocking_changes_go_on_after_an_interrupted_step_until_they_are_closed():
    with InProcessCluster(Board) as cluster:
        changes = BlockingBoard(cluster).changes()
        next(changes)
        with pytest.raises(Exception, match="within"):
            next(changes)
        score(cluster, "Ada")
        assert next(changes).keys == (("points", "Ada"),)
        changes.close()
        assert list(changes) == []


def set_keys(cluster: InProcessCluster, key: str, count: int) -> int:
    """Set `key` so many times, and return the last revision."""
    client = cluster.client(timeout_seconds=30)
    return [cluster.run(client.write(["set", key, number])) for number in range(count)][-1]


@pytest.mark.parametrize("count", [1, 30])
@pytest.mark.parametrize("resumes", [False, True])
def test_a_watch_reloads(count, resumes):
    with InProcessCluster() as cluster:
        last = set_keys(cluster, "old", 10)
        coordination = cluster.coordination()
        watch = coordination.watch("", after=last if resumes else None, reload=True)
        if not resumes:
            assert cluster.run(anext(watch)).items == [("old", 9)]
        step = Deferred.fromCoroutine(anext(watch))
        cluster.advance(0.1)
        assert not step.called
        cluster.pause(coordination)
        begin_anew(cluster)
        set_keys(cluster, "new", count)
        cluster.heal()
        change = cluster.run(step)
        assert (change.reset, change.items) == (True, [("new", count - 1)])


def test_a_watch_without_reload_ends_if_its_revision_is_gone():
    with InProcessCluster() as cluster:
        last = set_keys(cluster, "old", 10)
        watch = cluster.coordination().watch("", after=last - 1)
        cluster.run(anext(watch))
        begin_anew(cluster)
        with pytest.raises(HistoryGone):
            cluster.run(anext(watch))


def test_a_node_that_has_not_joined_yet_ends_no_watch():
    with InProcessCluster() as cluster:
        last = set_keys(cluster, "key", 2)
        watch = cluster.coordination().watch("", after=last - 1)
        cluster.run(anext(watch))
        watch._history.learn(["newcomer"])
        set_keys(cluster, "other", 1)
        assert cluster.run(anext(watch)).items == [("other", 0)]


def test_the_members_may_all_be_replaced_one_by_one():
    history = History()
    history.learn("abc")
    former = history.incarnations
    assert not history.may_have_begun_anew(frozenset())
    for named in ("bcd", "cde", "", "def"):
        history.learn(named)
        assert not history.may_have_begun_anew(former)
    history.learn("xyz")
    assert history.may_have_begun_anew(former)
