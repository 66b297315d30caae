"""A request for a lock does not fail for a hold or a lease that no longer concerns its caller."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from raft.errors import LeaseLost, Timeout


def stand_still(cluster, coordination):
    cluster.pause(coordination)
    cluster.advance(5)


def requested(cluster, request):
    cluster.heal()
    return cluster.run(request)


@pytest.mark.parametrize("method", ["acquire", "try_acquire"])
def test_a_process_that_held_nothing_gets_a_new_lease(cluster, method):
    c = cluster.coordination(2)
    cluster.run((first := cluster.run(c.lock("l").acquire())).release())
    stand_still(cluster, c)
    assert requested(cluster, getattr(c.lock("l"), method)()).lease.id > first.lease.id


@pytest.mark.parametrize("held", ["a lock", "a lock of another lease", "an item", "its own lease"])
def test_any_other_process_learns_that_its_lease_is_lost(cluster, held):
    c = cluster.coordination(2)
    lease = c.lease() if held == "its own lease" else None
    cluster.run(cluster.run(c.lock("l", lease=lease).acquire()).release())
    kept = []
    if held == "an item":
        cluster.run(c.queue("q").put(1))
        kept.append(cluster.run(c.queue("q").get()))
    elif lease is None:
        outer = c.lock("outer", lease=None if held == "a lock" else c.lease())
        kept.append(cluster.run(outer.acquire()))
    stand_still(cluster, c)
    with pytest.raises(LeaseLost):
        requested(cluster, c.lock("l", lease=lease).acquire())


def test_a_hold_that_was_handed_on_is_a_taken_lock(cluster):
    lock = cluster.blocking_coordination().lock("l")
    hold = lock.try_acquire()
    assert lock.try_acquire() is None
    with ThreadPoolExecutor(1) as other:
        other.submit(hold.__enter__).result()
        with pytest.raises(Timeout):
            lock.acquire(timeout=1)
