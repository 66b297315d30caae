"""What a job starts with, when it counts as done, and which worker gets it."""

import asyncio
import decimal
import gc
import inspect
import logging
import sqlite3
import threading
import weakref
from collections import deque
from contextlib import closing, suppress
from contextvars import Context, ContextVar
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import create_autospec

import pytest
from twisted.internet.defer import Deferred

from raft.aio import AsyncItem
from raft.blocking import BlockingItem
from raft.coordination import Item
from raft.errors import RaftError
from raft.objects.worker import collector
from tests.contract.callers import until
from tests.objects.worker.app import App, Async, Blocking, Charge, Declined, Twisted
from tests.objects.worker.test_worker import counts, errors, start_slow_worker, worker_of

pytestmark = [pytest.mark.raft_cluster(machine=App, nodes=1), pytest.mark.slow]
ORDERS = ContextVar("orders")
CLEANUPS = []


def drain(cluster, worker):
    while "ready" in counts(cluster):
        with suppress(RaftError, OSError):
            worker.drain(cluster)


def serve(cluster, worker):
    (running := worker.service(cluster.client())).startService()
    assert until(lambda: counts(cluster).keys() <= {"waiting", "failed"}, 60)
    cluster.run(running.stopService())


def handler_of(kind, work):
    def blocking(job: BlockingItem[Charge]):
        work(job.value.number)

    async def awaited(job: kind[Charge]):
        work(job.value.number)

    return blocking if kind is BlockingItem else awaited


@pytest.mark.real_clock
@pytest.mark.parametrize("run", [drain, serve])
@pytest.mark.parametrize("kind", [BlockingItem, AsyncItem, Item])
def test_each_job_has_its_own_copy_of_the_context(raft_cluster, run, kind):
    seen = []

    def work(number):
        seen.append((str(round(decimal.Decimal("0.285"), 2)), [*ORDERS.get()]))
        decimal.getcontext().rounding = decimal.ROUND_DOWN
        ORDERS.get().append(number)

    def program():
        worker = worker_of(handler_of(kind, work), concurrency=1)
        decimal.getcontext().rounding = decimal.ROUND_HALF_UP
        ORDERS.set(["import"])
        run(raft_cluster, worker)
        work(2)

    Blocking(raft_cluster).put("Charge", 2, attempts=1)
    Context().run(program)
    assert seen == [("0.29", ["import"])] * 3


@pytest.mark.real_clock
@pytest.mark.parametrize("kind", [BlockingItem, AsyncItem, Item])
def test_a_failure_is_logged_once_in_the_context_of_its_job(raft_cluster, kind, monkeypatch):
    def work(number):
        ORDERS.set(number)
        raise OSError

    def note(record):
        if record.levelno == logging.ERROR:
            seen.append(ORDERS.get(None))

    seen = []
    monkeypatch.setattr(logging.getLogger("raft.worker"), "filters", [note])
    Blocking(raft_cluster).put("Charge", 2, attempts=1)
    serve(raft_cluster, worker_of(handler_of(kind, work), concurrency=1))
    assert seen == [0, 1]


@pytest.mark.real_clock
@pytest.mark.parametrize("kind", [BlockingItem, AsyncItem, Item])
def test_a_failure_is_printed_if_logging_raises(raft_cluster, kind, monkeypatch, capsys):
    faulty = [lambda record: record.levelno < logging.ERROR or record.missing]
    monkeypatch.setattr(logging.getLogger("raft.worker"), "filters", faulty)
    Blocking(raft_cluster).put("Charge", 2, attempts=1)
    serve(raft_cluster, worker_of(handler_of(kind, lambda number: number / 0), concurrency=1))
    assert capsys.readouterr().err.count("ZeroDivisionError") == 2


@dataclass(frozen=True)
class Tenant:
    value: object


class Session:
    pass


@pytest.mark.real_clock
@pytest.mark.parametrize("run", [drain, serve])
@pytest.mark.parametrize("kind", [BlockingItem, AsyncItem, Item])
def test_threads_share_no_mutable_value_of_the_context(raft_cluster, run, kind):
    (cycle := []).append(cycle)
    unsafe = [
        session := Session(),
        {"db": session},
        (session,),
        deque([session]),
        Tenant([]),
        cycle,
    ]
    safe = [Tenant(("a", decimal.Decimal(1))), {"tags": (["a"],)}]
    values = {ContextVar("value"): each for each in unsafe + safe}
    context = Context()
    for variable, value in values.items():
        context.run(variable.set, value)
    seen = []
    handler = handler_of(kind, lambda _: seen.extend(each.get(None) for each in values))
    Blocking(raft_cluster).put("Charge", attempts=1)
    context.run(run, raft_cluster, worker_of(handler))
    assert seen == ([None] * len(unsafe) if kind is BlockingItem else unsafe) + safe
    assert seen[-1]["tags"][0] is not safe[-1]["tags"][0]


@pytest.fixture
def no_collection(monkeypatch):
    # pytest keeps each record that it captures, with its traceback.
    monkeypatch.setattr(logging.getLogger("raft.worker"), "filters", [lambda _: False])
    gc.disable()
    yield
    gc.enable()


@pytest.mark.real_clock
def test_a_thread_is_replaced_only_for_a_broken_connection(raft_cluster, no_collection):
    class InterfaceError(Exception):
        pass

    def work(number):
        threads.append(threading.current_thread())
        if not hasattr(local, "session"):
            sessions.add(session := Session())
            local.session = session.cycle = session
        sizes.append(until(lambda: len(sessions) == 1, 30))
        raise InterfaceError if number == 1 else OSError

    threads, sizes, local, sessions = [], [], threading.local(), weakref.WeakSet()
    Blocking(raft_cluster).put("Charge", 4, attempts=1)
    serve(raft_cluster, worker_of(handler_of(BlockingItem, work), concurrency=1))
    assert ([threads.index(each) for each in threads], sizes) == ([0, 0, 2, 2], [True] * 4)
    assert until(lambda: not any(each.is_alive() for each in threads), 30)


@pytest.mark.real_clock
def test_the_jobs_of_an_outage_share_one_collection(raft_cluster, monkeypatch):
    class InterfaceError(Exception):
        pass

    def work(number):
        assert until(lambda: collections or not number, 30)
        raise InterfaceError

    collections = []
    monkeypatch.setattr(collector, "gc", SimpleNamespace(collect=lambda: collections.append(1)))
    monkeypatch.setattr(collector, "PAUSE_FACTOR", 1e12)
    monkeypatch.setattr(collector, "LONGEST_PAUSE_SECONDS", 600)
    Blocking(raft_cluster).put("Charge", 10, attempts=1)
    serve(raft_cluster, worker_of(handler_of(BlockingItem, work), concurrency=1))
    assert collections == [1]
    assert until(lambda: not any("collector" in it.name for it in threading.enumerate()), 30)


@pytest.mark.real_clock
def test_a_replaced_thread_returns_its_pooled_connection_before_the_next_job(
    raft_cluster, monkeypatch, no_collection
):
    pool = pytest.importorskip("sqlalchemy.pool")

    class InterfaceError(Exception):
        pass

    def work(number):
        borrowed.append(made.checkedout())
        local.cycle = cycle = [made.connect()]
        cycle.append(cycle)
        raise InterfaceError

    borrowed, local = [], threading.local()
    made = pool.QueuePool(lambda: sqlite3.connect(":memory:", check_same_thread=False))
    monkeypatch.setattr(collector.Collector, "request", lambda _: None)
    Blocking(raft_cluster).put("Charge", 3, attempts=1)
    serve(raft_cluster, worker_of(handler_of(BlockingItem, work), concurrency=1))
    assert borrowed == [0] * 3
    assert until(lambda: not made.checkedout(), 30)
    made.dispose()


@pytest.mark.real_clock
def test_a_request_during_the_pause_gets_a_later_collection(monkeypatch):
    collections = []
    monkeypatch.setattr(collector, "gc", SimpleNamespace(collect=lambda: collections.append(1)))
    with closing(collector.Collector()) as made:
        for count in 1, 2:
            made.request()
            assert until(lambda count=count: len(collections) == count, 30)


@pytest.mark.real_clock
@pytest.mark.parametrize("kind", [BlockingItem, AsyncItem, Item, "finishing"])
def test_a_failed_job_frees_its_variables(raft_cluster, kind, no_collection):
    def work(number):
        sessions.add(_session := Session())
        raise OSError

    def finishing(job: BlockingItem[Charge], app: Blocking):
        sessions.add(_session := Session())
        app.using(finishing=job).decline()

    sessions = weakref.WeakSet()
    Blocking(raft_cluster).put("Charge", 3, attempts=1)
    serve(raft_cluster, worker_of(finishing if kind == "finishing" else handler_of(kind, work)))
    assert until(lambda: not sessions, 10)


async def never_awaited(job: AsyncItem[Charge], app: Async):
    note = app.using(finishing=job).note
    assert inspect.iscoroutinefunction(note)
    note("done").close()


async def never_awaited_in_block(job: AsyncItem[Charge], app: Async):
    async with job:
        await never_awaited(job, app)


async def task_in_flight(job: AsyncItem[Charge], app: Async):
    CLEANUPS.append(asyncio.create_task(app.using(finishing=job).note("done")).result)


def deferred_in_flight(job: Item[Charge], app: Twisted):
    app.using(finishing=job).note("done")


def error_swallowed(job: BlockingItem[Charge], app: Blocking):
    with suppress(RaftError):
        app.using(finishing=job).decline(crashes=True)


def error_accepted(job: BlockingItem[Charge], app: Blocking):
    error_swallowed(job, app)
    job.done()


def error_retried(job: BlockingItem[Charge], app: Blocking):
    error_swallowed(job, app)
    app.using(finishing=job).note("done")


def only_a_query(job: BlockingItem[Charge], app: Blocking):
    app.using(finishing=job).seen()


def never_called(job: BlockingItem[Charge], app: Blocking):
    assert callable(app.using(finishing=job).note)


async def refusal_caught_late(job: Item[Charge], app: Twisted):
    sent = app.using(finishing=job).decline()
    await app.note("other")
    with suppress(Declined):
        await sent


def refusal_caught(job: BlockingItem[Charge], app: Blocking):
    with suppress(Declined):
        app.using(finishing=job).decline()


async def refusal_of_task_caught(job: AsyncItem[Charge], app: Async):
    with suppress(Declined):
        await asyncio.gather(app.using(finishing=job).decline())


async def refusal_of_deferred_caught(job: Item[Charge], app: Twisted):
    with suppress(Declined):
        await app.using(finishing=job).decline()


async def refusal_caught_in_block(job: Item[Charge], app: Twisted):
    async with job:
        await refusal_of_deferred_caught(job, app)


async def refusal_of_task_unseen(job: AsyncItem[Charge], app: Async):
    await asyncio.wait([task := asyncio.create_task(app.using(finishing=job).decline())])
    CLEANUPS.append(task.exception)


async def refusal_of_deferred_unseen(job: Item[Charge], app: Twisted):
    sent = app.using(finishing=job).decline()
    CLEANUPS.append(lambda: sent.addErrback(bool))
    await app.note("other")


@pytest.mark.real_clock
@pytest.mark.parametrize("run", [drain, serve])
@pytest.mark.parametrize(
    ("handler", "notes", "error"),
    [
        (never_awaited, [], "note() with finishing= was not completed"),
        (never_awaited_in_block, [], "was not completed"),
        (task_in_flight, ["done"], ""),
        (deferred_in_flight, ["done"], ""),
        (error_swallowed, [], "call its done()"),
        (error_accepted, [], ""),
        (error_retried, ["done"], ""),
        (only_a_query, [], ""),
        (never_called, [], ""),
        (refusal_caught_late, ["other"], ""),
        (refusal_caught, [], ""),
        (refusal_of_task_caught, [], ""),
        (refusal_of_deferred_caught, [], ""),
        (refusal_caught_in_block, [], ""),
        (refusal_of_task_unseen, [], "Declined"),
        (refusal_of_deferred_unseen, ["other"], "Declined"),
    ],
)
def test_a_job_is_done_only_with_its_finishing_call(raft_cluster, run, handler, notes, error):
    (app := Blocking(raft_cluster)).put("Charge", attempts=1)
    run(raft_cluster, worker_of(handler))
    while CLEANUPS:
        CLEANUPS.pop()()
    assert (app.seen(), counts(raft_cluster)) == (notes, {"failed": 1} if error else {})
    assert error in str(errors(raft_cluster))


async def back_never_awaited(job: AsyncItem[Charge]):
    job.back(60).close()


async def leave_never_awaited(job: AsyncItem[Charge]):
    job.leave().close()


async def back_never_awaited_in_block(job: AsyncItem[Charge]):
    async with job:
        job.back(60).close()


async def back_in_a_task(job: AsyncItem[Charge]):
    CLEANUPS.append(asyncio.create_task(job.back(60)))


def back_in_flight(job: Item[Charge]):
    job.back(60)


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("handler", "error"),
    [
        (back_never_awaited, "back() was not awaited"),
        (leave_never_awaited, "leave() was not awaited"),
        (back_never_awaited_in_block, "back() was not awaited"),
        (back_in_a_task, "None"),
        (back_in_flight, "None"),
    ],
)
def test_a_job_that_is_given_back_without_await_is_not_done(raft_cluster, handler, error):
    Blocking(raft_cluster).put("Charge", attempts=1)
    drain(raft_cluster, worker_of(handler))
    CLEANUPS.clear()
    assert counts(raft_cluster) == {"failed": 1}
    assert error in str(errors(raft_cluster))


def test_a_mock_of_a_job_can_be_given_back_with_await():
    job = create_autospec(AsyncItem, instance=True)
    asyncio.run(job.back(60))
    job.back.assert_awaited_once_with(60)


def test_idle_workers_share_each_burst_of_jobs(raft_cluster):
    workers = []
    for _ in range(3):
        workers.append(start_slow_worker(raft_cluster)[2])
        raft_cluster.advance(1)
    for count in 6, 24, 3, 6:
        Blocking(raft_cluster).put("Charge", count)
        raft_cluster.advance(2)
        assert list(map(len, workers)) == [count // 3] * 3
        for attempts in workers:
            while attempts:
                attempts.pop().callback(None)
            raft_cluster.advance(2)
        assert counts(raft_cluster) == {"waiting": 3}


def test_an_idle_worker_returns_to_its_whole_concurrency(raft_cluster):
    _, _, attempts = start_slow_worker(raft_cluster, concurrency=100)
    for _ in range(2):
        Blocking(raft_cluster).put("Charge", 100)
        raft_cluster.until(lambda: len(attempts) == 100)
        while attempts:
            attempts.pop().callback(None)
        raft_cluster.until(lambda: counts(raft_cluster) == {"waiting": 1})


@pytest.mark.parametrize(("options", "notes"), [({}, []), ({"lease_seconds": 60}, ["done"])])
def test_a_longer_lease_keeps_the_job_and_the_error_names_it(raft_cluster, caplog, options, notes):
    async def handle(job: Item[Charge], app: Twisted):
        await resumed
        await app.using(finishing=job).note("done")

    resumed = Deferred()
    worker_of(handle, **options).service(client := raft_cluster.client()).startService()
    Blocking(raft_cluster).put("Charge", attempts=1)
    raft_cluster.advance(2)
    raft_cluster.cut_off(client)
    raft_cluster.advance(20)
    raft_cluster.heal()
    resumed.callback(None)
    raft_cluster.advance(10)
    assert Blocking(raft_cluster).seen() == notes
    assert caplog.text.count("raise Worker(lease_seconds=)") == (0 if notes else 2)
