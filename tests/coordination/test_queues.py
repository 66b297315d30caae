"""What an item's attempts are spent on, and what a worker may commit."""

from __future__ import annotations

from typing import Any

import pytest

from raft import errors
from raft.testing.cluster.world import Outcome
from tests.coordination.ticking import Leader


@pytest.mark.parametrize("branch", ["then", "otherwise"])
def test_a_transaction_that_finishes_too_late_changes_nothing(cluster: Any, branch: str) -> None:
    c = cluster.coordination()
    cluster.run(c.queue("q").put(100))
    slow, second = cluster.run(c.queue("q").get(seconds=1)), cluster.run(c.queue("q").get())

    def pay(item: Any, conditions: list[Any]) -> Any:
        both = {"then": [], branch: [["add", "paid", item.value], item.finish]}
        return cluster.run(c.commit(conditions, **both))

    conditions = [] if branch == "then" else [["created", "absent", ">", 0]]
    with pytest.raises(errors.LeaseLost, match=f"item {slow.id} of q"):
        pay(slow, conditions)
    assert pay(second, conditions)[1] == [100, True]
    assert cluster.run(c.commit([slow.proof], [slow.finish])) == (False, [])
    assert cluster.run(c.counter("paid").get()) == 100


@pytest.mark.parametrize("seconds", [1, 300])
def test_workers_that_died_while_they_waited_cost_no_attempt(cluster: Any, seconds: int) -> None:
    dead = [cluster.coordination(4) for _ in range(4)]
    for each in dead:
        each.queue("q").get(seconds=seconds)
        cluster.advance(0.2)
    for each in dead:
        cluster.crash(each)
    queue = cluster.coordination().queue("q")
    cluster.run(queue.put("only once", attempts=1))
    item = cluster.run(queue.get(), 5)
    assert (item.value, item.attempt) == ("only once", 1)


def test_an_item_that_kills_its_workers_fails_after_its_attempts(cluster: Any) -> None:
    workers = [cluster.coordination(2) for _ in range(4)]
    got = [Outcome(each.queue("q").get()) for each in workers]
    cluster.advance(0.2)
    queue = cluster.coordination().queue("q")
    id = cluster.run(queue.put("poison", attempts=3))
    for _ in range(3):
        cluster.until(lambda: any(each.fired for each in got))
        at = [each.fired for each in got].index(True)
        cluster.crash(workers.pop(at))
        del got[at]
    cluster.advance(3)
    assert (cluster.run(queue.failed()), got[0].fired) == ([[id, "poison"]], False)


@pytest.mark.parametrize(("are_dead", "stage"), [(True, "ready"), (False, "failed")])
def test_of_workers_that_do_not_confirm_only_those_heard_of_cost_attempts(
    are_dead: bool, stage: str
) -> None:
    leader = Leader()
    leases = [leader.apply("lease", 3 + number * are_dead) for number in range(8)]
    for lease in leases:
        leader.apply("take", lease, "q", lease.to_bytes(8), 300)
    leader.apply("put", "q", "item", {"attempts": 3})
    for _ in range(20):
        leader.lead(1)
        living = [
            each for each in leases if not leader.machine.query(["given", "q", each.to_bytes(8)])
        ]
        leader.apply("renew", [] if are_dead else living)
        leader.restart()
    counts = leader.machine.query(["queue", "q"])
    assert (counts[stage], counts["waiting"]) == (1, 0 if are_dead else 5)
