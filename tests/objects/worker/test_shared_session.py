"""A `finishing` command that hangs uses up the attempts of its own job only."""

from collections import Counter

import pytest
from twisted.internet.task import deferLater

from raft.coordination import Item
from raft.errors import Timeout
from tests.objects.worker.app import App, Blocking, Charge, Twisted
from tests.objects.worker.test_worker import counts, errors, worker_of

pytestmark = pytest.mark.raft_cluster(machine=App, nodes=1)


class Jobs:
    """A worker whose session answers nothing for 20 s after a note that is `hanging`."""

    def __init__(self, cluster, monkeypatch, hanging, applied_late=()):
        self.cluster, self.client = cluster, cluster.client()
        self.runs, self.sent, self.returned = Counter(), Counter(), []
        self.blocked_until = 0
        reactor, write = self.client.reactor, type(self.client).write

        def time_out():
            raise Timeout(True)

        def blocked_write(client, command, timeout=None):
            if client is not self.client:
                return write(client, command, timeout)
            text = command[0] == "note" and command[1]["text"]
            self.sent[text] += 1
            if text in hanging:
                self.blocked_until = reactor.seconds() + 20
            if reactor.seconds() >= self.blocked_until:
                return write(client, command, timeout)
            if text in applied_late:
                write(client, command, timeout)
            return deferLater(reactor, 15, time_out)

        monkeypatch.setattr(type(self.client), "write", blocked_write)

    def start(self, count, attempts, timeout=None):
        async def handle(job: Item[Charge], app: Twisted):
            self.runs[text := str(job.value.number)] += 1
            await app.using(finishing=job, timeout=timeout).note(text)
            self.returned.append(text)

        Blocking(self.cluster).put("Charge", count, attempts=attempts)
        self.service = worker_of(handle, concurrency=4, stop_seconds=1).service(self.client)
        self.service.startService()

    def wait(self, seconds):
        waiting = deferLater(self.client.reactor, seconds)
        self.cluster.until(lambda: waiting.called, 2 * seconds)

    def finish(self):
        for _ in range(40):
            if counts(self.cluster).keys() - {"waiting", "failed"}:
                self.wait(10)
        self.cluster.run(self.service.stopService())
        return Blocking(self.cluster).seen()


@pytest.mark.parametrize(("hanging", "attempts"), [(["0"], 1), (["0"], 3), (["0", "2", "5"], 2)])
def test_only_the_hanging_jobs_use_up_attempts(raft_cluster, monkeypatch, hanging, attempts):
    (jobs := Jobs(raft_cluster, monkeypatch, hanging)).start(9, attempts)
    healthy = sorted({*"012345678"} - {*hanging})
    assert jobs.finish() == sorted(jobs.returned) == healthy
    assert jobs.runs == Counter(healthy + hanging * attempts)
    assert str(errors(raft_cluster)).count("note() was the worker") == len(hanging)


def test_a_command_that_timed_out_alone_is_not_repeated(raft_cluster, monkeypatch):
    (jobs := Jobs(raft_cluster, monkeypatch, ["0"])).start(1, 1)
    assert (jobs.finish(), jobs.sent["0"]) == ([], 1)


def test_a_command_that_has_taken_effect_is_not_repeated(raft_cluster, monkeypatch):
    (jobs := Jobs(raft_cluster, monkeypatch, ["0"], applied_late=["1"])).start(2, 1)
    assert (jobs.finish(), jobs.sent["1"]) == (["1"], 1)


def test_a_command_with_its_own_timeout_is_not_repeated(raft_cluster, monkeypatch):
    (jobs := Jobs(raft_cluster, monkeypatch, ["0"])).start(2, 1, timeout=15)
    assert (jobs.finish(), jobs.sent["1"]) == ([], 1)


def test_a_stop_ends_the_wait_for_a_repetition(raft_cluster, monkeypatch):
    (jobs := Jobs(raft_cluster, monkeypatch, ["0"])).start(3, 1)
    jobs.wait(20)
    raft_cluster.run(jobs.service.stopService())
    jobs.wait(40)
    assert [jobs.sent[each] for each in "012"] == [1, 1, 1]


def test_jobs_that_time_out_together_return_at_different_times(raft_cluster):
    def handle(job: Item[Charge]):
        times.append(client.reactor.seconds())
        raise Timeout

    times = []
    Blocking(raft_cluster).put("Charge", 20, attempts=3)
    worker_of(handle).service(client := raft_cluster.client()).startService()
    raft_cluster.until(lambda: len(times) == 60, 100)
    assert times[-1] - times[40] > 3
