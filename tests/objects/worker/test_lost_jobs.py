"""Jobs whose workers die or run out of time, and the purge of a queue."""

import msgspec
import pytest

from raft.coordination.machine.rows import NoteRow
from raft.coordination.recipes import exit_call
from raft.errors import LeaseLost
from tests.objects.worker.app import App, Blocking

pytestmark = pytest.mark.raft_cluster(machine=App, nodes=1)


def test_a_job_that_kills_its_workers_fails_alone(raft_cluster):
    Blocking(raft_cluster).put("dict", 4, attempts=3)
    queue = raft_cluster.blocking_coordination().queue("work")
    while (counts := queue.counts())["ready"] or counts["delayed"]:
        with raft_cluster.blocking_coordination() as worker:
            jobs = [worker.queue("work").get() for _ in range(counts["ready"])]
            for job in jobs if all(it.value["number"] for it in jobs) else ():
                job.done()
        raft_cluster.advance(0.5)
    assert [value for _, value in queue.failed()] == [{"number": 0}]


def test_a_lease_expires_although_no_byte_is_free_for_the_error(raft_cluster):
    queue = raft_cluster.blocking_coordination().queue("by hand")
    queue.put(1)
    (worker := raft_cluster.blocking_coordination(1)).queue("by hand").get()
    raft_cluster.run(raft_cluster.client().write(["limits", {"bytes": 1}]))
    raft_cluster.crash(worker)
    raft_cluster.advance(3)
    assert queue.counts()["ready"] == 1


@pytest.mark.parametrize("end", ["block", "proxy", "commit"])
def test_a_late_worker_learns_the_limit_and_the_remedy(raft_cluster, end):
    app, c = Blocking(raft_cluster), raft_cluster.blocking_coordination()
    app.put("dict")
    job = c.queue("work").get(seconds=2)
    raft_cluster.advance(4)
    ends = {
        "block": lambda: None,
        "proxy": lambda: app.using(finishing=job).note("late"),
        "commit": lambda: c.commit([], [job.finish]),
    }
    with pytest.raises(LeaseLost, match=r"limit was 2 s.*extend"), job:
        ends[end]()


def test_async_with_takes_and_finishes_an_item(raft_cluster):
    async def work(queue):
        await queue.put("hello")
        async with queue.get() as job:
            assert job.value == "hello"
        return await queue.counts()

    assert not any(raft_cluster.run(work(raft_cluster.coordination().queue("mail"))).values())


def test_the_block_of_a_finished_job_ends_without_the_background_thread(raft_cluster):
    (app := Blocking(raft_cluster)).put("dict")
    with raft_cluster.blocking_coordination().queue("work").get() as job:
        assert exit_call(job._item, None) is not None
        app.using(finishing=job).note("done")
        assert exit_call(job._item, None) is None


def test_a_purge_spares_running_jobs_later_jobs_and_other_queues(raft_cluster):
    app, c = Blocking(raft_cluster), raft_cluster.blocking_coordination()
    client, queue = raft_cluster.client(), c.queue("work")
    c.queue("work2").put(1)
    app.put("dict", 300, attempts=1)
    app.put("dict", 300, delay=100)
    queue.get().back()
    running = queue.get()
    count, up_to = raft_cluster.run(client.write(["drop", "work", {}]))
    app.put("dict")
    rest, _ = raft_cluster.run(client.write(["drop", "work", {"up_to": up_to}]))
    assert (count, rest, running.done()) == (500, 99, True)
    assert sum(queue.counts().values()) == c.queue("work2").counts()["ready"] == 1


def test_the_last_error_keeps_its_format():
    assert msgspec.msgpack.decode(b"\x92\xc4\x01m\xa3bad", type=NoteRow) == NoteRow(b"m", "bad")
