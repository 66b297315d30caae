"""Items keep their last error and can be retried at once; timers repeat no date."""

import asyncio
import json
from contextlib import suppress
from datetime import timedelta, timezone

import pytest

from raft.aio import AsyncCoordination
from raft.blocking import BlockingCoordination
from raft.cli import main
from raft.coordination import CoordinationMachine
from raft.errors import BadCommand
from raft.testing import InProcessCluster
from tests.contract.conftest import address  # noqa: F401
from tests.coordination.ticking import DAY, HOUR, JOB, START, Leader
from tests.slips.shop import Shop


@pytest.mark.parametrize(("version", "hours"), [(3, [-3, -2, -3]), (4, [-3, -2])])
def test_a_timer_that_is_moved_and_moved_back_repeats_no_date(version, hours):
    leader = Leader(version)
    for hour in -3, -2, -3:
        leader.apply("schedule", "bill", START - 30 * DAY + hour * HOUR, DAY, JOB)
        leader.lead(2)
        leader.restart()
    assert leader.runs == [START + hour * HOUR for hour in hours]
    leader.lead(DAY, step=600)
    assert leader.runs[len(hours) :] == [START + DAY - 3 * HOUR]


def test_every_alone_is_the_same_timer_in_each_process(cluster):
    for _ in range(3):
        c = cluster.blocking_coordination()
        c.schedule("bill", every=365 * DAY, operation=JOB)
        cluster.advance(2)
    assert c.queue("jobs").counts()["ready"] == 1


def test_cron_does_not_ignore_the_offset_of_its_start(cluster):
    c, local = cluster.blocking_coordination(), timezone(timedelta(0), "GMT")
    with pytest.raises(BadCommand, match="give zone"):
        c.schedule("t", at=cluster.date.astimezone(local), cron="0 9 * * *", operation=JOB)
    assert c.schedule("t", at=cluster.date, cron="0 9 * * *", operation=JOB)


@pytest.mark.parametrize("machine", [CoordinationMachine, Shop])
def test_an_item_keeps_the_error_of_its_block(machine):
    async def work(c):
        async with c.queue("q").get():
            raise ConnectionError("second")

    with InProcessCluster(machine, nodes=1) as cluster:
        cluster.advance(5)
        queue, db = cluster.blocking_coordination().queue("q", backoff=True), cluster.client()
        id, later = queue.put("ann", attempts=2), queue.put("later", delay=600)
        with suppress(ConnectionError), queue.get():
            raise ConnectionError("first")
        waiting = cluster.run(db.read(["failed", "q", 1, 0, True, True]))
        assert waiting == [[id, "ann", "ConnectionError: first", 1, 8]]
        assert (queue.retry(later), queue.retry(id), queue.counts()["ready"]) == (False, True, 1)
        with suppress(ConnectionError):
            asyncio.run(work(AsyncCoordination(cluster.async_client())))
        failed = cluster.run(db.read(["failed", "q", 9, 0, True]))
        assert failed == [[id, "ann", "ConnectionError: second"]]


@pytest.mark.parametrize("version", [2, 3])
def test_an_earlier_version_retries_no_waiting_item(version):
    leader = Leader(version)
    id, lease = leader.apply("put", "q", 1), leader.apply("lease", 60)
    leader.apply("back", "q", id, leader.apply("take", lease, "q", bytes(8), 60)[2], 30)
    assert leader.apply("retry", "q", id) is False


@pytest.mark.integration
def test_the_command_line_lists_and_retries_a_waiting_item(address, capsys):  # noqa: F811
    at = ["-e", address, "-t", "30", "--json"]
    with BlockingCoordination(address, timeout_seconds=30) as c:
        c.schedule("waits for the switch", cron="0 0 1 1 *", operation=JOB)
        queue = c.queue("mail")
        id, _ = queue.put(1), queue.put(2, delay=600)
        queue.get().back(600)
        assert main.run(["coordination", "failed", "mail", "--waiting", *at]) == 0
        assert [(it["item"], it["attempts"]) for it in json.loads(capsys.readouterr().out)] == [
            (id, 1)
        ]
        assert main.run(["coordination", "retry", "mail", str(id), *at]) == 0
        assert queue.get(timeout=30).attempt == 2
