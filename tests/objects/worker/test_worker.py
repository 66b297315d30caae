"""`Worker` on a simulated cluster: declarations, dispatch, failures and stops."""

from dataclasses import make_dataclass

import pytest
from twisted.internet.defer import Deferred

from raft.aio import AsyncItem
from raft.blocking import BlockingItem
from raft.coordination import Item
from raft.errors import BadConfiguration
from raft.objects.worker import service
from raft.testing import InProcessCluster
from raft.worker import Worker
from tests.contract.callers import until
from tests.objects.worker.app import App, Async, Blocking, Charge, Fee, Patch, Refund, Twisted

pytestmark = pytest.mark.raft_cluster(machine=App, nodes=1)


def worker_of(*functions, **options):
    worker = Worker(**options)
    for each in functions:
        worker.handler("work")(each)
    return worker


def errors(cluster):
    return [row[2] for row in cluster.run(cluster.client().read(["failed", "work", 9, 0, True]))]


def counts(cluster):
    found = cluster.run(cluster.client().read(["queue", "work"]))
    return {name: count for name, count in found.items() if count}


def in_thread(job: BlockingItem[Charge], app: Blocking):
    assert type(job) is BlockingItem
    app.using(finishing=job).note(f"thread {type(job.value).__name__}")


async def in_asyncio(job: AsyncItem[Fee | Refund], app: Async):
    assert await job.extend(100)
    await app.note(f"asyncio {type(job.value).__name__}")


def in_reactor(job: Item[Patch | dict[str, int]], app: Twisted):
    return app.note(f"reactor {getattr(job.value, 'model_fields_set', job.value)}")


@pytest.mark.parametrize("drains", [True, False])
@pytest.mark.real_clock
def test_each_job_goes_to_the_handler_of_its_nearest_class(raft_cluster, drains):
    app, worker = Blocking(raft_cluster), worker_of(in_thread, in_asyncio, in_reactor)
    for kind in "Charge", "LateFee", "Refund", "Patch", "dict":
        app.put(kind)
    queue = raft_cluster.blocking_coordination().queue("work", Patch | dict[str, int])
    queue.put({"wrapped": 1})
    if drains:
        assert worker.drain(raft_cluster) == 6
    else:
        (running := worker.service(raft_cluster.client())).startService()
        assert until(lambda: len(app.seen()) == 6, 30)
        raft_cluster.run(running.stopService())
    assert app.seen() == [
        "asyncio LateFee",
        "asyncio Refund",
        "reactor {'number': 0}",
        "reactor {'number'}",
        "reactor {'wrapped': 1}",
        "thread Charge",
    ]
    assert counts(raft_cluster) == {}


@pytest.mark.parametrize("name", ["Refund", "Repayment"])
def test_a_worker_may_have_its_own_class_under_either_name(raft_cluster, name):
    def handle(job: BlockingItem[make_dataclass(name, [("number", int)])]): ...

    Blocking(raft_cluster).put("Refund")
    assert worker_of(handle, in_thread).drain(raft_cluster) == 1


def test_an_unknown_class_is_a_failed_attempt(raft_cluster):
    Blocking(raft_cluster).put("Patch", attempts=1)
    with pytest.raises(LookupError):
        worker_of(in_thread).drain(raft_cluster)
    assert "no handler for Patch" in errors(raft_cluster)[0]
    assert raft_cluster.blocking_coordination().scan() == []


def test_a_cluster_that_keeps_no_errors_still_retries_with_backoff():
    def handle(job: BlockingItem[int]):
        raise OSError("\ud800")

    with InProcessCluster(nodes=1) as cluster:
        cluster.blocking_coordination().queue("work").put(1)
        with pytest.raises(OSError, match="\ud800"):
            worker_of(handle).drain(cluster)
        assert counts(cluster) == {"delayed": 1}


def test_drain_ends_if_a_handler_leaves_its_job(raft_cluster):
    def handle(job: BlockingItem[Charge]):
        job.leave()

    Blocking(raft_cluster).put("Charge")
    assert worker_of(handle).drain(raft_cluster) == 1


def start_slow_worker(cluster, **options):
    """Return the service, its client, and a list with a Deferred that ends each attempt."""
    attempts, client = [], cluster.client()

    def handle(job: Item[Charge]):
        attempts.append(Deferred())
        return attempts[-1]

    (running := worker_of(handle, **options).service(client)).startService()
    return running, client, attempts


def test_a_long_job_runs_once_and_is_logged(raft_cluster, caplog, monkeypatch):
    monkeypatch.setattr(service, "LONG_JOB_MINUTES", 3)
    _, _, attempts = start_slow_worker(raft_cluster, concurrency=1)
    Blocking(raft_cluster).put("Charge")
    raft_cluster.until(lambda: len(caplog.records) == 2, 400)
    assert "running for 6 minutes" in caplog.text
    assert (len(attempts), counts(raft_cluster)) == (1, {"given": 1})


def test_a_worker_outlasts_a_late_start_and_the_loss_of_its_lease(raft_cluster, caplog):
    Blocking(raft_cluster).put("Charge")
    raft_cluster.crash("n1")
    _, client, attempts = start_slow_worker(raft_cluster)
    raft_cluster.advance(15)
    assert caplog.text.count("keeps trying") == 1
    raft_cluster.restart("n1")
    raft_cluster.until(lambda: attempts)
    raft_cluster.cut_off(client)
    raft_cluster.advance(30)
    raft_cluster.heal()
    raft_cluster.until(lambda: len(attempts) == 2)
    for each in attempts:
        each.callback(None)
    raft_cluster.until(lambda: counts(raft_cluster) == {"waiting": 1})
    assert caplog.text.count("no longer this worker's") == 1


@pytest.mark.parametrize("is_down", [False, True])
def test_a_worker_soon_says_that_it_cannot_reach_the_cluster(raft_cluster, caplog, is_down):
    if is_down:
        raft_cluster.crash("n1")
    client = raft_cluster.client(timeout_seconds=60)
    worker_of(in_reactor, lease_seconds=120).service(client).startService()
    raft_cluster.advance(service.CONNECT_SECONDS + 1)
    assert caplog.text.count("cannot take jobs") == is_down


def test_a_stop_waits_for_running_jobs_and_takes_no_other(raft_cluster):
    running, _, attempts = start_slow_worker(raft_cluster, concurrency=3, stop_seconds=3)
    Blocking(raft_cluster).put("Charge", 5, attempts=1)
    raft_cluster.until(lambda: len(attempts) == 3)
    stopped = running.stopService()
    raft_cluster.advance(2)
    attempts[0].callback(None)
    attempts[1].errback(OSError("é" * 1000))
    raft_cluster.run(stopped)
    assert counts(raft_cluster) == {"ready": 2, "failed": 2}
    assert errors(raft_cluster) == [
        "OSError: " + "é" * 245,
        "its worker stopped, died or lost its lease",
    ]


@pytest.mark.parametrize("seconds", [0, 0.001, 1, 3.5])
@pytest.mark.parametrize("is_down", [False, True])
def test_an_idle_worker_stops_at_any_moment(raft_cluster, seconds, is_down):
    if is_down:
        raft_cluster.crash("n1")
    running, _, _ = start_slow_worker(raft_cluster)
    raft_cluster.advance(seconds)
    raft_cluster.run(running.stopService(), timeout=5)


def untyped(job): ...
def bare(job: BlockingItem): ...
def undefined(job: "Missing"): ...  # noqa: F821
def unstorable(job: Item[Deferred]): ...
def not_async(job: AsyncItem[int]): ...
async def not_blocking(job: BlockingItem[int]): ...
def wrong_proxy(job: BlockingItem[int], app: Async): ...
def third(job: BlockingItem[int], app: Blocking, more: int): ...
def second(job: Item[Refund | Charge]): ...
def generator(job: Item[int]):
    yield


@pytest.mark.parametrize(
    "function",
    [
        untyped,
        bare,
        undefined,
        unstorable,
        not_async,
        not_blocking,
        wrong_proxy,
        third,
        second,
        generator,
    ],
)
def test_a_wrong_handler_is_refused_by_name(function):
    with pytest.raises(BadConfiguration, match=rf"{function.__name__}\(\).*; "):
        worker_of(in_thread, function)


def test_a_wrong_worker_is_refused(raft_cluster):
    for text, call in {
        "oncurrency is 0": lambda: Worker(concurrency=0),
        "top_seconds is -1": lambda: Worker(stop_seconds=-1),
        "ease_seconds is 0": lambda: Worker(lease_seconds=0),
        "in_thread": lambda: Worker().handler(in_thread),
        "no handler": lambda: Worker().drain(raft_cluster),
        "RaftClient": lambda: Worker().service(raft_cluster),
    }.items():
        with pytest.raises(BadConfiguration, match=text):
            call()
