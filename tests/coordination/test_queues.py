"""What an item's attempts are spent on, and what a worker may commit."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from raft import errors
from raft.coordination import Item
from raft.testing.cluster.world import Outcome
from raft.worker import Worker
from tests.coordination.ticking import Leader


@pytest.mark.parametrize("branch", ["then", "otherwise"])
def test_a_transaction_that_finishes_too_late_changes_nothing(cluster: Any, branch: str) -> None:
    c = cluster.coordination()
    cluster.run(c.queue("q").put(100))
    slow, second = cluster.run(c.queue("q").get(seconds=1)), cluster.run(c.queue("q").get())

    def pay(item: Any, conditions: list[Any]) -> Any:
        both = {"then": [item.finish], branch: [["add", "paid", item.value], item.finish]}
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


FALSE = [["created", "absent", ">", 0]]
BOOK = ["add", "paid", 1]


def stages(queue: Any) -> list[str]:
    return [stage for stage, count in queue.counts().items() if count]


@pytest.mark.parametrize("is_own", [True, False])
@pytest.mark.parametrize(("conditions", "result"), [(FALSE, BOOK), ([], ["add", "paid", "x"])])
def test_an_item_comes_again_if_the_commit_of_its_result_did_not_happen(
    cluster: Any, caplog: Any, conditions: list[Any], result: list[Any], is_own: bool
) -> None:
    c = cluster.blocking_coordination()
    queue, committer = c.queue("q"), c if is_own else cluster.blocking_coordination()
    queue.put("payment")
    with queue.get() as item, suppress(errors.CommandError):
        committer.commit(conditions, [result, item.finish])
    assert stages(queue) == ["ready"]
    assert "commit() with item.finish has failed" in caplog.text
    with queue.get() as item:
        committer.commit([], [BOOK, item.finish])
    assert (item.attempt, stages(queue), c.counter("paid").get()) == (2, [], 1)


@pytest.mark.parametrize(
    "work",
    [
        lambda c, item: [c.commit(each, [BOOK, item.finish]) for each in (FALSE, [])],
        lambda c, item: c.commit(FALSE, [BOOK, item.finish], [item.finish]),
        lambda c, item: (c.commit(FALSE, [BOOK, item.finish]), item.done()),
        lambda c, _: c.commit(FALSE, [BOOK]),
    ],
    ids=["again", "otherwise", "done", "without finish"],
)
def test_an_item_ends_once_if_its_worker_deals_with_a_false_commit(
    cluster: Any, caplog: Any, work: Any
) -> None:
    c = cluster.blocking_coordination()
    c.queue("q").put("payment")
    with c.queue("q").get() as item:
        work(c, item)
    assert (stages(c.queue("q")), caplog.text) == ([], "")


def test_a_commit_after_the_delivery_is_not_logged_as_put_back(cluster: Any, caplog: Any) -> None:
    c = cluster.blocking_coordination()
    c.queue("q").put("payment")
    item = c.queue("q").get(seconds=1)
    cluster.advance(2)
    with pytest.raises(errors.LeaseLost), item:
        c.commit([item.proof], [BOOK, item.finish])
    assert not caplog.text


def test_a_worker_retries_a_job_whose_commit_was_false(cluster: Any) -> None:
    c, worker = cluster.coordination(), Worker()

    @worker.handler("q")
    async def book(item: Item[str]) -> None:
        await c.commit(FALSE, [BOOK, item.finish])

    cluster.run(c.queue("q").put("payment", attempts=1))
    with pytest.raises(errors.CommandError, match="a condition of the commit was false"):
        worker.drain(cluster)
    assert cluster.run(c.queue("q").counts())["failed"] == 1
