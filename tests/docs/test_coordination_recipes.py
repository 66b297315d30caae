"""The recipes for coordination do their jobs with several hosts, twice, and through an outage."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime

import pytest
from twisted.internet.defer import Deferred, ensureDeferred, fail, gatherResults, succeed

from raft.errors import LeaseLost, Timeout
from raft.testing import InProcessCluster
from raft.testing.cluster.world import Outcome
from tests.docs.recipes import example, outage

recipes = example("coordination/recipes.py")


@pytest.fixture
def cluster():
    with InProcessCluster() as made:
        yield made


@pytest.fixture
def hosts(cluster):
    return [cluster.coordination() for _ in range(3)]


def started(coroutine):
    return Outcome(ensureDeferred(coroutine))


def together(cluster, coroutines):
    return cluster.run(gatherResults([ensureDeferred(each) for each in coroutines]))


def test_a_report_is_stored_and_a_former_holder_cannot_overwrite_it(cluster, hosts, tmp_path):
    def connect():
        return closing(sqlite3.connect(tmp_path / "db", timeout=0))

    with connect() as mine, connect() as theirs, connect() as reader:
        reader.execute("CREATE TABLE report AS SELECT 0 AS rows, 0 AS fence")
        for rows, (c, db) in enumerate(zip(hosts, (mine, theirs, mine), strict=True), 1):
            cluster.run(recipes.report(c, lambda rows=rows: succeed(rows), db))
            assert reader.execute("SELECT rows FROM report").fetchall() == [(rows,)]
        slow = started(recipes.report(hosts[0], lambda: built, mine))
        built = Deferred()
        cluster.advance(1)
        cluster.cut_off(hosts[0])
        cluster.run(recipes.report(hosts[1], lambda: succeed(5), theirs))
        cluster.heal()
        cluster.advance(3)
        built.callback(4)
        cluster.until(lambda: slow.fired)
        assert isinstance(slow.value, LeaseLost)
        assert reader.execute("SELECT rows FROM report").fetchall() == [(5,)]
        assert cluster.run(hosts[2].get("report/rows")).value == 5


def test_one_candidate_serves_and_the_followers_know_which(cluster, hosts):
    serving, seen = [], []

    def campaign(at):
        async def serve(hold):
            serving.append(at)
            try:
                assert serving == [at]
                await Deferred()
            finally:
                serving.remove(at)

        return started(recipes.lead(hosts[at], at, serve))

    running = [started(recipes.follow(hosts[2], seen.append)), campaign(0)]
    cluster.advance(2)
    running.append(campaign(1))
    cluster.advance(2)
    assert serving == seen[-1:] == [0]
    with outage(cluster, 0):
        cluster.advance(30)
        assert not serving
    cluster.until(lambda: serving and serving == seen[-1:])
    cluster.cut_off(hosts[first := serving[0]])
    cluster.until(lambda: serving == seen[-1:] == [1 - first])
    assert not any(each.fired for each in running)


def test_a_mirror_equals_its_directory_after_a_gap_and_an_outage(cluster, hosts):
    writer, early, late = hosts
    first, second = {"config/stale": 0}, {}
    started(recipes.mirror(early, first))
    cluster.run(writer.commit([], [["set", "config/a", 1], ["set", "config/b", 1]]))
    started(recipes.mirror(late, second))
    cluster.until(lambda: first == second == {"config/a": 1, "config/b": 1})
    cluster.run(cluster.client().write(["limits", {"history": 2}]))
    cluster.cut_off(early)
    cluster.run(writer.delete("config/a"))
    for value in range(9):
        cluster.run(writer.set("config/b", value))
    with outage(cluster):
        cluster.heal()
    cluster.until(lambda: first == second == {"config/b": 8})


def test_hosts_share_a_rate_limit_and_an_outage_admits_nobody(cluster, hosts):
    def ask():
        return together(cluster, [recipes.allow(c, "ada", 4, 20) for c in hosts]).count(True)

    assert [ask(), ask()] == [3, 1]
    with outage(cluster), pytest.raises(Timeout):
        cluster.run(recipes.allow(hosts[0], "ada", 4, 20))
    cluster.advance(25)
    assert [ask(), ask(), ask()] == [3, 1, 0]


@pytest.mark.parametrize("seconds", [0, 0.002, 0.004, 1])
def test_a_server_is_listed_after_an_outage_at_any_step(cluster, hosts, seconds):
    announcing = [started(recipes.announce(hosts[0], "api", "a:80"))]
    cluster.advance(seconds)
    with outage(cluster):
        announcing.append(started(recipes.announce(hosts[1], "api", "b:80")))
    cluster.advance(15)
    assert cluster.run(recipes.discover(hosts[2], "api")) == ["a:80", "b:80"]
    assert not any(each.fired for each in announcing)


def test_no_doubling_is_lost_in_a_race_or_an_outage(cluster, hosts):
    assert sorted(together(cluster, map(recipes.double, hosts))) == [1, 2, 3]
    with outage(cluster), pytest.raises(Timeout):
        cluster.run(recipes.double(hosts[0]))
    together(cluster, map(recipes.double, hosts))
    assert cluster.run(hosts[0].get("config/size")).value == 64


def test_a_barrier_waits_for_the_late_party_in_each_round(cluster, hosts):
    loaded = []

    def arrive(c):
        return started(recipes.load(c, lambda: succeed(loaded.append(c))))

    for done in (0, 3):
        early = [arrive(c) for c in hosts[:2]]
        cluster.advance(1)
        with outage(cluster, 1):
            assert len(loaded) == done
        assert len(loaded) == done
        parties = [*early, arrive(hosts[2])]
        cluster.until(lambda parties=parties: all(each.fired for each in parties))
        assert len(loaded) == done + 3


def test_a_mail_has_one_receipt_although_its_workers_fail(cluster, hosts):
    id, sending = cluster.run(hosts[0].queue("mail").put("hello")), Deferred()
    with pytest.raises(ConnectionError):
        cluster.run(recipes.deliver(hosts[0], lambda _: fail(ConnectionError())))
    slow = started(recipes.deliver(hosts[1], lambda _: sending))
    cluster.advance(1)
    with outage(cluster, 1):
        cluster.cut_off(hosts[1])
    cluster.run(recipes.deliver(hosts[2], lambda _: succeed("second")))
    cluster.heal()
    sending.callback("first")
    cluster.until(lambda: slow.fired)
    assert [row[:2] for row in cluster.run(hosts[0].scan("sent/"))] == [[f"sent/{id}", "second"]]


def test_each_night_has_one_job_whenever_the_hosts_schedule_it(cluster, hosts):
    dates = []

    async def work():
        while True:
            async with hosts[2].queue("jobs").get() as item:
                dates.append(item.due.day)

    def at(day, hour):
        cluster.date = datetime(2030, 1, day, hour, tzinfo=UTC)

    at(1, 1)
    together(cluster, map(recipes.nightly, hosts[:2]))
    cluster.advance(2)
    at(1, 2)
    cluster.advance(2)
    cluster.run(recipes.nightly(hosts[1]))
    with outage(cluster, 0):
        at(2, 4)
        restarted = started(recipes.nightly(cluster.coordination()))
    assert not isinstance(restarted.value, Exception)
    started(work())
    cluster.advance(30)
    assert dates == [1, 2]
