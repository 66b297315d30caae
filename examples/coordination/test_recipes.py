"""Tests with a cluster in the process: pytest test_recipes.py"""

import sqlite3
import unittest
from datetime import UTC, datetime

import recipes
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, succeed

from raft.coordination import Hold
from raft.testing import InProcessCluster, RaftClusterMixin


def test_the_lock_of_a_dead_process_is_freed(raft_cluster: InProcessCluster) -> None:
    one, other = raft_cluster.coordination(), raft_cluster.coordination()
    raft_cluster.run(one.lock("report").acquire())
    raft_cluster.crash(one)
    raft_cluster.advance(11)
    assert raft_cluster.run(other.lock("report").try_acquire())


def test_the_report_is_fenced(raft_cluster: InProcessCluster) -> None:
    c, database = raft_cluster.coordination(), sqlite3.connect(":memory:")
    database.execute("CREATE TABLE report AS SELECT 0 AS rows, 0 AS fence")
    raft_cluster.run(recipes.report(c, lambda: succeed(7), database))
    assert database.execute("SELECT rows, fence > 0 FROM report").fetchall() == [(7, 1)]
    database.close()


def test_a_worker_leads(raft_cluster: InProcessCluster) -> None:
    c, serving, seen = raft_cluster.coordination(), Deferred[None](), list[object]()

    async def serve(hold: Hold) -> None:
        hold.check()
        await serving

    ensureDeferred(recipes.follow(c, seen.append))
    work = ensureDeferred(recipes.lead(c, "a", serve))
    raft_cluster.until(lambda: "a" in seen)
    serving.callback(None)
    raft_cluster.until(lambda: work.called and seen[-1] is None)


def test_three_parties_double_a_setting(raft_cluster: InProcessCluster) -> None:
    c, settings = raft_cluster.coordination(), dict[str, object]()
    ensureDeferred(recipes.mirror(c, settings))
    c.set("config/size", 1)
    for size in (1, 1, 8):
        ensureDeferred(recipes.load(c, lambda: recipes.double(c)))
        raft_cluster.advance(1)
        assert settings == {"config/size": size}


def test_a_rate_is_limited_in_each_window(raft_cluster: InProcessCluster) -> None:
    c, run = raft_cluster.coordination(), raft_cluster.run
    for _ in range(2):
        assert [run(recipes.allow(c, "ada", 2, 5)) for _ in range(3)] == [True, True, False]
        assert run(recipes.allow(c, "bo", 2, 5))
        raft_cluster.advance(6)
    assert not run(recipes.allow(c, "eve", limit=0))


def test_a_server_is_listed_while_it_can_be_reached(raft_cluster: InProcessCluster) -> None:
    c, server = raft_cluster.coordination(), raft_cluster.coordination()
    announcing = ensureDeferred(recipes.announce(server, "api", "a:80"))
    announcing.addErrback(lambda failure: failure.trap(CancelledError))

    def listed_later() -> list[str]:
        raft_cluster.advance(15)
        return raft_cluster.run(recipes.discover(c, "api"))

    assert listed_later() == ["a:80"]
    second = ensureDeferred(recipes.announce(c, "api", "a:80"))
    second.addErrback(lambda failure: failure.trap(CancelledError))
    assert listed_later() == ["a:80"]
    second.cancel()
    assert listed_later() == ["a:80"]
    raft_cluster.cut_off(server)
    assert listed_later() == []
    raft_cluster.heal()
    assert listed_later() == ["a:80"]
    announcing.cancel()
    assert listed_later() == []


class QueueTest(RaftClusterMixin, unittest.TestCase):
    def test_mail_is_sent(self) -> None:
        c, run = self.raft_cluster.coordination(), self.raft_cluster.run
        id = run(c.queue("mail").put("hello"))
        run(recipes.deliver(c, succeed))
        assert [value for _, value, _ in run(c.scan(f"sent/{id}"))] == ["hello"]

    def test_a_job_comes_each_night(self) -> None:
        c, run = self.raft_cluster.coordination(), self.raft_cluster.run
        self.raft_cluster.date = datetime(2030, 3, 30, tzinfo=UTC)
        run(recipes.nightly(c))
        for day, hour in [(30, 2), (31, 1)]:  # summer time begins
            self.raft_cluster.advance(2)
            self.raft_cluster.date = due = datetime(2030, 3, day, hour, tzinfo=UTC)
            assert run(c.queue("jobs").get()).due == due
