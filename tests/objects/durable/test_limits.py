"""A command or timer that meets a limit of coordination fails alone, and none reruns for ever."""

from collections import Counter

import pytest
from twisted.internet.defer import DeferredList

from raft.coordination.machine.state import LIMITS
from raft.errors import CommandError, LimitReached, NotAppended
from raft.objects import BlockingProxy, Durable, command, query, timers
from raft.objects.durable.queues.jobs import Jobs
from raft.replica.chain import Chain
from tests.node.deployment import Deployment

RUNS = Counter()
LIMITS_OF_JOBS = {"items", "bytes", "value_bytes"}


class Shop(Durable):
    calls: int = 0

    @command
    def mail(self, count: int, name: str = "mail") -> None:
        RUNS[name] += 1
        self.calls += 1
        for _ in range(count):
            self.enqueue("mail", name)

    @command
    def later(self, name: str) -> None:
        self.start_timer(name, 1, self.mail, 2)

    @command
    def split(self, at_once: bool) -> None:
        if at_once:
            self.later("a")
            self.later("b")
        else:
            self.start_timer("split", 1, self.split, True)

    @query
    def count(self) -> int:
        return self.calls


class Remote(BlockingProxy, Shop): ...


@pytest.fixture
def cluster():
    RUNS.clear()
    with Deployment(Shop) as found:
        found.write(["limits", {}])
        yield found


@pytest.fixture
def without_trial(monkeypatch):
    """Let the leader accept jobs that the nodes then refuse."""
    monkeypatch.setattr(Jobs, "try_out", lambda *_: None)


def errors_of_timers(cluster):
    return [each[-1] for each in cluster.read(["$timers", True, 9])]


@pytest.mark.parametrize("limit", LIMITS)
def test_a_command_at_a_limit_runs_once_and_others_go_on(cluster, limit):
    shop = Remote(cluster)
    cluster.write(["limits", {limit: 1}])
    if limit in LIMITS_OF_JOBS:
        with pytest.raises(LimitReached, match=f": {limit};"):
            shop.mail(2)
    else:
        shop.mail(2)
    shop.mail(0, "other")
    assert RUNS == {"mail": 1, "other": 1}
    expected = (1, 0) if limit in LIMITS_OF_JOBS else (2, 2)
    assert (shop.count(), cluster.read(["queue", "mail"])["ready"]) == expected


@pytest.mark.parametrize("limit", LIMITS)
def test_a_timer_at_a_limit_succeeds_once_the_limit_is_raised(cluster, limit):
    cluster.write(["limits", {limit: 1}])
    cluster.write(["later", {"name": "t"}])
    assert RUNS == {"mail": 1}
    assert errors_of_timers(cluster) == (["full"] if limit in LIMITS_OF_JOBS else [])
    cluster.write(["limits", {limit: 1000}])
    cluster.advance(61)
    assert (Remote(cluster).count(), cluster.read(["queue", "mail"])["ready"]) == (1, 2)


@pytest.mark.parametrize("limit", ["keys", "owned", "operations", "transaction_bytes"])
def test_the_conditions_and_operations_of_a_call_have_their_limits(cluster, limit):
    hold = cluster.run(cluster.coordination().lock("l").acquire())
    cluster.write(["set", "list", [1, 2]])
    cluster.write(["limits", {limit: 1}])
    conditions = [hold.proof, ["value", "list", "==", [1, 2]]]
    guard = {"if": conditions, "then": [["set", "key", 1, {"lease": hold.lease.id}]]}
    with pytest.raises(CommandError, match=f"full: {limit}"):
        cluster.write(["mail", {"count": 0}, guard])
    assert Remote(cluster).count() == 0


def test_the_limit_of_timers_fails_a_command_and_a_timer(cluster, monkeypatch):
    monkeypatch.setattr(timers, "MOST_TIMERS", 1)
    with pytest.raises(LimitReached, match="timers of the class"):
        Remote(cluster).split(True)
    cluster.write(["split", {"at_once": False}])
    assert errors_of_timers(cluster) == ["full"]


def test_a_worker_can_replace_its_job_in_a_full_queue(cluster):
    shop = Remote(cluster)
    cluster.write(["limits", {"items": 1}])
    shop.mail(1, "first")
    queue = cluster.blocking_coordination().queue("mail")
    shop.using(finishing=queue.get()).mail(1, "second")
    assert queue.get().value == "second"


def concurrently(cluster, counts):
    """Call `mail` with each count at once, and return the reason of each failure, or None."""
    commands = [["mail", {"count": each, "name": str(at)}] for at, each in enumerate(counts)]
    calls = DeferredList(map(cluster.caller.write, commands), consumeErrors=True)
    return [each and each.value.reason for _, each in cluster.run(calls)]


def test_concurrent_commands_fill_a_queue_exactly(cluster):
    cluster.write(["limits", {"items": 5}])
    assert concurrently(cluster, [1, 0] * 10) == [None] * 10 + ["full", None] * 5
    assert Remote(cluster).count() == 15


def test_a_command_whose_entries_stay_stale_fails_alone(cluster, without_trial, logged_texts):
    """C9: the commands around it succeed, and their reruns do not grow with their position."""
    cluster.write(["limits", {"items": 1}])
    assert concurrently(cluster, [0, 2] * 10) == [None, "conflict"] * 10
    assert (Remote(cluster).count(), RUNS["1"], max(RUNS.values())) == (10, 5, 9)
    assert any("The command mail fails after 5 runs" in each for each in logged_texts)


def test_a_timer_whose_entries_stay_stale_counts_as_failed(cluster, without_trial):
    cluster.write(["limits", {"items": 1}])
    cluster.write(["later", {"name": "t"}])
    cluster.advance(5)
    assert (errors_of_timers(cluster), RUNS["mail"]) == (["conflict"], 5)


def test_a_command_is_answered_even_if_no_entry_takes_effect(cluster, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Chain, "_put", lambda *_: False)
        with pytest.raises(NotAppended, match="had no effect"):
            cluster.run(cluster.nodes[cluster.leader].write(["mail", {"count": 0}]))
        cluster.advance(1)
    Remote(cluster).mail(0, "other")
    assert RUNS == {"mail": 5, "other": 1}
