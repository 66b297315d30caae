"""What a program sees of each recipe, above all when something goes wrong."""

from __future__ import annotations

import asyncio
import runpy
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

import pytest
from twisted.application.internet import TimerService
from twisted.application.service import MultiService, Service
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, gatherResults

from raft import errors
from raft.aio import AsyncCoordination
from raft.coordination import GONE, Coordination, SingletonService, watches
from raft.machines.kv import KeyValueStore
from raft.testing import InProcessCluster
from raft.testing.cluster.world import Outcome
from tests.coordination.pages import EXAMPLES, RECIPES
from tests.coordination.scenes import collected, singletons


def used(cluster: Any) -> dict[str, int]:
    return cluster.run(cluster.client().read(["usage"]))["used"]


def test_a_lock_and_its_release_are_two_entries_and_the_token_is_an_index(cluster: Any) -> None:
    lock = cluster.coordination().lock("l")
    first = cluster.run(lock.acquire())
    assert first.token == cluster.nodes[cluster.leader].replica.last_applied
    with pytest.raises(errors.AlreadyHeld):
        cluster.run(lock.acquire())
    assert [cluster.run(first.release()), cluster.run(first.release())] == [True, False]
    assert cluster.run(lock.acquire()).token == first.token + 2
    with pytest.raises(errors.LeaseLost):
        first.check()
    with pytest.raises(errors.LeaseLost):
        cluster.run(first.tell("late"))


@pytest.mark.parametrize("is_in_block", [False, True])
def test_a_lost_hold_does_not_refuse_the_next_request(cluster: Any, is_in_block: bool) -> None:
    lock = cluster.coordination().lock("l")

    async def lose_and_acquire() -> bool:
        first = await (lock.__aenter__() if is_in_block else lock.acquire())
        await first.lease.end()
        return (await lock.acquire()).token > first.token

    assert cluster.run(lose_and_acquire())


def test_the_recipe_for_elections_campaigns_again_after_an_outage(cluster: Any) -> None:
    c, terms = cluster.coordination(2), []
    lead = runpy.run_path(str(EXAMPLES / RECIPES))["lead"]

    async def serve(hold: Any) -> None:
        hold.check()
        terms.append(Deferred())
        with suppress(Exception):
            await terms[-1]

    leading = ensureDeferred(lead(c, "here", serve))
    cluster.until(lambda: terms)
    cluster.cut_off(c)
    cluster.until(lambda: terms[0].called, 2)
    cluster.advance(25)
    cluster.heal()
    cluster.until(lambda: len(terms) == 2)
    terms[-1].callback(None)
    cluster.run(leading)


@pytest.mark.real_clock
def test_the_get_of_an_asyncio_queue_is_a_coroutine_and_opens_a_block(cluster: Any) -> None:
    async def main() -> None:
        async with cluster.async_client() as client, AsyncCoordination(client) as c:
            queue = c.queue("q")
            await queue.put("job")
            with pytest.raises(KeyError):
                async with queue.get() as item:
                    raise KeyError
            async with queue.get() as item:
                assert (item.value, item.attempt) == ("job", 2)
            waiting = asyncio.create_task(queue.get())
            await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            await queue.put("next")
            assert (await asyncio.create_task(queue.get())).value == "next"

    asyncio.run(main())


def test_a_request_behind_a_waiting_one_goes_with_the_next_release(cluster: Any) -> None:
    c = cluster.coordination()
    first = cluster.run(c.lock("l").acquire())
    second = Outcome(c.lock("l").acquire())
    cluster.advance(0.1)
    third, fourth = Outcome(c.lock("l").acquire()), Outcome(c.lock("l").acquire())
    cluster.run(first.release())
    log = cluster.nodes[cluster.leader]
    cluster.until(lambda: second.fired, 0.1)
    entries = [cluster.run(log.get_entry(second.value.token + n)) for n in range(3)]
    assert [each["command"][0] for each in entries] == ["release", "acquire", "acquire"]
    cluster.run(second.value.release())
    cluster.until(lambda: third.fired, 0.1)
    assert not fourth.fired
    Outcome(c.lock("l").acquire())
    cluster.advance(0.1)
    assert used(cluster)["places"] == 3


def test_a_request_behind_another_client_s_is_committed_with_the_next_release(cluster: Any) -> None:
    owners = [cluster.coordination() for _ in range(4)]
    for c in owners:
        cluster.run(cluster.run(c.lock("l").acquire()).release())
    first = cluster.run(owners[0].lock("l").acquire())
    second = Outcome(owners[1].lock("l").acquire())
    cluster.advance(0.1)
    leader = cluster.nodes[cluster.leader]
    writes = leader.components.pending.writes
    third = Outcome(owners[2].lock("l").acquire())
    cluster.until(lambda: writes.queued or third.fired, 0.02)
    assert [batch.lingers for batch in writes.queued] == [True]
    assert cluster.run(first.release())
    assert not writes.queued
    cluster.until(lambda: second.fired, 0.1)
    before = cluster.run(leader.get_entry(second.value.token - 1))
    assert before["command"][0] == "acquire"
    # Without a release it is committed a little later, and nobody has overtaken.
    fourth = Outcome(owners[3].lock("l").acquire())
    cluster.advance(0.02)
    assert not writes.queued
    cluster.run(second.value.release())
    cluster.until(lambda: third.fired, 0.1)
    assert not fourth.fired


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["acquire", 1, "busy", b"12345678", 1, 1], True),
        (["acquire", 1, "busy", b"12345678", 1, 1, {"value": 1}], True),
        (["acquire", 1, "busy", b"12345678", 1, 1, {"wait": False}], False),
        (["acquire", 1, "held", b"12345678", 1, 1], False),
        (["acquire", 1, "free", b"12345678", 1, 1], False),
        (["acquire", 1, "barrier", b"12345678", 1, 2, {"together": True}], False),
        (["release", 1, "busy", b"12345678"], False),
        (["acquire", 1, ["busy"]], False),
        (["acquire"], False),
        (None, False),
    ],
)
def test_only_a_request_that_must_wait_for_another_release_lingers(
    cluster: Any, words: Any, expected: bool
) -> None:
    c = cluster.coordination()
    for lock in (c.lock("busy"), c.lock("busy"), c.lock("held"), c.barrier("barrier", 2)):
        Outcome(lock.acquire())
    cluster.advance(0.1)
    assert cluster.nodes[cluster.leader].replica.machine.only_queues(words) is expected


def test_requests_and_releases_of_one_turn_share_a_batch(cluster: Any) -> None:
    c = cluster.coordination()
    holds = [cluster.run(c.lock(f"held {n}").acquire()) for n in range(3)]
    calls = [
        Outcome(call)
        for n, hold in enumerate(holds)
        for call in (hold.release(), c.lock(f"next {n}").acquire())
    ]
    assert [len(batch.requests) for batch in c._access.client._writes.waiting] == [6]
    cluster.until(lambda: all(call.fired for call in calls), 1)
    assert [call.value for call in calls[::2]] == [True] * 3


def test_readers_share_and_do_not_overtake_a_writer(cluster: Any) -> None:
    c = cluster.coordination()
    asked = [
        Outcome(make("m").acquire())
        for make in (c.read_lock, c.read_lock, c.write_lock, c.read_lock)
    ]
    cluster.advance(0.1)
    assert [each.fired for each in asked] == [True, True, False, False]
    asked[2].deferred.cancel()
    assert isinstance(asked[2].value, CancelledError)
    cluster.until(lambda: asked[3].fired, 0.1)
    with pytest.raises(errors.CommandError, match="other-size"):
        cluster.run(c.lock("m").acquire())


def test_a_request_that_gives_up_leaves_no_place(cluster: Any) -> None:
    c = cluster.coordination()
    assert all(cluster.run(c.semaphore("s", 2).try_acquire()) for _ in range(2))
    assert cluster.run(c.semaphore("s", 2).try_acquire()) is None
    with pytest.raises(errors.Timeout):
        cluster.run(c.semaphore("s", 2).acquire(0.5))
    cluster.advance(0.1)
    assert used(cluster)["places"] == 2


def test_the_next_round_of_a_barrier_opens_when_all_have_left(cluster: Any) -> None:
    c = cluster.coordination()
    parties = [Outcome(c.barrier("b", 2).acquire()) for _ in range(4)]
    cluster.advance(0.1)
    assert parties[0].value.token == parties[1].value.token
    for party in parties[:2]:
        assert not parties[2].fired
        party.value.release()
        cluster.advance(0.1)
    assert parties[2].value.token == parties[3].value.token


def test_an_owner_that_is_cut_off_is_in_doubt_and_then_lost(cluster: Any) -> None:
    c, work = cluster.coordination(2), Deferred[None]()
    hold, unsure = cluster.run(c.lock("l").acquire()), cluster.run(c.lock("u").acquire())
    lost, waiting = Outcome(hold.lost), Outcome(c.lock("l").acquire())
    running = Outcome(c.lock("other").run(lambda: work))
    cluster.advance(0.1)
    cluster.cut_off(c)
    cluster.advance(1.8)
    with pytest.raises(errors.LeaseInDoubt):
        hold.check()
    assert work.called
    with pytest.raises(errors.LeaseInDoubt):
        cluster.run(unsure.__aexit__(None, None, None))
    assert not lost.fired
    assert isinstance(running.value, errors.LeaseInDoubt)
    cluster.heal()
    cluster.until(lambda: lost.fired)
    assert isinstance(waiting.value, errors.LeaseLost)
    with pytest.raises(errors.LeaseLost):
        cluster.run(hold.__aexit__(None, None, None))
    assert cluster.run(c.lock("l").acquire()).lease.id > hold.lease.id


def test_a_grant_that_waited_in_a_stalled_process_is_not_handed_out(cluster: Any) -> None:
    hold = cluster.run(cluster.coordination().lock("l").acquire())
    waiting = Outcome((c := cluster.coordination(2)).lock("l").acquire())
    cluster.advance(0.1)
    cluster.pause(c)
    hold.release()
    cluster.advance(3)
    cluster.heal()
    cluster.until(lambda: waiting.fired)
    assert isinstance(waiting.value, errors.LeaseLost)


def test_a_lease_lives_on_a_network_that_is_slower_than_a_short_try(cluster: Any) -> None:
    c = cluster.coordination(2)
    hold = cluster.run(c.lock("l").acquire())
    c.clock.delay_seconds = 0.3
    cluster.advance(6)
    hold.check()


def test_a_revoked_lease_ends_after_its_owner_knows(cluster: Any) -> None:
    hold = cluster.run(cluster.coordination(3).lock("l").acquire())
    cluster.run(cluster.client().write(["revoke", hold.lease.id]))
    cluster.run(cluster.coordination().lock("l").acquire(), 3.5)
    assert hold.lease.is_lost
    assert hold.lease.seconds_left < 0


def test_close_releases_everything_and_ends_what_waits(cluster: Any) -> None:
    c = cluster.coordination()
    cluster.run(c.lock("l").acquire())
    waiting = [c.lock("l").acquire(), c.queue("q").get(), ensureDeferred(anext(c.watch("k")))]
    told = list(map(Outcome, waiting))
    cluster.advance(0.1)
    cluster.run(c.close())
    told += [Outcome(c.get("k")), Outcome(c.lock("l").acquire())]
    told.append(Outcome(ensureDeferred(anext(c.watch("k", after=0)))))
    assert all(isinstance(each.value, errors.RaftError) for each in told)
    assert not any(used(cluster).values())


def test_a_closed_client_loses_its_leases(cluster: Any) -> None:
    client = cluster.client()
    hold = cluster.run(Coordination(client).lock("l").acquire())
    cluster.run(client.close())
    cluster.run(hold.lost, 3)
    assert not client.reactor.sockets


def test_a_time_to_live_counts_from_the_last_set(cluster: Any) -> None:
    c = cluster.coordination()
    told = collected(c.watch("k", after=0))
    for value in (1, 2):
        cluster.run(c.set("k", value, ttl=2))
        cluster.advance(1.8)
    entry = cluster.run(c.get("k"))
    cluster.advance(0.6)
    assert [each.items for each in told] == [[("k", 1)], [("k", 2)], [("k", GONE)]]
    assert (entry.created, entry.revision) == (told[0].revision, told[1].revision)


def test_a_gap_is_told_or_mended_and_a_limit_is_named(cluster: Any) -> None:
    c = cluster.coordination()
    cluster.run(cluster.client().write(["limits", {"history": 1, "keys": 3}]))
    revisions = [cluster.run(c.set(key, 1)) for key in ("d/a", "d/b", "e")]
    with pytest.raises(errors.LimitReached, match="keys"):
        cluster.run(c.set("f", 1))
    cluster.advance(0.2)
    with pytest.raises(errors.HistoryGone) as gap:
        cluster.run(anext(c.watch("d/", after=0)))
    assert gap.value.oldest == revisions[1]
    change = cluster.run(anext(c.watch("d/", after=0, reload=True)))
    assert (change.reset, change.items) == (True, [("d/a", 1), ("d/b", 1)])


def test_a_reload_shows_one_revision(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "PAGE", 1)
    writer, adding = cluster.coordination(), [["add", key, 1] for key in "abc"]
    cluster.run(writer.commit([], adding))
    told = collected(cluster.coordination().watch("", reload=True))
    for _ in range(30):
        cluster.run(writer.commit([], adding))
    cluster.advance(0.5)
    first = told[0].items[0][1]
    assert [dict(each.items) for each in told] == [
        dict.fromkeys("abc", n) for n in range(first, 32)
    ]


def test_hundreds_of_watches_take_turns_and_miss_nothing(cluster: Any) -> None:
    c = cluster.coordination()
    many = [c.watch("k", after=0) for _ in range(350)]
    told = list(map(collected, many))
    many[200].close()
    for value in range(3):
        cluster.run(c.set("k", value))
    cluster.advance(0.5)
    assert list(map(len, told)) == [3] * 200 + [0] + [3] * 149


def test_a_restored_backup_ends_leases_and_watches(cluster: Any, tmp_path: Any) -> None:
    c, client = cluster.coordination(), cluster.client()
    c.queue("q").put("work")
    item, told = cluster.run(c.queue("q").get()), collected(c.watch("k"))
    hold = cluster.run(c.lock("l").acquire())
    cluster.run(client.backup(tmp_path / "b"))
    cluster.run(client.restore(tmp_path / "b", replace=True))
    cluster.run(hold.lost, 3)
    again = cluster.run(c.queue("q").get())
    assert (again.id, again.attempt) == (item.id, 1)
    assert not cluster.run(item.done())
    assert isinstance(told[0], errors.HistoryGone)


def test_an_item_that_fails_is_kept_until_it_is_retried(cluster: Any) -> None:
    queue = cluster.coordination().queue("q")
    id = cluster.run(queue.put("x", attempts=2, delay=1))
    assert cluster.run(queue.counts())["delayed"] == 1
    cluster.run(cluster.run(queue.get()).__aexit__(KeyError, KeyError(), None))
    slow = cluster.run(queue.get(seconds=1))
    assert cluster.run(slow.extend(2))
    cluster.advance(1.5)
    assert cluster.run(queue.failed()) == []
    cluster.advance(1)
    with pytest.raises(errors.LeaseLost):
        cluster.run(slow.__aexit__(None, None, None))
    assert cluster.run(queue.failed()) == [[id, "x"]]
    assert cluster.run(gatherResults([queue.retry(id), queue.drop(id)])) == [True, False]
    Outcome(queue.get()).deferred.cancel()
    item = cluster.run(anext(queue))
    assert item.attempt == 1
    cluster.run(item.done())


def test_missed_dates_are_one_run_and_a_restart_repeats_none(
    cluster: Any, logged_texts: list[str]
) -> None:
    c, at = cluster.coordination(), cluster.date
    for _ in range(2):
        cluster.run(c.schedule("t", at=at, every=600, operation=["add", "runs", 1]))
        cluster.advance(1.5)
    cluster.date += timedelta(hours=5)
    cluster.advance(2)
    assert cluster.run(c.counter("runs").get()) == 1
    assert any("Timers wait" in text for text in logged_texts)
    cluster.advance(4)
    assert cluster.run(c.counter("runs").get()) == 2
    assert cluster.run(c.unschedule("t"))
    with pytest.raises(errors.BadCommand, match="time zone"):
        cluster.run(c.schedule("t", at=datetime.fromisoformat("2030-01-01"), operation=[]))


@pytest.mark.parametrize("by_close", [False, True])
def test_a_clean_stop_keeps_the_lease_until_the_child_has_stopped(
    cluster: Any, by_close: bool
) -> None:
    active, first, services = singletons(cluster, 5, lease_seconds=3)
    stopping = first.close() if by_close else services[0].stopService()
    cluster.until(lambda: services[1].hold, 5.05)
    assert len(active) == 1
    cluster.run(stopping)


@pytest.mark.parametrize("fault", ["crash", "pause", "cut_off"])
def test_a_lost_leader_stops_no_child(cluster: Any, fault: str) -> None:
    _, _, services = singletons(cluster, 0, lease_seconds=3)
    hold = services[0].hold
    cluster.advance(0.75)
    getattr(cluster, fault)(cluster.leader)
    cluster.advance(5)
    assert services[0].hold is hold


def test_a_slow_child_is_overdue_once_and_gets_a_new_token(cluster: Any) -> None:
    late: list[int] = []
    _, first, services = singletons(cluster, 2, lease_seconds=3, overdue=lambda: late.append(1))
    token = services[0].hold.token
    cluster.run(services[1].stopService())
    cluster.cut_off(first)
    cluster.advance(5)
    cluster.heal()
    cluster.until(lambda: services[0].hold)
    assert late == [1]
    assert services[0].hold.token > token


def test_a_child_that_fails_to_stop_is_overdue_while_it_holds(
    cluster: Any, logged_errors: Any
) -> None:
    child, held = Service(), []
    child.stopService = lambda: 1 / 0
    service = SingletonService(
        child, cluster.coordination(), "s", overdue=lambda: held.append(service.hold is not None)
    )
    service.startService()
    cluster.until(lambda: service.hold)
    cluster.run(service.stopService())
    assert held == [True]
    assert logged_errors.flush(ZeroDivisionError)


def test_a_child_that_cannot_start_is_tried_less_often(cluster: Any, logged_errors: Any) -> None:
    SingletonService(lambda hold: 1 / 0, cluster.coordination(), "s").startService()
    cluster.advance(6)
    assert len(logged_errors.flush(ZeroDivisionError)) == 3
    assert used(cluster)["leases"] == 0


@pytest.mark.parametrize("is_late", [False, True])
def test_a_singleton_s_timer_goes_on_after_a_failed_call(
    cluster: Any, logged_errors: Any, is_late: bool
) -> None:
    calls: list[int] = []

    def job() -> None:
        calls.append(1)
        if len(calls) < 3:
            raise (KeyError, errors.Overloaded)[len(calls) - 1]

    child = MultiService()
    if not is_late:
        TimerService(1, job).setServiceParent(child)
    service = SingletonService(child, cluster.coordination(), "s")
    service.startService()
    cluster.until(lambda: service.hold)
    if is_late:
        TimerService(1, job).setServiceParent(child)
    hold = service.hold
    cluster.advance(4.5)
    assert (len(calls), service.hold) == (5, hold)
    assert len(logged_errors.flush(KeyError)) == 1


def test_a_singleton_whose_start_fails_halfway_is_undone(cluster: Any, logged_errors: Any) -> None:
    child, first, second, late = MultiService(), Service(), Service(), []
    second.startService = lambda: 1 / 0
    for each in (first, second, TimerService(1, list)):
        each.setServiceParent(child)
    SingletonService(
        child, cluster.coordination(), "s", overdue=lambda: late.append(1)
    ).startService()
    cluster.advance(0.5)
    assert len(logged_errors.flush(ZeroDivisionError)) == 1
    assert (first.running, late, used(cluster)["leases"]) == (0, [], 0)


def test_a_singleton_keeps_its_lock_during_the_stop_after_a_failed_start(
    cluster: Any, logged_errors: Any
) -> None:
    child, stopping = Service(), Deferred()
    child.startService = lambda: Service.startService(child) or 1 / 0
    child.stopService = lambda: stopping
    service = SingletonService(child, cluster.coordination(), "s")
    service.startService()
    cluster.advance(5)
    assert (stopping.called, service.hold is None) == (False, False)
    assert logged_errors.flush(ZeroDivisionError)


def test_wrong_arguments_are_named(cluster: Any) -> None:
    c = cluster.coordination()
    for name, make in {
        "sessions": lambda: Coordination(cluster.client(sessions=False)),
        "lease_seconds": lambda: cluster.coordination(float("nan")),
        "stop_seconds": lambda: SingletonService(Service(), c, "s", 3, 1),
        "child": lambda: SingletonService(None, c, "s"),
        "name": lambda: SingletonService(Service(), c, ""),
    }.items():
        with pytest.raises(errors.BadConfiguration, match=name):
            make()
    with (
        InProcessCluster(KeyValueStore, nodes=1) as other,
        pytest.raises(errors.BadConfiguration, match='machine = "coordination"'),
    ):
        other.run(other.coordination().lock("l").acquire())


def test_work_that_is_cancelled_in_a_write_fails_with_the_loss(cluster: Any) -> None:
    c, written = cluster.coordination(), []

    async def work() -> None:
        while True:
            written.append(await c.set("k", 1))

    outcome = Outcome(c.lock("l", lease=(lease := c.lease())).run(work))
    cluster.until(lambda: written)
    lease.abandon()
    cluster.until(lambda: outcome.fired)
    assert isinstance(outcome.value, errors.LeaseLost)


@pytest.mark.parametrize(("kind", "ready"), [(KeyError, 1), (None, 0)])
def test_the_end_of_an_item_s_block_is_retried_after_an_outage(cluster, kind, ready):
    """An outage extends the lease, so the item would stay with its worker for 300 seconds."""
    queue = cluster.coordination().queue("q")
    cluster.run(queue.put("x"))
    item = cluster.run(queue.get())
    ids = list(cluster.nodes)
    for id in ids:
        cluster.crash(id)
    Outcome(ensureDeferred(item.__aexit__(kind, kind and kind(), None)))
    cluster.advance(25)
    for id in ids:
        cluster.restart(id)
    cluster.advance(8)
    counts = cluster.run(queue.counts())
    assert (counts["given"], counts["ready"]) == (0, ready)


@pytest.mark.parametrize("value", ["blue", "", 0, [5], ["a", "b", "c", "d"], {"a": 1}])
def test_a_value_of_the_key_value_store_is_not_taken_for_an_entry(value: object) -> None:
    with InProcessCluster(KeyValueStore, nodes=1) as cluster:
        cluster.run(cluster.client().write(["set", "k", value]))
        c = Coordination(cluster.client())
        for get in (lambda: c.get("k"), c.counter("k").get):
            with pytest.raises(errors.BadConfiguration, match='machine = "coordination"'):
                cluster.run(get())
        cluster.run(c.close())
